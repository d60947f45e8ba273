//! A replica's part in its move to another shard, which `shard/handover.rs` describes.

use tinykv_mutants::{Mutant, planted};

use crate::machine::StateMachine;
use crate::outcome::WaiterId;
use crate::run::{AwaitedRecord, Run};

use super::{LifecycleState, Replica};

impl<S: StateMachine> Replica<S> {
    /// Returns whether this peer waits for nothing that only its current shard can deliver.
    pub(crate) fn may_move(&self) -> bool {
        matches!(self.lifecycle, LifecycleState::Active)
            && !self.is_below_split_floor()
            && self.splitting.is_none()
            && self.freeze().is_none()
            && self.merging.is_idle()
            && self.offered.is_none()
            && self.transfer.is_none()
            && self.voter_check.is_none()
    }

    /// Returns the waiters of all pending proposals and reads.
    pub(crate) fn waiters(&self) -> impl Iterator<Item = WaiterId> {
        self.requests.waiters()
    }

    /// Adopts the new shard's priority, and waits for the writes that the old one has begun.
    pub(crate) fn on_moved(&mut self, run: &mut Run<'_, S::Reply>) {
        self.is_commit_queued = false;
        match self.raft.unpersisted() {
            Some(number) if planted(Mutant::MovedWriteTrusted) => self.raft.on_persisted(number),
            Some(number) => self.await_durable(AwaitedRecord::Ready(number), run),
            None => {}
        }
        if let Some(timed) = &mut self.timed_entry {
            timed.writes += 1;
        }
        self.set_leader_priority(run.config.leader_priority, run);
        if !self.raft.is_hibernating() {
            self.want_support(run);
        }
    }
}
