//! Compacts a replica's log, and has the shell retain the entries that other peers lack.

use tinykv_raft::{EntryId, LogIndex, Role};
use tinykv_wal::Record;

use super::Replica;
use crate::machine::StateMachine;
use crate::run::Run;

impl<S: StateMachine> Replica<S> {
    /// Returns the index after which a peer may still be sent entries.
    pub(super) fn keep_after(&self) -> LogIndex {
        if !self.is_leader() {
            return self.log.leader_keeps_after;
        }
        let peers = self
            .other_peers()
            .filter_map(|it| self.raft.peer_status(it.id));
        let matched = peers
            .map(|it| it.matched)
            .min()
            .unwrap_or(self.applied.index);
        matched.max(self.log.led_from).max(self.log.truncated.index)
    }

    /// Records a leader's [`Replica::keep_after`].
    pub(super) fn on_keep_after(&mut self, index: LogIndex, run: &mut Run<'_, S::Reply>) {
        if index > self.log.leader_keeps_after {
            self.log.leader_keeps_after = index;
            self.maybe_release_log(run);
        }
    }

    /// Records that the LSM is durable up to `flushed`, and compacts the log entries that no peer
    /// needs.
    pub(crate) fn on_flushed(&mut self, flushed: LogIndex, run: &mut Run<'_, S::Reply>) {
        self.log.flushed = self.log.flushed.max(flushed);
        self.destroy_absorbed(run);
        self.compact_log(None, run);
    }

    /// Releases the entries that were retained for other peers, once none of them lacks any, or a stalled
    /// one is better served by a snapshot.
    pub(super) fn maybe_release_log(&mut self, run: &mut Run<'_, S::Reply>) {
        if self.log.retained_after.is_none() {
            return;
        }
        let slowest = self.keep_after();
        if slowest >= self.log.flushed {
            self.compact_log(None, run);
        } else if self.is_leader() && self.log.detect_stall(slowest, run.now) {
            self.compact_log(Some(slowest), run);
        }
    }

    fn compact_log(&mut self, stalled_at: Option<LogIndex>, run: &mut Run<'_, S::Reply>) {
        if !self.lifecycle.may_serve() || self.state.is_none() {
            return;
        }
        let floor = if self.raft.role() == Role::Leader {
            let peers = self.raft.status().peers;
            let region_bytes = || {
                S::ranges(&self.region)
                    .iter()
                    .map(|it| run.reader.size(it))
                    .sum()
            };
            self.log.leader_keeps_after = self.keep_after();
            self.log
                .leader_floor(&peers, stalled_at, run.config, &region_bytes)
        } else {
            self.log.catching_up.clear();
            self.log.leader_keeps_after
        };
        let is_lacking = (self.log.truncated.index..self.log.flushed).contains(&floor);
        let retained = is_lacking.then_some(floor);
        if std::mem::replace(&mut self.log.retained_after, retained) != retained {
            run.effects.retained_logs.push((self.group, retained));
        }
        let Some(upto) = self.log.compaction_index(self.applied.index, floor) else {
            return;
        };
        let Some(term) = self.raft.term_at(upto) else {
            return;
        };
        let upto = EntryId { term, index: upto };
        self.raft.compact(upto.index);
        self.log.on_cut(upto, self.raft.last().index);
        run.record(Record::Truncated {
            group: self.group,
            upto,
        });
    }

    /// Records that the engine compacted the log on its own.
    pub(crate) fn on_log_cut(&mut self, upto: EntryId) {
        let is_news = upto.index > self.log.truncated.index && upto.index <= self.applied.index;
        if is_news && !self.lifecycle.is_damaged() && self.lifecycle.install().is_none() {
            self.raft.compact(upto.index);
            self.log.on_cut(upto, self.raft.last().index);
        }
    }
}
