//! Reads at followers (C8, C9).
//!
//! A follower never waits for a lock and never writes. It leaves such reads to the leader, and also those
//! for which it gets no confirmation, or does not apply it soon.

use std::sync::Arc;
use std::time::Duration;

use tinykv_machine::probe;
use tinykv_mutants::{Mutant, planted};
use tinykv_node::regions::directory::RegionEntry;
use tinykv_replica::Region;

use super::{Freshness, RegionSnapshot};
use crate::serve::Calls;
use crate::serve::routing::{RegionError, Target};

impl Calls {
    /// Like [`Calls::check_local_leader`], but accepts a follower if the target allows that, and then also
    /// returns its region.
    pub(crate) fn check_local_replica(
        &self,
        target: &Target,
    ) -> Result<(Arc<RegionEntry>, Option<Arc<Region>>), RegionError> {
        if target.staleness_max.is_some()
            && let Some(entry) = self.shared.platform.directory().group(target.region)
            && let view = entry.view()
            && let Some(region) = view.region.as_ref().filter(|_| !view.leads)
            && (target.store, target.peer) == (self.shared.store, view.peer)
            && target.epoch.version == region.epoch.version
        {
            return Ok((entry, Some(Arc::clone(region))));
        }
        Ok((self.check_local_leader(target)?, None))
    }

    /// Returns the error that sends the client of a follower to the leader.
    pub(crate) fn redirect(&self, target: &Target) -> RegionError {
        probe::hit("follower_read_redirected");
        // This peer may have been elected meanwhile.
        self.check_local_leader(target)
            .err()
            .unwrap_or(RegionError::StaleCommand)
    }

    /// Takes a follower's snapshot for a call, and first asks the leader if necessary.
    pub(super) async fn follower_snapshot(
        &self,
        entry: &RegionEntry,
        region: &Arc<Region>,
        target: &Target,
        deadline: Duration,
    ) -> Result<RegionSnapshot, RegionError> {
        if let Some(taken) = self.stale_snapshot(entry, region, target) {
            return Ok(taken);
        }
        let freshness = Freshness::Since(self.arrival());
        self.await_freshness(entry, freshness, deadline).await;
        let unchecked = planted(Mutant::FollowerEpochUnchecked).then(|| entry.view());
        let region = unchecked
            .as_ref()
            .and_then(|it| it.region.as_ref())
            .unwrap_or(region);
        let taken = self.fresh_snapshot(entry, region, freshness, self.shared.platform.now());
        taken.map_err(|_| self.redirect(target))
    }

    pub(super) fn count_follower_read(&self) {
        probe::hit("read_at_a_follower");
        self.shared.metrics.follower_reads.inc();
    }
}
