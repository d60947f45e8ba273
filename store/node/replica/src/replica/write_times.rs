//! Measures the write latency of one leader entry at a time, for the [stall
//! detector](crate::stall).

use std::time::Duration;

use tinykv_raft::LogIndex;

use super::Replica;
use crate::machine::StateMachine;
use crate::run::Run;
use crate::stall::WriteTimes;

/// An entry of the current leadership that is not yet durable locally.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimedEntry {
    index: LogIndex,
    appended_at: Duration,
    committed_after: Option<Duration>,
    /// The number of log writes that the entry has waited for. Each move to another shard adds one.
    pub(super) writes: u32,
}

impl<S: StateMachine> Replica<S> {
    /// Reports the timed entry's latency to the stall detector. Starts timing this run's last entry
    /// if no entry is being timed.
    pub(super) fn time_writes(&mut self, has_appended: bool, run: &mut Run<'_, S::Reply>) {
        if !self.is_leader() {
            self.timed_entry = None;
            return;
        }
        let durable = self.raft.durable();
        if let Some(timed) = &mut self.timed_entry {
            let own = run.now.saturating_sub(timed.appended_at);
            if self.raft.commit() >= timed.index {
                timed.committed_after.get_or_insert(own);
            }
            let others = timed.committed_after.unwrap_or(own) * timed.writes;
            if durable < timed.index {
                return run
                    .stall
                    .on_leader_waiting(WriteTimes { own, others }, run.now);
            }
            run.stall
                .on_leader_write(WriteTimes { own, others }, run.now);
            self.timed_entry = None;
        }
        let index = self.raft.last().index;
        if has_appended && durable < index {
            self.timed_entry = Some(TimedEntry {
                index,
                appended_at: run.now,
                committed_after: None,
                writes: 1,
            });
        }
    }
}
