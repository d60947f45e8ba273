//! The leader's side of replication: handling replies, advancing the commit index and the confirmed
//! round, and running the leader's timers.

use tinykv_mutants::{Mutant, planted};

use crate::error::{SnapshotFailed, StepError};
use crate::leadership::Transfer;
use crate::message::{AppendOutcome, AppendReply, Message, MessageBody, Snapshot, TransferToken};
use crate::raft::{Raft, RoleState};
use crate::ready::{Fetch, FetchPurpose, SnapshotRequest};
use crate::status::PeerState;
use crate::support::SupportEpoch;
use crate::types::{Entry, EntryId, LogIndex, PeerId, SnapshotMetadata, Term};

impl Raft {
    pub(crate) fn on_append_reply(
        &mut self,
        from: PeerId,
        term: Term,
        reply: &AppendReply,
        support: Option<SupportEpoch>,
    ) -> Result<(), StepError> {
        let last = self.log.last().index;
        let RoleState::Leader(lead) = &mut self.role_state else {
            return Ok(());
        };
        let lease_floor = lead.lease_floor;
        let Some(progress) = lead.progress.get_mut(&from) else {
            return Ok(());
        };

        // A later term deposes this leader. A reply from an earlier term describes that term's log and
        // rounds, so it proves nothing now.
        if term != self.term {
            if term > self.term {
                self.enter_term(term);
            }
            return Ok(());
        }

        // Validate the reply before recording any of it, because an error must leave the state
        // unchanged.
        if reply.seq > lead.seq {
            return Err(StepError::NeverSent {
                from,
                what: "a later round",
            });
        }
        if let AppendOutcome::Accepted { matched, durable } = reply.outcome
            && (matched > last || durable > matched)
        {
            return Err(StepError::NeverSent {
                from,
                what: "entries past the end of the log",
            });
        }
        if let AppendOutcome::Rejected { previous, .. } = reply.outcome
            && progress.proves_loss(previous, reply.seq)
            && !planted(Mutant::ShorterLogUnnoticed)
        {
            return Err(StepError::LogShortened {
                from,
                lost: previous,
            });
        }

        // Record the contact and the echo, whatever the outcome: a peer that rejects entries still
        // follows this leader. Replies may be reordered, so only one for the newest echoed round sets
        // the bond. A transfer token may have released the bonds of rounds up to `lease_floor`.
        progress.active = true;
        if reply.seq >= progress.echoed && reply.seq > lease_floor {
            progress.support = reply.support.filter(|epoch| Some(*epoch) == support);
        }
        progress.echoed = progress.echoed.max(reply.seq);

        // Update the peer's position. Stale rejections and stale requests for a snapshot are ignored,
        // because they would restart replication that has already moved on.
        match reply.outcome {
            AppendOutcome::Accepted { matched, durable } => {
                // A heartbeat without a position, or one from before a compaction, proves only a lower bound.
                // The next probe shows whether the peer has the last compacted entry.
                let is_usable = matched >= self.log.truncated().index;
                if is_usable || progress.state == PeerState::Replicate {
                    progress.on_accepted(matched, durable);
                }
            }
            AppendOutcome::Rejected { previous, hint }
                if progress.is_current_rejection(previous) =>
            {
                // Resume after the last entry that can still match the hint. The index is capped below
                // `previous`, so that the rejected probe is not repeated.
                let hint_index = hint.index.min(previous.previous());
                let agreed = self.log.last_of_term(hint_index, hint.term);
                progress.probe(agreed.index.next());
            }
            AppendOutcome::NeedsSnapshot
                if !progress.predates_snapshot(reply.seq) && self.log.applied() > LogIndex(0) =>
            {
                progress.await_snapshot();
                let at_least = self.log.id(self.log.applied());
                self.outbox.snapshots.push(SnapshotRequest {
                    to: from,
                    term,
                    at_least,
                });
            }
            AppendOutcome::Rejected { .. }
            | AppendOutcome::NeedsSnapshot
            | AppendOutcome::Busy
            | AppendOutcome::StaleTerm => {}
        }

        // Recount the quorums last: the new position may commit entries, and the echo may confirm a
        // round, on which reads and the lease depend. A reply behind the quorum changes neither.
        let may_commit = progress.matched > self.log.commit();
        let may_confirm = reply.seq > lead.confirmed.seq;
        if may_commit {
            self.advance_commit();
        }
        if may_confirm {
            self.advance_confirmed();
        }
        Ok(())
    }

    /// Advances the commit index to the last entry that is durable on a quorum, if that entry is
    /// from the current term (R7).
    pub(crate) fn advance_commit(&mut self) {
        let RoleState::Leader(lead) = &mut self.role_state else {
            return;
        };
        let own = if planted(Mutant::OwnEntryBeforeFsync) {
            self.log.last().index
        } else {
            self.persistence.durable()
        };
        let id = self.config.id;
        let durable = |peer: PeerId| match lead.progress.get(&peer) {
            Some(progress) => progress.matched,
            None if peer == id => own,
            None => LogIndex(0),
        };
        let reached = self.configuration.quorum_value(durable).unwrap_or_default();
        let before = self.log.commit();
        let is_own_term = self.log.term(reached) == Some(self.term);
        if reached > before && (is_own_term || planted(Mutant::OldTermCommittedByCount)) {
            self.log.raise_commit(reached);
            let first = before.next().max(lead.term_start);
            let bytes = self.log.bytes_between(first, reached);
            lead.uncommitted_bytes = lead.uncommitted_bytes.saturating_sub(bytes);
        }
    }

    /// Updates the last confirmed round. The leader counts towards its own lease, so it takes a
    /// vote hold too.
    pub(crate) fn advance_confirmed(&mut self) {
        let RoleState::Leader(lead) = &mut self.role_state else {
            return;
        };
        let before = lead.confirmed.seq;
        lead.confirm(self.config.id, &self.configuration);
        let is_late = planted(Mutant::LeaseFromReceiveTime) && lead.confirmed.seq > before;
        if is_late || planted(Mutant::LeaseWhileLeading) {
            lead.confirmed.sent_at = Some(self.now);
        }
        if let Some(sent_at) = lead.confirmed.sent_at {
            let to = TransferToken {
                term: self.term,
                seq: lead.confirmed.seq,
            };
            self.vote_hold.to = self.vote_hold.to.max(Some(to));
            self.vote_hold.until = self.vote_hold.until.max(sent_at + self.round_hold);
        }
    }

    /// Advances the leader's transfer, check-quorum and heartbeat timers.
    pub(crate) fn tick_leader(&mut self) {
        let limit = self.config.election_ticks_min;
        let RoleState::Leader(lead) = &mut self.role_state else {
            return;
        };
        if let Some(transfer) = &mut lead.transfer {
            transfer.elapsed += 1;
            if transfer.elapsed >= limit {
                lead.abandon_transfer();
            }
        }
        lead.quorum_elapsed += 1;
        if lead.quorum_elapsed >= limit {
            lead.quorum_elapsed = 0;
            self.check_quorum();
        }
        let RoleState::Leader(lead) = &mut self.role_state else {
            return;
        };
        lead.heartbeat_elapsed += 1;
        if lead.heartbeat_elapsed >= self.config.heartbeat_ticks {
            lead.heartbeat_elapsed = 0;
            let since = lead.heartbeat_seq;
            for progress in lead.progress.values_mut() {
                // A peer that receives appends and replies in time needs no heartbeats.
                let is_busy = progress.sent && progress.echoed >= since;
                progress.heartbeat_due |= !is_busy;
                progress.sent = false;
            }
            lead.heartbeat_seq = lead.seq;
            if let Some(transfer) = &mut lead.transfer {
                transfer.is_due = true;
            }
        }
    }

    /// Steps down if no quorum has replied since the last check.
    fn check_quorum(&mut self) {
        let RoleState::Leader(lead) = &self.role_state else {
            return;
        };
        let id = self.config.id;
        let is_active = |peer: PeerId| {
            let progress = lead.progress.get(&peer);
            peer == id || progress.is_some_and(|progress| progress.active)
        };
        if !self.configuration.has_quorum(is_active) {
            self.step_down();
            return;
        }
        if self.should_yield_leadership() {
            self.step_down();
            return;
        }
        self.offer_leadership();
        if let RoleState::Leader(lead) = &mut self.role_state {
            for progress in lead.progress.values_mut() {
                // A settled peer owes no reply, and may not be sent a round for a while.
                progress.active = progress.is_settled();
            }
        }
    }

    /// Returns whether this low-priority leader should step down because, since the last check, it
    /// has failed to persist an entry that the others committed without it. It cannot apply that
    /// entry, so a transfer would never finish. A majority has the entry, so one of those peers can
    /// lead. If no peer can write, nothing is committed and the leader stays.
    fn should_yield_leadership(&mut self) -> bool {
        let (durable, commit) = (self.persistence.durable(), self.log.commit());
        let is_willing = self.wants_leadership();
        let RoleState::Leader(lead) = &mut self.role_state else {
            return false;
        };
        let before = lead.behind_at.take();
        if is_willing || commit <= durable {
            return false;
        }
        lead.behind_at = Some(durable);
        before == Some(durable)
    }

    /// Starts a transfer from a low-priority leader to a caught-up voter that it has not tried yet.
    fn offer_leadership(&mut self) {
        if self.wants_leadership() {
            return;
        }
        let commit = self.log.commit();
        let RoleState::Leader(lead) = &mut self.role_state else {
            return;
        };
        if lead.transfer.is_some() || commit < lead.term_start {
            return;
        }
        let is_fit = |peer: &&PeerId| {
            let progress = lead.progress.get(peer);
            !lead.offered.contains(peer)
                && progress.is_some_and(|it| it.active && it.matched >= commit)
        };
        if let Some(target) = self.configuration.voters.iter().find(is_fit).copied() {
            lead.offered.insert(target);
            lead.transfer = Some(Transfer::new(target));
        }
    }

    /// Answers a [`Fetch`] with consecutive entries starting at `fetch.from`. Pass no entries if
    /// the log was compacted and the [`Raft::compact`] call is still pending. A peer that needs
    /// those entries is then sent a snapshot.
    pub fn provide(&mut self, fetch: Fetch, entries: Vec<Entry>) {
        for (entry, index) in entries.iter().zip(fetch.from.0..) {
            let term = self.log.term(LogIndex(index));
            let fits = entry.id.index.0 == index && term.is_none_or(|term| term == entry.id.term);
            let is_own = fetch.term == self.term || fetch.purpose == FetchPurpose::Apply;
            assert!(
                fits || !is_own,
                "entry {} read from the log at {index}",
                entry.id
            );
        }
        match fetch.purpose {
            FetchPurpose::Apply => {
                self.outbox.is_fetching = false;
                if fetch.from == self.log.applying().next() {
                    self.outbox.fetched = entries;
                }
            }
            FetchPurpose::Peer(peer) => {
                let RoleState::Leader(lead) = &mut self.role_state else {
                    return;
                };
                let Some(progress) = lead.progress.get_mut(&peer) else {
                    return;
                };
                let is_wanted =
                    fetch.term == self.term && progress.fetching && progress.next == fetch.from;
                progress.fetching = false;
                let applied = self.log.applied();
                if is_wanted && entries.is_empty() && applied >= fetch.from {
                    progress.await_snapshot();
                    self.outbox.snapshots.push(SnapshotRequest {
                        to: peer,
                        term: self.term,
                        at_least: self.log.id(applied),
                    });
                } else if is_wanted {
                    progress.fetched = entries;
                }
            }
        }
    }

    /// Reports that the transport lost its connection to `peer`, so messages in flight may be lost.
    pub fn on_unreachable(&mut self, peer: PeerId) {
        let RoleState::Leader(lead) = &mut self.role_state else {
            return;
        };
        if let Some(progress) = lead.progress.get_mut(&peer)
            && progress.state != PeerState::Snapshot
        {
            progress.probe(LogIndex(0));
            // The next heartbeat detects whether the peer is reachable again.
            progress.probing = true;
        }
        if lead
            .transfer
            .as_ref()
            .is_some_and(|transfer| transfer.target == peer)
        {
            lead.abandon_transfer();
        }
    }

    /// Answers [`StepError::LogShortened`]. The leader stops counting the peer's earlier
    /// acknowledgements, finds the end of its log, and sends the rest again.
    pub fn on_log_shortened(&mut self, peer: PeerId) {
        if let RoleState::Leader(lead) = &mut self.role_state
            && let Some(progress) = lead.progress.get_mut(&peer)
        {
            progress.forget_matched();
        }
    }

    /// Answers a [`SnapshotRequest`] with the last entry of the delivered snapshot, or with a
    /// failure.
    pub fn on_snapshot_status(&mut self, peer: PeerId, result: Result<EntryId, SnapshotFailed>) {
        let RoleState::Leader(lead) = &mut self.role_state else {
            return;
        };
        let Some(progress) = lead.progress.get_mut(&peer) else {
            return;
        };
        if progress.state != PeerState::Snapshot {
            return;
        }
        let next = result.map_or(LogIndex(0), |last| last.index.next());
        progress.probe(next.min(self.log.last().index.next()));
        // The peer may still be installing the snapshot, so wait for the next heartbeat to probe.
        progress.probing = true;
    }
}

impl Message {
    /// Creates the [`Snapshot`] message that the receiver's driver steps once the snapshot's data
    /// has arrived.
    pub fn snapshot(from: PeerId, to: PeerId, term: Term, metadata: SnapshotMetadata) -> Message {
        let body = MessageBody::Snapshot(Snapshot { metadata });
        Message {
            from,
            to,
            term,
            body,
        }
    }
}
