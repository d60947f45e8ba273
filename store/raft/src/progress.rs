//! The leader's view of another peer's replication progress, and flow control for that peer.

use std::collections::VecDeque;

use crate::message::Seq;
use crate::status::{PeerState, PeerStatus};
use crate::support::SupportEpoch;
use crate::types::{Entry, LogIndex};

/// The replication progress of one peer.
#[derive(Debug)]
pub(crate) struct Progress {
    /// The peer's replication mode.
    pub(crate) state: PeerState,
    /// The last index that is durable on the peer and matches the leader's log. It decreases only if
    /// the peer has lost entries.
    pub(crate) matched: LogIndex,
    /// The last round that was sent before `matched` reached its value.
    matched_round: Seq,
    /// The next entry to send, above `matched`. In `Replicate` it runs ahead of the replies.
    pub(crate) next: LogIndex,
    /// The last round that the peer echoed.
    pub(crate) echoed: Seq,
    /// The last round that was sent to the peer.
    pub(crate) round_sent: Seq,
    /// The last round that was sent before the latest snapshot transfer ended.
    snapshot_round: Seq,
    /// The epoch to which the peer is bound, while its store is known to renew it.
    pub(crate) support: Option<SupportEpoch>,
    /// The commit index sent to the peer, capped at the last entry sent to it.
    pub(crate) commit_sent: LogIndex,
    /// In `Probe`, whether an append is in flight. The next one waits for a reply or a heartbeat.
    pub(crate) probing: bool,
    /// Whether the peer has replied since the last quorum check.
    pub(crate) active: bool,
    /// Whether the peer was sent a message since the last heartbeat.
    pub(crate) sent: bool,
    /// Whether this drain must send the peer an append, even an empty one.
    pub(crate) heartbeat_due: bool,
    /// Whether entries are being read from disk for the peer.
    pub(crate) fetching: bool,
    /// Entries read from disk for the peer, starting at `next`.
    pub(crate) fetched: Vec<Entry>,
    /// Appends in flight, as (last index, bytes).
    in_flight: VecDeque<(LogIndex, usize)>,
    in_flight_bytes: usize,
}

impl Progress {
    pub(crate) fn new(next: LogIndex) -> Progress {
        Progress {
            state: PeerState::Probe,
            matched: LogIndex(0),
            matched_round: Seq(0),
            next,
            echoed: Seq(0),
            round_sent: Seq(0),
            snapshot_round: Seq(0),
            support: None,
            commit_sent: LogIndex(0),
            probing: false,
            active: true,
            sent: false,
            heartbeat_due: false,
            fetching: false,
            fetched: Vec::new(),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
        }
    }

    /// Records that the peer's log matches up to `matched` and is durable up to `durable`.
    pub(crate) fn on_accepted(&mut self, matched: LogIndex, durable: LogIndex) {
        if durable > self.matched {
            self.matched = durable;
            self.matched_round = self.round_sent;
        }
        match self.state {
            PeerState::Replicate => {
                self.next = self.next.max(matched.next());
                while self
                    .in_flight
                    .front()
                    .is_some_and(|(last, _)| *last <= durable)
                {
                    self.in_flight_bytes -=
                        self.in_flight.pop_front().map_or(0, |(_, bytes)| bytes);
                }
            }
            PeerState::Probe | PeerState::Snapshot => {
                self.restart(PeerState::Replicate, matched.max(self.matched).next());
            }
        }
        if self
            .fetched
            .first()
            .is_some_and(|entry| entry.id.index != self.next)
        {
            self.fetched.clear();
        }
    }

    /// Returns whether a rejection of `previous` is current rather than stale.
    pub(crate) fn is_current_rejection(&self, previous: LogIndex) -> bool {
        match self.state {
            PeerState::Replicate => previous > self.matched,
            PeerState::Probe => previous >= self.next.previous(),
            PeerState::Snapshot => false,
        }
    }

    /// Returns whether a rejection of `previous` that echoes `seq` proves that the peer has lost an
    /// acknowledged entry. A rejection in an earlier round may have preceded the acknowledgement.
    pub(crate) fn proves_loss(&self, previous: LogIndex, seq: Seq) -> bool {
        (LogIndex(1)..=self.matched).contains(&previous) && seq > self.matched_round
    }

    /// Forgets the peer's acknowledgements, and probes below the last one.
    pub(crate) fn forget_matched(&mut self) {
        let lost = std::mem::take(&mut self.matched);
        self.probe(lost);
    }

    /// Returns whether a reply that echoes `seq` may describe the peer before its latest snapshot.
    /// Snapshots have their own connection, so the end of a transfer can overtake such a reply.
    pub(crate) fn predates_snapshot(&self, seq: Seq) -> bool {
        self.state == PeerState::Snapshot || (Seq(1)..=self.snapshot_round).contains(&seq)
    }

    /// Switches to probing, one append at a time, from `next` or from just after `matched`,
    /// whichever is later.
    pub(crate) fn probe(&mut self, next: LogIndex) {
        self.restart(PeerState::Probe, next.max(self.matched.next()));
    }

    /// Pauses replication while a snapshot is in flight.
    pub(crate) fn await_snapshot(&mut self) {
        self.restart(PeerState::Snapshot, self.next);
    }

    fn restart(&mut self, state: PeerState, next: LogIndex) {
        if self.state == PeerState::Snapshot {
            self.snapshot_round = self.round_sent;
        }
        self.state = state;
        self.next = next;
        self.probing = false;
        self.commit_sent = self.matched.min(self.commit_sent);
        self.fetching = false;
        self.fetched.clear();
        self.in_flight.clear();
        self.in_flight_bytes = 0;
    }

    /// Returns the bytes of entries that may be sent, or `None` if sending is paused.
    pub(crate) fn window_bytes(&self, bytes_max: usize, messages_max: usize) -> Option<usize> {
        let room = bytes_max.saturating_sub(self.in_flight_bytes);
        let open = match self.state {
            PeerState::Replicate => self.in_flight.len() < messages_max && room > 0,
            PeerState::Probe => !self.probing,
            PeerState::Snapshot => false,
        };
        open.then_some(room)
    }

    /// Returns whether no append is in flight, in which case even an entry larger than the window
    /// may be sent.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Returns whether the peer is bound and has answered every round.
    pub(crate) fn is_settled(&self) -> bool {
        self.support.is_some()
            && self.state == PeerState::Replicate
            && self.echoed >= self.round_sent
    }

    /// Records that entries up to `last` were sent.
    pub(crate) fn on_entries_sent(&mut self, last: LogIndex, bytes: usize) {
        match self.state {
            PeerState::Replicate => {
                self.next = last.next();
                self.in_flight.push_back((last, bytes));
                self.in_flight_bytes += bytes;
            }
            PeerState::Probe => self.probing = true,
            PeerState::Snapshot => {}
        }
    }

    pub(crate) fn status(&self) -> PeerStatus {
        PeerStatus {
            state: self.state,
            matched: self.matched,
            next: self.next,
            in_flight_bytes: self.in_flight_bytes,
            in_flight_messages: self.in_flight.len(),
            active: self.active,
        }
    }
}
