//! Collects all pending output into one [`Ready`]. One such collection is called a drain.

use std::mem;
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};

use crate::raft::{Raft, RoleState, SendTiming};
use crate::ready::{Fetch, FetchPurpose, LeadershipChange, Ready, ReadyNumber};
use crate::types::{Entry, HardState, LogIndex};

impl Raft {
    /// Drains all pending work into a `Ready`, or returns `None` if there is none. This form is for
    /// tests, and includes [`Raft::assert_drained`].
    pub fn ready(&mut self, now: Duration) -> Option<Ready> {
        let mut ready = Ready::default();
        if self.fill_ready(&mut ready, now) {
            return Some(ready);
        }
        self.assert_drained();
        None
    }

    /// Returns whether there is any work. If so, it replaces the content of `ready`, whose buffers it
    /// reuses.
    #[inline]
    pub fn fill_ready(&mut self, ready: &mut Ready, now: Duration) -> bool {
        self.advance_clock(now);
        self.may_have_work() && self.drain(ready)
    }

    /// Checks the shortcuts of a core whose [`Raft::fill_ready`] has just returned `false`.
    ///
    /// # Panics
    /// If a full drain finds work, or if counting the quorums again moves the commit index, the lease
    /// or the vote hold.
    pub fn assert_drained(&mut self) {
        let state = |raft: &Raft| (raft.commit(), raft.lease(), raft.vote_hold_until());
        let before = state(self);
        self.advance_commit();
        self.advance_confirmed();
        let mut ready = Ready::default();
        assert!(!self.drain(&mut ready), "a drain was skipped: {ready:?}");
        assert_eq!(before, state(self), "a quorum was not counted");
    }

    /// Returns `false` only if a drain would do nothing. That is the case for most calls, and costs a
    /// tenth of a drain.
    fn may_have_work(&self) -> bool {
        let HardState { term, vote, .. } = self.persistence.submitted_hard_state();
        let has_writes = self.persistence.written() < self.log.last().index
            || (term, vote) != (self.term, self.vote);
        if has_writes || self.log.applying() < self.applicable() || !self.outbox.is_empty() {
            return true;
        }
        if self.outbox.reported != Some(self.leadership()) {
            return true;
        }
        let RoleState::Leader(lead) = &self.role_state else {
            return false;
        };
        // A sole voter renews its lease in every drain.
        self.configuration.voters.len() == 1
            || self.configuration.is_joint()
            || lead.transfer.is_some()
            || lead.pending_reads() > 0
            || lead.progress.values().any(|it| self.may_send_to(it))
            || planted(Mutant::LeaseWhileLeading)
    }

    fn drain(&mut self, ready: &mut Ready) -> bool {
        // Build the leader's messages once per drain, so that all proposals since the last one share a
        // round. The entry that leaves a joint configuration is proposed first, to join that round.
        if matches!(self.role_state, RoleState::Leader(_)) {
            self.leave_joint_when_due();
            self.replicate();
        }

        // Release reads after replicating, because a sole voter confirms its round there.
        if let RoleState::Leader(lead) = &mut self.role_state
            && lead.pending_reads() > 0
        {
            let reads = lead.release_reads(self.log.commit());
            self.outbox.reads.extend(reads);
        }

        // Collect the output. Committed entries precede the fetches, because those that are not in
        // memory add a fetch.
        ready.committed.clear();
        self.drain_committed(&mut ready.committed);
        ready.fetch = mem::take(&mut self.outbox.fetch);
        ready.snapshots = mem::take(&mut self.outbox.snapshots);
        ready.reads = mem::take(&mut self.outbox.reads);
        ready.failed_reads = mem::take(&mut self.outbox.failed_reads);
        ready.leadership = self.drain_leadership();
        ready.withdraw = self.outbox.withdraw.take();

        // Writes precede messages, because `must_sync` decides whether an acknowledgement or a vote has
        // to wait for this Ready's write (R5, R6).
        self.drain_writes(ready);
        self.drain_messages(ready);
        self.log
            .evict(self.persistence.durable(), self.config.memory_bytes_max);

        if ready.is_empty() {
            return false;
        }

        // Register the write, so that the next drain does not repeat it. This peer counts its own vote
        // and entries only once `on_persisted` reports this number.
        ready.number = self.persistence.next_number();
        if ready.must_sync {
            let hard_state = ready
                .hard_state
                .unwrap_or(self.persistence.submitted_hard_state());
            self.persistence
                .begin(ready.number, hard_state, self.log.last().index);
        }
        true
    }

    /// Records that all Readys up to `number` are durable on this peer.
    pub fn on_persisted(&mut self, number: ReadyNumber) {
        self.persistence.finish(number);
        match self.role_state {
            RoleState::Candidate(_) => self.count_votes(),
            RoleState::Leader(_) => self.advance_commit(),
            RoleState::Follower | RoleState::PreCandidate(_) => {}
        }
    }

    /// Adds the pending writes to `ready`: a changed term or vote, new entries and a snapshot. The
    /// commit index is written along with any of them.
    fn drain_writes(&mut self, ready: &mut Ready) {
        let written = self.persistence.written();
        let last = self.log.last().index;
        ready.entries = mem::take(&mut self.outbox.spare_entries);
        ready
            .entries
            .extend(self.log.in_memory(written.next(), last).cloned());
        let count = ready.entries.len() as u64;
        assert!(
            written.0 + count == last.0,
            "{count} entries after {written} are in memory, the last is {last}"
        );
        ready.install = self.outbox.install.take();
        let HardState { term, vote, .. } = self.persistence.submitted_hard_state();
        let is_vote_new = (term, vote) != (self.term, self.vote);
        ready.must_sync = is_vote_new || count > 0 || ready.install.is_some();
        let hard_state = self.hard_state();
        let is_new = ready.must_sync && hard_state != self.persistence.submitted_hard_state();
        ready.hard_state = is_new.then_some(hard_state);
    }

    /// Sorts pending messages into `send` and `send_after_persist`. No message is sent before its
    /// term is durable, and acknowledgements wait for all writes in progress.
    fn drain_messages(&mut self, ready: &mut Ready) {
        let is_term_durable = self.persistence.is_vote_durable(self.term, self.vote);
        let is_all_durable = self.persistence.is_idle() && !ready.must_sync;
        assert!(
            is_term_durable || !matches!(self.role_state, RoleState::Leader(_)),
            "leads term {} before that is durable",
            self.term
        );
        ready.send.clear();
        ready.send_after_persist.clear();
        for (message, wait) in self.outbox.messages.drain(..) {
            match wait {
                SendTiming::No if is_term_durable => ready.send.push(message),
                _ if is_all_durable => ready.send.push(message),
                _ => ready.send_after_persist.push(message),
            }
        }
    }

    /// Collects the next entries to apply: committed, locally durable and not yet passed to the
    /// driver.
    fn drain_committed(&mut self, entries: &mut Vec<Entry>) {
        let from = self.log.applying().next();
        let upto = self.applicable();
        if from > upto || self.installing.is_some() {
            return;
        }
        let first = self.log.first_index_in_memory();
        if from >= first {
            entries.extend(self.log.in_memory(from, upto).cloned());
        } else {
            entries.extend(mem::take(&mut self.outbox.fetched));
        }
        if let Some(last) = entries.last() {
            self.log.set_applying(last.id.index);
        } else if !self.outbox.is_fetching && self.log.applied() == self.log.applying() {
            // Fetch one batch at a time, so that a long catch-up does not exhaust memory.
            self.outbox.is_fetching = true;
            self.outbox.fetch.push(Fetch {
                purpose: FetchPurpose::Apply,
                term: self.term,
                from,
                upto: upto.min(first.previous()),
                bytes_max: self.config.in_flight_bytes_max,
            });
        }
    }

    /// Returns the last index that is both committed and locally durable.
    fn applicable(&self) -> LogIndex {
        let durable = if planted(Mutant::OwnEntryBeforeFsync) {
            self.log.last().index
        } else {
            self.persistence.durable()
        };
        self.log.commit().min(durable)
    }

    fn leadership(&self) -> LeadershipChange {
        let (role, leader, term) = (self.role(), self.leader, self.term);
        LeadershipChange { role, leader, term }
    }

    fn drain_leadership(&mut self) -> Option<LeadershipChange> {
        let change = Some(self.leadership());
        if self.outbox.reported == change {
            return None;
        }
        self.outbox.reported = change;
        change
    }
}
