//! Chooses the keys at which a compaction ends one table and begins the next.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;

use crate::version::TableFile;

/// A table of the last level may end at a boundary from `1 / BOUNDARY_DIVISOR` of the full size.
/// Smaller tables are also not worth a cut in the level above.
pub(crate) const BOUNDARY_DIVISOR: u64 = 8;

/// Keys are sparse if they have less than `1 / SPARSE_DIVISOR` of the size of the table below them.
const SPARSE_DIVISOR: u64 = 64;

/// Maximum number of times that the boundary is looked up for one table.
const LOOKUPS_MAX: u64 = 64;

/// The ranges that a caller moves or drops as a whole, such as regions. They are only hints.
///
/// Keys with different first bytes always count as being in different ranges.
pub trait Boundaries: Debug + Send + Sync {
    /// Returns the exclusive end of the range that contains `key`, if it is known.
    fn end_of(&self, key: &[u8]) -> Option<Bytes>;
}

/// The keys at which tables should end before they are full.
#[derive(Clone, Copy)]
pub(crate) enum Alignment<'a> {
    None,
    /// The starts of the next level's tables, so that fewer of those overlap two tables, and the
    /// ends of those below sparse keys, so that a busy range moves down without rewriting them.
    Tables(&'a [Arc<TableFile>]),
    Ranges(&'a dyn Boundaries),
}

/// The search for the end of one table.
#[derive(Default)]
pub(super) struct Cut {
    /// The size at which `end` is looked up again, because ranges split during a compaction.
    lookup_bytes: u64,
    end: Option<Bytes>,
    /// The index of the first table of the next level that does not end before the latest key, and
    /// the output's size when that index was set.
    below: Option<(usize, u64)>,
}

impl Cut {
    /// Returns whether a table of `bytes` should end between the user keys `last` and `next`.
    pub(super) fn is_due(
        &mut self,
        alignment: Alignment<'_>,
        bytes: u64,
        bytes_max: u64,
        last: &[u8],
        next: &[u8],
    ) -> bool {
        if let Alignment::Tables(tables) = alignment
            && let Some((below, above)) = self.pass_table(tables, bytes, last, next)
            && below >= bytes_max / BOUNDARY_DIVISOR
            && above < below / SPARSE_DIVISOR
        {
            return true;
        }
        match alignment {
            Alignment::Ranges(_) if last.first() != next.first() => return true,
            _ if bytes < self.lookup_bytes => {}
            Alignment::Ranges(ranges) if bytes >= bytes_max / BOUNDARY_DIVISOR => {
                (self.lookup_bytes, self.end) =
                    (bytes + bytes_max / LOOKUPS_MAX, ranges.end_of(last))
            }
            Alignment::Tables(below) if bytes >= bytes_max / 2 => {
                let later = below.get(below.partition_point(|it| it.meta().range.start <= last));
                (self.lookup_bytes, self.end) =
                    (u64::MAX, later.map(|it| it.meta().range.start.clone()));
            }
            _ => {}
        }
        bytes >= bytes_max || self.end.as_ref().is_some_and(|end| *end <= next)
    }

    /// If one of `tables` contains `last` but not `next`, returns its size and that of the output
    /// above it.
    fn pass_table(
        &mut self,
        tables: &[Arc<TableFile>],
        bytes: u64,
        last: &[u8],
        next: &[u8],
    ) -> Option<(u64, u64)> {
        let find = |key| tables.partition_point(|it| it.meta().range.ends_before(key));
        let (index, start) = *self.below.get_or_insert_with(|| (find(last), 0));
        let table = tables.get(index)?;
        let range = &table.meta().range;
        if !range.ends_before(next) {
            return None;
        }
        self.below = Some((find(next), bytes));
        let sizes = (table.weight(), bytes.saturating_sub(start));
        range.contains(last).then_some(sizes)
    }
}
