//! Reads at followers (C8, C9). `store/node/replica/src/confirmed_reads.rs` states the invariant.
//!
//! A follower never waits for a lock and never writes. It leaves such reads to the leader, and also those
//! for which it gets no commit index, or does not apply it soon.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_machine::probe;
use tinykv_mutants::{Mutant, planted};
use tinykv_node::regions::directory::{RegionEntry, RegionView};
use tinykv_replica::{NotFresh, ReadState, Region};

use super::{Arrival, Freshness, RegionSnapshot};
use crate::context::background::published_state;
use crate::serve::Calls;
use crate::serve::routing::{RegionError, Target};

/// Maximum wait for a leader's answer. It is below the timeout of a client's first attempt.
pub(crate) const ANSWER_TIME_MAX: Duration = Duration::from_millis(500);

/// Interval at which a waiting read checks its follower's lag, leader and connection.
const CHECK_INTERVAL: Duration = Duration::from_millis(30);

impl Calls {
    /// Returns the present moment. Take it after the reads have arrived, and after all calls that they
    /// must follow have finished.
    pub(crate) fn arrival(&self) -> Arrival {
        self.shared.platform.directory().arrival()
    }

    /// Waits briefly until the local replica of a key's region has all writes from before `arrival`, and
    /// returns whether it has. Calls that are polled together share their question.
    pub(crate) async fn confirm(&self, routing_key: &Bytes, arrival: Arrival) -> bool {
        let Some(entry) = self.shared.platform.directory().find_nearest(routing_key) else {
            return false;
        };
        let view = entry.view();
        if view.leads {
            return self.pass_barrier(&entry, Duration::MAX).await;
        }
        followed_region(&view).is_some() && self.catch_up(&entry, arrival, Duration::MAX).await
    }

    /// Like [`Calls::check_local_leader`], but accepts a follower if the target allows that, and then also
    /// returns its region.
    pub(crate) fn check_local_replica(
        &self,
        target: &Target,
    ) -> Result<(Arc<RegionEntry>, Option<Arc<Region>>), RegionError> {
        if target.staleness_max.is_some()
            && let Some(entry) = self.shared.platform.directory().group(target.region)
            && let view = entry.view()
            && let Some(region) = followed_region(&view)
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
    pub(super) async fn confirmed_snapshot(
        &self,
        entry: &RegionEntry,
        region: &Arc<Region>,
        target: &Target,
        deadline: Duration,
    ) -> Result<RegionSnapshot, RegionError> {
        let platform = &self.shared.platform;
        if let Some(bound) = target.staleness_max.filter(|it| !it.is_zero())
            && let Ok(taken) =
                self.follower_snapshot(entry, region, Freshness::Within(bound), platform.now())
        {
            probe::hit("read_with_bounded_staleness");
            return Ok(taken);
        }
        let arrival = self.arrival();
        self.catch_up(entry, arrival, deadline).await;
        let unchecked = planted(Mutant::FollowerEpochUnchecked).then(|| entry.view());
        let region = unchecked
            .as_ref()
            .and_then(|it| it.region.as_ref())
            .unwrap_or(region);
        let taken =
            self.follower_snapshot(entry, region, Freshness::Since(arrival), platform.now());
        taken.map_err(|_| self.redirect(target))
    }

    /// Takes a follower's snapshot, if it is fresh enough and still has the range of `region`.
    pub(super) fn follower_snapshot(
        &self,
        entry: &RegionEntry,
        region: &Arc<Region>,
        freshness: Freshness,
        now: Duration,
    ) -> Result<RegionSnapshot, NotFresh> {
        let platform = &self.shared.platform;
        if let Freshness::Within(bound) = freshness {
            platform.directory().on_stale_read(entry, bound, now);
        }
        let checked = entry.reads().with(|it| it.check(freshness, now))?;
        let state = published_state(entry);
        let snapshot = platform.lsm().snapshot();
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

    pub(super) fn count_follower_read(&self) {
        probe::hit("read_at_a_follower");
        self.shared.metrics.follower_reads.inc();
    }

    /// Waits briefly until a leader has applied all that its followers may have shown, and returns whether
    /// it has.
    pub(super) async fn pass_barrier(&self, entry: &RegionEntry, deadline: Duration) -> bool {
        let Some(barrier) = entry.reads().leader_barrier() else {
            return true;
        };
        probe::hit("leader_waited_for_its_commit_index");
        self.wait_briefly(entry, deadline, |it| it.progress().applied >= barrier)
            .await
    }

    /// Asks for the leader's commit index, and returns whether the follower has applied it in time.
    async fn catch_up(&self, entry: &RegionEntry, arrival: Arrival, deadline: Duration) -> bool {
        let platform = &self.shared.platform;
        let deadline = deadline.min(platform.now() + ANSWER_TIME_MAX);
        loop {
            let now = platform.now();
            let obstacle = |it: &ReadState| it.check(Freshness::Since(arrival), now).err();
            match entry.reads().with(obstacle) {
                None => return true,
                Some(_) if now >= deadline => break,
                Some(NotFresh::Unavailable) => break,
                Some(NotFresh::Unapplied) => {}
                Some(NotFresh::Unanswered) => {
                    let store = entry.view().followed_store();
                    let Some(store) = store.filter(|it| platform.is_connected(*it)) else {
                        break;
                    };
                    platform
                        .directory()
                        .queue_question(store, entry.group(), arrival);
                    // Other tasks that are ready add their reads to the same question.
                    tokio::task::yield_now().await;
                    platform.send_questions();
                }
            }
            let is_decided =
                |it: &ReadState| matches!(obstacle(it), None | Some(NotFresh::Unavailable));
            self.wait_briefly(entry, deadline, is_decided).await;
        }
        self.shared.metrics.follower_fallbacks.inc();
        false
    }

    /// Waits for one [`CHECK_INTERVAL`] at most, and returns whether `is_done` holds.
    async fn wait_briefly(
        &self,
        entry: &RegionEntry,
        deadline: Duration,
        is_done: impl Fn(&ReadState) -> bool,
    ) -> bool {
        let platform = &self.shared.platform;
        let patience = CHECK_INTERVAL.min(deadline.saturating_sub(platform.now()));
        tokio::select! {
            biased;
            () = entry.reads().wait_until(is_done) => true,
            () = platform.sleep(patience) => false,
        }
    }
}

/// Returns the region of a replica that does not lead it.
pub(super) fn followed_region(view: &RegionView) -> Option<&Arc<Region>> {
    view.region.as_ref().filter(|_| !view.leads)
}
