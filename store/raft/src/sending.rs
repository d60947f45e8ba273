//! The sending side of replication: builds the messages for all peers in one round.

use std::mem;

use tinykv_mutants::{Mutant, planted};

use crate::message::{Append, MessageBody, TimeoutNow};
use crate::progress::Progress;
use crate::raft::{Raft, RoleState, SendTiming};
use crate::ready::{Fetch, FetchPurpose, SnapshotRequest};
use crate::status::PeerState;
use crate::types::{Entry, EntryId, LogIndex, PeerId};

impl Raft {
    /// Sends every peer its pending entries or a heartbeat, in one round.
    pub(crate) fn replicate(&mut self) {
        let RoleState::Leader(lead) = &mut self.role_state else {
            return;
        };
        lead.begin_drain();
        let mut peers = mem::take(&mut lead.progress);
        for (peer, progress) in &mut peers {
            self.replicate_to(*peer, progress);
        }
        let is_alone = self.configuration.is_only_voter(self.config.id);
        let RoleState::Leader(lead) = &mut self.role_state else {
            return;
        };
        lead.progress = peers;
        if is_alone {
            // A single voter confirms its own round without sending any message.
            lead.current_round(self.now, self.round_hold);
        }
        if is_alone || planted(Mutant::LeaseWhileLeading) {
            self.advance_confirmed();
        }
        self.maybe_send_timeout_now();
    }

    fn replicate_to(&mut self, peer: PeerId, progress: &mut Progress) {
        let mut is_sent = false;
        while let Some(entries) = self.next_entries(peer, progress) {
            let bytes = entries.iter().map(Entry::size).sum();
            let upto = LogIndex(progress.next.previous().0 + entries.len() as u64);
            self.send_append(peer, progress, entries);
            progress.on_entries_sent(upto, bytes);
            is_sent = true;
        }
        if !is_sent && (progress.heartbeat_due || self.is_commit_news(progress)) {
            self.send_append(peer, progress, Vec::new());
            is_sent = true;
        }
        progress.heartbeat_due &= !is_sent;
        progress.sent |= is_sent;
    }

    /// Returns whether the commit index needs a message of its own to this peer.
    fn is_commit_news(&self, progress: &Progress) -> bool {
        let commit = self.log.commit().min(progress.next.previous());
        let can_wait = matches!(&self.role_state, RoleState::Leader(lead)
            if lead.deferred_commits.contains(&progress.commit_sent.next()) && commit < lead.deferred_commits.end);
        progress.state == PeerState::Replicate && commit > progress.commit_sent && !can_wait
    }

    /// Returns whether [`Raft::replicate`] may have anything for this peer.
    pub(crate) fn may_send_to(&self, progress: &Progress) -> bool {
        progress.heartbeat_due
            || progress.next <= self.log.last().index
            || self.is_commit_news(progress)
    }

    /// Returns the next entries to send to `peer`, if they are in memory and fit its window.
    /// Requests a fetch or a snapshot for entries that are not in memory.
    fn next_entries(&mut self, peer: PeerId, progress: &mut Progress) -> Option<Vec<Entry>> {
        let config = &self.config;
        let room =
            progress.window_bytes(config.in_flight_bytes_max, config.in_flight_messages_max)?;
        let truncated = self.log.truncated();
        if progress.next <= truncated.index {
            progress.await_snapshot();
            let (term, at_least) = (self.term, truncated);
            self.outbox.snapshots.push(SnapshotRequest {
                to: peer,
                term,
                at_least,
            });
            return None;
        }
        let last = self.log.last().index;
        if progress.next > last {
            // There are no entries to send. A probe then uses an empty append.
            return None;
        }
        let bytes_max = config.append_bytes_max.min(room);
        let first = self.log.first_index_in_memory();
        let entries = if progress.next >= first {
            self.log.entries(progress.next, last, bytes_max)
        } else if progress.fetched.is_empty() {
            if !progress.fetching {
                progress.fetching = true;
                let purpose = FetchPurpose::Peer(peer);
                let (from, upto) = (progress.next, first.previous());
                let term = self.term;
                self.outbox.fetch.push(Fetch {
                    purpose,
                    term,
                    from,
                    upto,
                    bytes_max,
                });
            }
            return None;
        } else {
            mem::take(&mut progress.fetched)
        };
        let bytes: usize = entries.iter().map(Entry::size).sum();
        if bytes > room && !progress.is_idle() {
            if progress.next < first {
                progress.fetched = entries;
            }
            return None;
        }
        Some(entries)
    }

    fn send_append(&mut self, peer: PeerId, progress: &mut Progress, entries: Vec<Entry>) {
        let RoleState::Leader(lead) = &mut self.role_state else {
            return;
        };
        let round = lead.current_round(self.now, self.round_hold);
        progress.round_sent = round.seq;
        let is_blind = progress.state == PeerState::Snapshot;
        // Compacted entries cannot be probed, so probe at the truncation point instead.
        let index = progress.next.previous().max(self.log.truncated().index);
        let previous = if is_blind {
            EntryId::default()
        } else {
            self.log.id(index)
        };
        let commit = if is_blind {
            LogIndex(0)
        } else {
            self.log.commit()
        };
        let upto = LogIndex(previous.index.0 + entries.len() as u64);
        progress.commit_sent = progress.commit_sent.max(commit.min(upto));
        let body = MessageBody::Append(Append {
            previous,
            entries,
            commit,
            round,
        });
        self.send(peer, body, SendTiming::No);
    }

    /// Sends `TimeoutNow` to the transfer target once it has the whole log and this leader has
    /// applied all entries and confirmed all reads.
    fn maybe_send_timeout_now(&mut self) {
        let (last, applied) = (self.log.last().index, self.log.applied());
        let RoleState::Leader(lead) = &mut self.role_state else {
            return;
        };
        let Some(transfer) = &lead.transfer else {
            return;
        };
        let target = transfer.target;
        let matched = lead.progress.get(&target).map(|progress| progress.matched);
        let is_settled = applied == last && lead.pending_reads() == 0;
        if transfer.is_due
            && matched == Some(last)
            && is_settled
            && let Some(token) = lead.release_vote_holds(self.term)
        {
            self.send(
                target,
                MessageBody::TimeoutNow(TimeoutNow { token }),
                SendTiming::No,
            );
        }
    }
}
