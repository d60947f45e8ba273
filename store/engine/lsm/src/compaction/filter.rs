//! Compaction filters, which drop entries that were never explicitly deleted.

use std::fmt::Debug;
use std::ptr;

/// Identifies obsolete values, such as expired ones, for compactions to drop.
///
/// A compaction applies the filter to the newest version of a key when no older version remains in
/// lower levels, so dropping an entry never exposes an older one. There is no guarantee of when or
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

    /// Reports that a compaction has left an entry out. [`CompactionFilter::drops`] may accept an entry
    /// at several levels before that.
    fn on_dropped(&self, _key: &[u8]) {}
}

/// Two filters are equal if they are the same object.
impl PartialEq for dyn CompactionFilter {
    fn eq(&self, other: &dyn CompactionFilter) -> bool {
        ptr::addr_eq(self, other)
    }
}
