//! The shard's leader priority: the one that the shell sets, or `Last` while its disk is
//! [stalled](crate::stall).

use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{GroupId, LeaderPriority};
use tinykv_wal::Record;

use super::Shard;
use crate::event::Event;
use crate::machine::StateMachine;
use crate::run::Run;

/// A record that needs a sync but has no effect, because no group has this id.
const PROBE_RECORD: Record = Record::ForgetTombstone {
    group: GroupId(u64::MAX),
};

impl<S: StateMachine> Shard<S> {
    /// Returns the time since which the disk has been much slower than those of other stores, if it
    /// is stalled.
    pub fn stalled_since(&self) -> Option<Duration> {
        let since = self.stall.stalled_since();
        since.filter(|_| !planted(Mutant::StallIgnored))
    }

    /// Reports whether another shard has found the store's disk stalled. This shard then gives up its
    /// leaderships too, without waiting for a slow write of its own.
    pub fn set_store_stalled(&mut self, is_stalled: bool) {
        self.is_store_stalled = is_stalled;
    }

    /// Sets the priority for a run with these events. Returns whether it has changed.
    pub(super) fn choose_priority(&mut self, events: &[Event]) -> bool {
        for event in events {
            if let Event::SetLeaderPriority(priority) = event {
                self.wanted_priority = *priority;
            }
        }
        let priority = if self.is_store_stalled || self.stalled_since().is_some() {
            LeaderPriority::Last
        } else {
            self.wanted_priority
        };
        std::mem::replace(&mut self.config.leader_priority, priority) != priority
    }

    /// Applies the run's priority to every peer.
    pub(super) fn apply_priority(&mut self, run: &Run<'_, S::Reply>) {
        self.replicas
            .touch_all(|replica| replica.set_leader_priority(run.config.leader_priority, run));
    }

    /// Passes the age of the oldest write in flight to the stall detector, and writes a probe if
    /// needed.
    pub(super) fn check_disk_stall(&self, run: &mut Run<'_, S::Reply>) {
        let age = self.unpersisted.front().map(|it| run.now - it.since);
        if run.stall.on_tick(age, run.now) {
            run.record(PROBE_RECORD);
        }
    }
}
