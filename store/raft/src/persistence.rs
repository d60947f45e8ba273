//! Tracks how much of a peer's state is durable while several writes may be in flight.

use std::collections::VecDeque;

use crate::ready::ReadyNumber;
use crate::types::{HardState, LogIndex, PeerId, Term};

/// The durable state and the writes in flight.
#[derive(Debug)]
pub(crate) struct Persistence {
    /// The number of the last Ready.
    last_number: ReadyNumber,
    /// Writes in flight, oldest first.
    in_progress: VecDeque<Write>,
    /// The hard state last passed to the driver.
    submitted_hard_state: HardState,
    /// The last index passed to the driver for writing.
    written: LogIndex,
    /// The last durable index.
    durable: LogIndex,
    /// The durable term and vote.
    durable_vote: (Term, Option<PeerId>),
}

/// One Ready that is being written.
#[derive(Debug)]
struct Write {
    number: ReadyNumber,
    /// The last index that this write makes durable. It is lowered if the log is truncated in the
    /// meantime.
    upto: LogIndex,
    vote: (Term, Option<PeerId>),
}

impl Persistence {
    /// Creates a tracker in which all recovered state is durable.
    pub(crate) fn new(hard_state: HardState, last: LogIndex) -> Persistence {
        Persistence {
            last_number: ReadyNumber(0),
            in_progress: VecDeque::new(),
            submitted_hard_state: hard_state,
            written: last,
            durable: last,
            durable_vote: (hard_state.term, hard_state.vote),
        }
    }

    pub(crate) fn durable(&self) -> LogIndex {
        self.durable
    }

    pub(crate) fn written(&self) -> LogIndex {
        self.written
    }

    pub(crate) fn submitted_hard_state(&self) -> HardState {
        self.submitted_hard_state
    }

    pub(crate) fn is_vote_durable(&self, term: Term, vote: Option<PeerId>) -> bool {
        self.durable_vote == (term, vote)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.in_progress.is_empty()
    }

    /// Returns the last Ready whose write is in flight.
    pub(crate) fn last_in_progress(&self) -> Option<ReadyNumber> {
        self.in_progress.back().map(|write| write.number)
    }

    pub(crate) fn next_number(&mut self) -> ReadyNumber {
        self.last_number.0 += 1;
        self.last_number
    }

    /// Records the start of the write for Ready `number`.
    pub(crate) fn begin(&mut self, number: ReadyNumber, hard_state: HardState, upto: LogIndex) {
        self.submitted_hard_state = hard_state;
        self.written = upto;
        let vote = (hard_state.term, hard_state.vote);
        self.in_progress.push_back(Write { number, upto, vote });
    }

    /// Records that all writes up to `number` are durable.
    pub(crate) fn finish(&mut self, number: ReadyNumber) {
        assert!(
            number <= self.last_number,
            "Ready {number:?} is said to be durable, the last was {:?}",
            self.last_number
        );
        while self
            .in_progress
            .front()
            .is_some_and(|write| write.number <= number)
        {
            let Some(write) = self.in_progress.pop_front() else {
                break;
            };
            self.durable = self.durable.max(write.upto);
            self.durable_vote = write.vote;
        }
    }

    /// Records that the log was truncated after `last`. Writes in flight then make no later index
    /// durable, even if an entry with the same id is appended again.
    pub(crate) fn on_truncate(&mut self, last: LogIndex) {
        self.written = self.written.min(last);
        self.durable = self.durable.min(last);
        for write in &mut self.in_progress {
            write.upto = write.upto.min(last);
        }
    }

    /// Records that a snapshot ending at `last` replaces the log. Nothing is acknowledged until the
    /// snapshot is installed.
    pub(crate) fn replace(&mut self, last: LogIndex) {
        self.on_truncate(LogIndex(0));
        self.written = last;
        self.durable = last;
    }
}
