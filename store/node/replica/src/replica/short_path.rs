//! The short path, which finishes a run in which a peer has only replicated and applied commands.
//!
//! A put visits replicas about nine times, and nearly no visit finds a split, a merge, a snapshot, a
//! transfer or a read in progress. Whether a peer is *plain* follows from its state, not from the run's
//! events, so that no new kind of event can be forgotten here. A new step of [`Replica::finish`] needs a
//! condition in [`Replica::is_plain`], and the simulator fails without it.

use super::{LifecycleState, Replica};
use crate::effects::Effects;
use crate::machine::StateMachine;
use crate::run::Run;

impl<S: StateMachine> Replica<S> {
    /// Tries to finish the peer's part of a run. If it returns `false`, the full path must follow in
    /// the same run.
    pub(crate) fn try_finish_plain(&mut self, run: &mut Run<'_, S::Reply>) -> bool {
        if !self.is_plain() {
            return false;
        }
        let leadership = self.leadership;
        self.drain_and_apply(run);

        // An entry may have been administrative or have been parked. A new role has consequences too.
        if self.leadership != leadership || !self.is_plain() {
            return false;
        }
        self.publish_lease(run);
        self.reset_timers_if_woken(run);
        if run.config.checks_short_path {
            self.assert_finished(run);
        }
        true
    }

    /// Returns whether the full path has no work beside draining, applying and publishing the lease.
    fn is_plain(&self) -> bool {
        matches!(self.lifecycle, LifecycleState::Active)
            && self.committed.is_empty()
            && self.early_commit.is_none()
            && !self.requests.has_reads()
            && self.voter_check.is_none()
            && self.transfer.is_none()
            && self.offered.is_none()
            && self.dismissing.is_empty()
            && self.merging.is_idle()
            && self.freeze().is_none()
    }

    /// Runs the full path after the short one, and asserts that it does nothing.
    fn assert_finished(&mut self, run: &mut Run<'_, S::Reply>) {
        self.raft.assert_drained();
        let before = (count_effects(&run.effects), self.applied);
        self.finish(run);
        self.stop_if_requested(run);
        assert!(
            before == (count_effects(&run.effects), self.applied)
                && self.split_prepared().is_none()
                && self.is_plain(),
            "group {}: the short path has left work undone",
            self.group
        );
    }
}

/// Returns the lengths of the lists to which finishing a peer can add.
fn count_effects<R>(effects: &Effects<R>) -> [usize; 13] {
    [
        effects.lease_revocations.len(),
        effects.leases.len(),
        effects.messages.len(),
        effects.messages_after_persist.len(),
        effects.local.len(),
        effects.wal.records.len(),
        effects.region_changes.len(),
        effects.replies.len(),
        effects.damaged.len(),
        effects.entry_fetches.len(),
        effects.value_fetches.len(),
        effects.snapshot_discards.len(),
        effects.withdrawals.len(),
    ]
}
