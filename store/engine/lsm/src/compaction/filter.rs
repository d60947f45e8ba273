//! Compaction filters, which drop entries that were never explicitly deleted.

use std::fmt::Debug;
use std::ptr;

/// Identifies obsolete values, such as expired ones, for compactions to drop.
///
/// Dropping an entry never exposes an older version of its key. There is no guarantee of when or
/// whether the filter runs. Readers must therefore hide the entries that it would drop, and an
/// entry that it has once dropped must never become valid again. Snapshots retain their tables, so
/// an existing snapshot is not affected.
///
/// The result may depend on the entry and on explicit inputs to the filter, such as the time up to
/// which expired entries may be dropped. It must not depend on a clock or on randomness, so that
/// all replicas and simulation runs drop the same entries.
pub trait CompactionFilter: Debug + Send + Sync {
    /// Returns whether the entry should be dropped.
    fn drops(&self, key: &[u8], value: &[u8]) -> bool;

    /// Returns how many leading bytes of this key's values the filter needs, or `None` for all. It
    /// may then be passed only those. Values that it needs whole are not stored beside the tree.
    fn header_bytes(&self, _key: &[u8]) -> Option<usize> {
        None
    }

    /// Reports that a compaction has left an entry out. [`CompactionFilter::drops`] may accept an entry
    /// at several levels before that.
    fn on_dropped(&self, _key: &[u8]) {}

    /// Returns the time from which an entry is obsolete, in the filter's own unit, or `None` if it has
    /// no such time. The tree rewrites a table once enough of its deadlines have passed.
    fn deadline(&self, _key: &[u8], _value: &[u8]) -> Option<u64> {
        None
    }

    /// Returns the present state of an entry with this deadline.
    fn deadline_state(&self, _key: &[u8], _deadline: u64) -> DeadlineState {
        DeadlineState::Future
    }
}

/// The state of an entry that has a [deadline](CompactionFilter::deadline).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeadlineState {
    /// The entry is live.
    Future,
    /// The entry is obsolete, but the filter does not drop it yet. This state may depend on a clock.
    Due,
    /// [`CompactionFilter::drops`] accepts the entry.
    Droppable,
}

/// Two filters are equal if they are the same object.
impl PartialEq for dyn CompactionFilter {
    fn eq(&self, other: &dyn CompactionFilter) -> bool {
        ptr::addr_eq(self, other)
    }
}
