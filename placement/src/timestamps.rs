//! The timestamp oracle, without I/O. Timestamps increase strictly across failovers, restarts and
//! clock jumps (M9, C5).
//!
//! A timestamp consists of physical milliseconds and an 18-bit logical counter. No timestamp at or
//! above the persisted bound is ever served. A new term starts at the bound it finds, so its
//! timestamps exceed those of all earlier leaders. The physical part follows placement's time
//! ([`clock`]), which does not jump with the wall clock. The caller must confirm its leadership of the
//! *same* term after the request has arrived. Otherwise a paused former leader could return timestamps
//! below those that its successor has served.

pub mod clock;

use tinykv_mutants::{Mutant, planted};

/// Width of the logical counter in bits.
pub const LOGICAL_BITS: u32 = 18;

/// Maximum number of timestamps per call, which is one millisecond's worth.
pub const BATCH_MAX: u32 = 1 << LOGICAL_BITS;

/// The lead of the persisted bound over the clock, in milliseconds. After a failover, timestamps
/// run ahead of the clock by at most this amount.
const WINDOW_MS: u64 = 3_000;

/// Remaining distance to the bound at which a new bound is requested, in milliseconds.
const REFILL_MS: u64 = 1_000;

/// One timestamp, or the largest of a batch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp {
    /// Milliseconds since the Unix epoch. May be slightly ahead of the actual time.
    pub physical_ms: u64,
    /// The counter within the millisecond, below 2^18.
    pub logical: u32,
}

impl Timestamp {
    /// Returns the timestamp as the single number that transactions use.
    pub fn version(self) -> u64 {
        (self.physical_ms << LOGICAL_BITS) | u64::from(self.logical)
    }
}

/// The result of a timestamp allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Allocation {
    /// The batch was allocated. Its timestamps are consecutive and have the same physical part.
    /// They may be served only if the leadership of `term` is confirmed.
    Allocated {
        /// The largest timestamp of the batch.
        last: Timestamp,
        /// The term in which the batch was allocated.
        term: u64,
    },
    /// The caller must persist a higher bound and then retry.
    BoundReached,
    /// This member is not the leader, or the first bound of its term is not persisted yet.
    NotServing,
}

/// The source of timestamps of one process.
#[derive(Clone, Debug, Default)]
pub struct Oracle {
    serving: Option<ServingState>,
}

/// The oracle's state while this member is the leader and the term's first bound is applied.
#[derive(Clone, Debug)]
struct ServingState {
    /// The Raft term of this leadership.
    term: u64,
    /// The largest allocated timestamp. Initially, the one just before the first.
    last: Timestamp,
    /// The persisted bound. All timestamps stay below it.
    bound_ms: u64,
    /// Whether timestamps were requested since the bound was raised. An idle oracle causes no
    /// writes.
    has_requests: bool,
}

impl Oracle {
    /// Returns the bound to persist at the start of a term, given the bound found in the state.
    pub fn first_bound(found_bound_ms: u64, now_ms: u64) -> u64 {
        now_ms.max(found_bound_ms) + WINDOW_MS
    }

    /// Starts serving. `found_bound_ms` is the bound in the state before this term, and `bound_ms`
    /// is the raised bound, which is already applied.
    pub fn begin(&mut self, term: u64, found_bound_ms: u64, now_ms: u64, bound_ms: u64) {
        let first = if planted(Mutant::TimestampsFromClock) {
            now_ms
        } else {
            now_ms.max(found_bound_ms)
        };
        assert!(
            first < bound_ms,
            "the bound {bound_ms} of term {term} leaves no room above {first}"
        );
        self.serving = Some(ServingState {
            term,
            last: Timestamp {
                physical_ms: first,
                logical: 0,
            },
            bound_ms,
            has_requests: false,
        });
    }

    /// Stops serving until the next [`Oracle::begin`], because the leadership has ended.
    pub fn end(&mut self) {
        self.serving = None;
    }

    /// Records that a higher bound was applied. It is ignored if its term has ended since the
    /// proposal.
    pub fn raise_bound(&mut self, term: u64, bound_ms: u64) {
        if let Some(serving) = &mut self.serving
            && serving.term == term
        {
            serving.bound_ms = serving.bound_ms.max(bound_ms);
            serving.has_requests = false;
        }
    }

    /// Makes all later timestamps exceed those of a millisecond.
    pub fn skip_past(&mut self, physical_ms: u64) {
        if let Some(serving) = &mut self.serving {
            serving.last = serving.last.max(Timestamp {
                physical_ms: physical_ms + 1,
                logical: 0,
            });
        }
    }

    /// Returns the term and the bound to propose, if the current bound is nearly reached and
    /// timestamps were requested since it was raised.
    pub fn wanted_bound(&self, now_ms: u64) -> Option<(u64, u64)> {
        let serving = self.serving.as_ref()?;
        let position = now_ms.max(serving.last.physical_ms);
        (serving.has_requests && position + REFILL_MS >= serving.bound_ms)
            .then_some((serving.term, position + WINDOW_MS))
    }

    /// Allocates `count` consecutive timestamps (1 to [`BATCH_MAX`]).
    pub fn allocate(&mut self, count: u32, now_ms: u64) -> Allocation {
        assert!(
            (1..=BATCH_MAX).contains(&count),
            "the caller checks the size of a batch, not {count}"
        );
        let Some(serving) = &mut self.serving else {
            return Allocation::NotServing;
        };
        serving.has_requests = true;
        let last = serving.last;
        let mut physical_ms = now_ms.max(last.physical_ms);
        // The first logical number of a millisecond is 1, so that every batch is above `last`.
        let below = if physical_ms == last.physical_ms {
            last.logical
        } else {
            0
        };
        let mut logical = below + count;
        if logical >= 1 << LOGICAL_BITS {
            physical_ms += 1;
            logical = count - 1;
        }
        if physical_ms >= serving.bound_ms {
            return Allocation::BoundReached;
        }
        let next = Timestamp {
            physical_ms,
            logical,
        };
        assert!(next > last, "{next:?} follows {last:?}");
        serving.last = next;
        Allocation::Allocated {
            last: next,
            term: serving.term,
        }
    }
}

#[cfg(test)]
mod tests;
