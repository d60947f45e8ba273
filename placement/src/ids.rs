//! Allocates ids from ranges reserved in the replicated state, without I/O.
//!
//! A range belongs permanently to the member that reserved it, so no leader change can cause an id
//! to be allocated twice (M9). The rest of a range is discarded when the leadership ends, because a
//! later leader allocates higher ids and ids must increase in allocation order. A store relies on
//! that order: after removing a peer, it treats every peer of that group with a lower id as removed
//! earlier (M7).

use std::ops::Range;

/// Number of ids reserved at once. A leader change wastes at most this many.
pub const ID_BATCH_SIZE: u32 = 1_000;

/// Returns the number of ids that a new cluster skips, so that its first id is a random number of five
/// digits. Some of TiKV's clients name no cluster, and only these ids keep a request of theirs from
/// being served by another cluster that has taken over an address.
pub fn initial_id_offset(random: u64) -> u32 {
    9_000 + (random % 90_000) as u32
}

/// The unused part of a reserved id range.
#[derive(Clone, Debug, Default)]
pub struct IdRange {
    rest: Range<u64>,
}

impl IdRange {
    /// Allocates `count` consecutive ids. Returns `None` if too few remain.
    pub fn take(&mut self, count: u32) -> Option<Range<u64>> {
        let end = self.rest.start.checked_add(u64::from(count))?;
        if end > self.rest.end {
            return None;
        }
        let taken = self.rest.start..end;
        self.rest.start = end;
        Some(taken)
    }

    /// Switches to a new range if it is longer than the remainder of the current one, which is then
    /// discarded.
    pub fn refill(&mut self, run: Range<u64>) {
        if run.end - run.start > self.rest.end - self.rest.start {
            self.rest = run;
        }
    }
}

#[cfg(test)]
mod tests;
