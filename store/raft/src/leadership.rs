//! Leader-only state: the other peers' progress, rounds, pending reads and the transfer. It is a
//! single value that is dropped on step-down, so none of it outlives the leadership.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};

use crate::message::{HeartbeatRound, Seq, TransferToken};
use crate::progress::Progress;
use crate::ready::{ReadId, ReadReady};
use crate::types::{Configuration, LogIndex, PeerId, Term};

/// Maximum number of rounds whose send time is kept. Above it, every second round is dropped, which
/// can only shorten a lease.
const ROUNDS_MAX: usize = 64;

/// Maximum number of reads waiting for confirmation. Further reads are rejected.
pub(crate) const READS_MAX: usize = 1 << 16;

/// The state of a leader during one term.
#[derive(Debug)]
pub(crate) struct Leadership {
    /// The progress of every other peer in the current configuration.
    pub(crate) progress: BTreeMap<PeerId, Progress>,
    /// The index of this leader's first entry. Reads wait until it is committed, and there is no
    /// lease until it is applied.
    pub(crate) term_start: LogIndex,
    /// No membership change is proposed before this index is applied (R8).
    pub(crate) membership_floor: LogIndex,
    /// The index that must be committed before removed peers are dismissed. From then on, a
    /// majority of the current configuration knows, even after a crash, that all earlier removals
    /// are committed.
    pub(crate) dismissal_index: LogIndex,
    /// Bytes that this leader has proposed but not committed.
    pub(crate) uncommitted_bytes: usize,
    /// Ticks since the last heartbeats.
    pub(crate) heartbeat_elapsed: u32,
    /// Ticks since the last quorum check.
    pub(crate) quorum_elapsed: u32,
    /// The durable index at the last quorum check, if that check found a low-priority leader that
    /// had not persisted all committed entries.
    pub(crate) behind_at: Option<LogIndex>,
    /// The peers to which a low-priority leader has offered leadership.
    pub(crate) offered: BTreeSet<PeerId>,
    /// The latest range of entries whose commit is not announced in a separate message.
    pub(crate) deferred_commits: std::ops::Range<LogIndex>,
    /// The leader transfer in progress.
    pub(crate) transfer: Option<Transfer>,
    /// The most recently started round.
    pub(crate) seq: Seq,
    /// The start times of rounds, ascending. Rounds older than the confirmed one are dropped.
    rounds: VecDeque<Round>,
    /// Whether the current drain has started a round.
    is_round_open: bool,
    /// The value of `seq` when heartbeats were last due. A peer that has not echoed it gets the
    /// next heartbeat.
    pub(crate) heartbeat_seq: Seq,
    /// The last round that a quorum echoed.
    pub(crate) confirmed: Round,
    /// Rounds up to this one grant no lease, because a transfer released the voters from their
    /// holds.
    pub(crate) lease_floor: Seq,
    /// Reads waiting for confirmation, in order of arrival.
    reads: VecDeque<PendingRead>,
}

/// One round: all messages sent in one drain.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Round {
    pub(crate) seq: Seq,
    /// The round's start time, or `None` if it is not known.
    pub(crate) sent_at: Option<Duration>,
}

/// A leader transfer in progress.
#[derive(Debug)]
pub(crate) struct Transfer {
    pub(crate) target: PeerId,
    /// Ticks since the transfer began, or since the first `TimeoutNow`.
    pub(crate) elapsed: u32,
    /// The last round, set once `TimeoutNow` is sent to the target. No new round starts after that,
    /// because a peer that echoes a later round ignores the token.
    pub(crate) released: Option<Seq>,
    /// Whether the next drain must send or resend `TimeoutNow` to the target.
    pub(crate) is_due: bool,
}

impl Transfer {
    pub(crate) fn new(target: PeerId) -> Transfer {
        Transfer {
            target,
            elapsed: 0,
            released: None,
            is_due: true,
        }
    }
}

/// A read waiting for confirmation.
#[derive(Clone, Copy, Debug)]
struct PendingRead {
    id: ReadId,
    index: LogIndex,
    /// The first round that starts after the read arrived.
    required_round: Seq,
}

impl Leadership {
    pub(crate) fn new(
        id: PeerId,
        configuration: &Configuration,
        term_start: LogIndex,
    ) -> Leadership {
        let others = configuration.peers().into_iter().filter(|peer| *peer != id);
        Leadership {
            progress: others
                .map(|peer| (peer, Progress::new(term_start)))
                .collect(),
            term_start,
            membership_floor: term_start.previous(),
            dismissal_index: term_start,
            uncommitted_bytes: 0,
            heartbeat_elapsed: 0,
            quorum_elapsed: 0,
            behind_at: None,
            offered: BTreeSet::new(),
            deferred_commits: LogIndex(0)..LogIndex(0),
            transfer: None,
            seq: Seq(0),
            rounds: VecDeque::new(),
            is_round_open: false,
            heartbeat_seq: Seq(0),
            confirmed: Round {
                seq: Seq(0),
                sent_at: None,
            },
            lease_floor: Seq(0),
            reads: VecDeque::new(),
        }
    }

    /// Begins a drain, so that the next message starts a new round.
    pub(crate) fn begin_drain(&mut self) {
        self.is_round_open = false;
    }

    /// Returns the round to attach to an outgoing message, starting a new one if needed.
    pub(crate) fn current_round(&mut self, now: Duration, vote_hold: Duration) -> HeartbeatRound {
        let is_released = self
            .transfer
            .as_ref()
            .is_some_and(|it| it.released.is_some());
        if !self.is_round_open && !is_released {
            self.is_round_open = true;
            self.seq = self.seq.next();
            self.rounds.push_back(Round {
                seq: self.seq,
                sent_at: Some(now),
            });
            if self.rounds.len() > ROUNDS_MAX {
                let mut position = 0;
                self.rounds.retain(|_| {
                    position += 1;
                    position % 2 == 1
                });
            }
        }
        HeartbeatRound {
            seq: self.seq,
            vote_hold,
        }
    }

    /// Updates `confirmed` to the last round that a quorum of `configuration` has echoed. It may
    /// move backwards if the configuration has just changed.
    pub(crate) fn confirm(&mut self, id: PeerId, configuration: &Configuration) {
        let echoed = |peer: PeerId| match self.progress.get(&peer) {
            Some(progress) => progress.echoed,
            None if peer == id => self.seq,
            None => Seq(0),
        };
        let seq = configuration.quorum_value(echoed).unwrap_or_default();
        if seq == self.confirmed.seq {
            return;
        }
        let known = self.rounds.partition_point(|round| round.seq <= seq);
        let sent_at = known
            .checked_sub(1)
            .and_then(|last| self.rounds[last].sent_at);
        self.confirmed = Round { seq, sent_at };
        self.rounds.drain(..known.saturating_sub(1));
    }

    /// Returns the start time of the round that grants the lease, if there is one.
    pub(crate) fn lease_since(&self) -> Option<Duration> {
        let is_handed_over = self.transfer.is_some() && !planted(Mutant::LeaseKeptInTransfer);
        if is_handed_over || self.confirmed.seq <= self.lease_floor {
            return None;
        }
        self.confirmed.sent_at
    }

    /// Queues a read that arrived at commit index `commit`. The caller has checked the limit.
    pub(crate) fn push_read(&mut self, id: ReadId, commit: LogIndex) {
        let needed = if planted(Mutant::ReadIndexReused) {
            self.confirmed.seq
        } else {
            self.seq.next()
        };
        if self
            .reads
            .back()
            .is_none_or(|read| read.required_round < needed)
        {
            for progress in self.progress.values_mut() {
                progress.heartbeat_due = true;
            }
        }
        let index = if planted(Mutant::ReadIndexBeforeOwnCommit) {
            commit
        } else {
            commit.max(self.term_start)
        };
        self.reads.push_back(PendingRead {
            id,
            index,
            required_round: needed,
        });
    }

    pub(crate) fn pending_reads(&self) -> usize {
        self.reads.len()
    }

    /// Removes and returns the reads that are confirmed at commit index `commit`.
    pub(crate) fn release_reads(&mut self, commit: LogIndex) -> Vec<ReadReady> {
        if commit < self.term_start && !planted(Mutant::ReadIndexBeforeOwnCommit) {
            return Vec::new();
        }
        let confirmed = self.confirmed.seq;
        let count = self
            .reads
            .partition_point(|read| read.required_round <= confirmed);
        self.reads
            .drain(..count)
            .map(|read| ReadReady {
                id: read.id,
                index: read.index,
            })
            .collect()
    }

    /// Returns the pending reads, which can never be confirmed after a step-down.
    pub(crate) fn abandon_reads(self) -> impl Iterator<Item = ReadId> {
        self.reads.into_iter().map(|read| read.id)
    }

    /// Returns the transfer's token, which releases the voters from their holds up to the last
    /// round.
    pub(crate) fn release_vote_holds(&mut self, term: Term) -> Option<TransferToken> {
        let transfer = self.transfer.as_mut()?;
        if transfer.released.is_none() {
            // Catching up and campaigning each take a round trip, so each gets the full timeout.
            transfer.elapsed = 0;
        }
        let seq = *transfer.released.get_or_insert(self.seq);
        transfer.is_due = false;
        Some(TransferToken { term, seq })
    }

    /// Aborts the transfer and continues leading. Only later rounds can grant a new lease.
    pub(crate) fn abandon_transfer(&mut self) {
        if self.transfer.take().is_some() {
            self.lease_floor = self.seq;
            if !planted(Mutant::BondKeptAfterTransfer) {
                self.progress
                    .values_mut()
                    .for_each(|peer| peer.support = None);
            }
        }
    }
}
