//! Snapshots that a majority confirms, at leaders and followers (C1, C8, C9).
//! `store/node/replica/src/confirmed_reads.rs` states the rule, and why it is safe.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_machine::probe;
use tinykv_node::regions::directory::{ReadShell, RegionEntry, RegionView};
use tinykv_replica::{NotFresh, ReadState, Region, StoreId};

use super::{Arrival, Freshness, RangeCheck, RegionSnapshot};
use crate::context::background::published_state;
use crate::context::platform::{Platform, PlatformFuture};
use crate::serve::Calls;
use crate::serve::routing::Target;

/// The store's platform, as a waiting read uses it.
pub(super) struct StoreShell<'a>(&'a dyn Platform);

impl Calls {
    /// Returns the present moment. Take it after the reads have arrived, and after all calls that they
    /// must follow have finished.
    pub(crate) fn arrival(&self) -> Arrival {
        self.shared.platform.directory().arrival()
    }

    /// Waits briefly until the local replica of a key's region has all writes from before `arrival`, and
    /// returns whether it has. Calls that are polled together share their questions.
    pub(crate) async fn confirm(&self, routing_key: &Bytes, arrival: Arrival) -> bool {
        let Some(entry) = self.shared.platform.directory().find_nearest(routing_key) else {
            return false;
        };
        if entry.lease().is_granted() {
            return self.pass_barrier(&entry, Duration::MAX).await;
        }
        self.await_freshness(&entry, Freshness::Since(arrival), Duration::MAX)
            .await
    }

    /// Takes a leader's snapshot for a call, after a majority has confirmed it. Returns `None` at any
    /// obstacle, and leaves the diagnosis to ReadIndex.
    pub(super) async fn majority_snapshot(
        &self,
        entry: &RegionEntry,
        target: &Target,
        deadline: Duration,
        inside: &RangeCheck<'_>,
    ) -> Option<RegionSnapshot> {
        let region = addressed_region(&entry.view(), target, inside)?;
        if let Some(taken) = self.stale_snapshot(entry, &region, target) {
            return Some(taken);
        }
        // Another leader's confirmation would not do: an MVCC read is registered only here (T4).
        let freshness = Freshness::Leader(self.arrival());
        if !self.await_freshness(entry, freshness, deadline).await {
            return None;
        }
        probe::hit("leader_read_confirmed");
        let now = self.shared.platform.now();
        self.fresh_snapshot(entry, &region, freshness, now).ok()
    }

    /// Takes a snapshot without a question, if the call accepts the age of the last confirmation.
    pub(super) fn stale_snapshot(
        &self,
        entry: &RegionEntry,
        region: &Arc<Region>,
        target: &Target,
    ) -> Option<RegionSnapshot> {
        let bound = target.staleness_max.filter(|it| !it.is_zero())?;
        let now = self.shared.platform.now();
        let taken = self.fresh_snapshot(entry, region, Freshness::Within(bound), now);
        taken
            .inspect(|_| probe::hit("read_with_bounded_staleness"))
            .ok()
    }

    /// Takes a snapshot, if the replica is fresh enough and still has the range of `region`.
    pub(super) fn fresh_snapshot(
        &self,
        entry: &RegionEntry,
        region: &Arc<Region>,
        freshness: Freshness,
        now: Duration,
    ) -> Result<RegionSnapshot, NotFresh> {
        if let Freshness::Within(bound) = freshness {
            let directory = self.shared.platform.directory();
            directory.on_stale_read(entry, bound, now);
        }
        let checked = entry.reads().with(|it| it.check(freshness, now))?;
        let state = published_state(entry);
        let snapshot = self.current_snapshot();
        let after = |it: &ReadState| {
            it.allows_snapshot(checked, region.epoch.version)
                .then(|| it.progress())
        };
        let after = entry.reads().with(after).ok_or(NotFresh::Unavailable)?;
        Ok(RegionSnapshot {
            snapshot,
            region: Arc::clone(region),
            is_closed: state.is_closed(),
            // The snapshot may contain later entries than the state reflects.
            may_have_locks: state.may_have_locks() || after.commit.index > checked.applied,
        })
    }

    /// Asks other stores until the replica is fresh enough, and returns whether it is.
    pub(super) async fn await_freshness(
        &self,
        entry: &RegionEntry,
        freshness: Freshness,
        deadline: Duration,
    ) -> bool {
        let (directory, shell) = (self.shared.platform.directory(), self.shell());
        let is_fresh = directory.confirm(entry, freshness, deadline, &shell).await;
        if !is_fresh && !entry.view().leads {
            self.shared.metrics.follower_fallbacks.inc();
        }
        is_fresh
    }

    /// Waits briefly until a leader with a lease has applied all that its followers may have shown, and
    /// returns whether it has.
    pub(super) async fn pass_barrier(&self, entry: &RegionEntry, deadline: Duration) -> bool {
        let Some(barrier) = entry.reads().leader_barrier() else {
            return true;
        };
        probe::hit("leader_waited_for_its_commit_index");
        entry.await_applied(barrier, deadline, &self.shell()).await
    }

    pub(super) fn shell(&self) -> StoreShell<'_> {
        StoreShell(self.shared.platform.as_ref())
    }
}

impl ReadShell for StoreShell<'_> {
    fn now(&self) -> Duration {
        self.0.env().now()
    }

    fn sleep(&self, time: Duration) -> PlatformFuture<'_, ()> {
        self.0.sleep(time)
    }

    fn send_questions(&self) {
        self.0.send_questions();
    }

    fn is_unreachable(&self, store: StoreId) -> bool {
        !self.0.is_connected(store)
    }
}

/// Returns a replica's region, if the call names its peer and range, and the keys are inside.
pub(super) fn addressed_region(
    view: &RegionView,
    target: &Target,
    inside: &RangeCheck<'_>,
) -> Option<Arc<Region>> {
    let region = view.region.as_ref()?;
    let fits = view.peer == target.peer
        && region.epoch.version == target.epoch.version
        && inside(region).is_ok();
    fits.then(|| Arc::clone(region))
}
