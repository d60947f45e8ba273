//! Presents a key range as whole table files, and the changes that complete them.

use std::sync::Arc;

use bytes::Bytes;

use super::Snapshot;
use crate::range::KeyRange;
use crate::table::ReadPolicy;
use crate::tombstone::Fragments;
use crate::version::{TableFile, positions_in};
use crate::{Iter, LsmError};

/// The contents of a key range, for [`Lsm::ingest_over`](crate::Lsm::ingest_over) in another tree.
#[derive(Debug)]
pub struct Export {
    tables: Vec<ExportedTable>,
    changes: Iter,
}

/// A table that can be copied byte for byte. It keeps its file on disk.
#[derive(Clone, Debug)]
pub struct ExportedTable(Arc<TableFile>);

/// A key with its value, or with `None` if it must be removed from the copied tables.
pub type ExportedChange<'a> = (&'a [u8], Option<Bytes>);

impl Snapshot {
    /// Exports `lower..upper`. The tables are those of the last level that lie inside the range, have
    /// at least `table_bytes_min`, and are mostly live. This call verifies their checksums.
    ///
    /// # Errors
    ///
    /// Same as [`Snapshot::iter`].
    pub fn export(
        &self,
        lower: &Bytes,
        upper: &Bytes,
        table_bytes_min: u64,
    ) -> Result<Export, LsmError> {
        let (version, range) = (
            &self.state.version,
            KeyRange::half_open(lower.clone(), upper.clone()),
        );
        let last = version.level(version.level_count() - 1);
        let is_copied = |file: &&Arc<TableFile>| {
            let meta = file.meta();
            range.covers(&meta.range)
                && meta.size >= table_bytes_min
                && file.live_bytes() >= meta.size / 2
                && !self.has_range_delete_over(file)
                && file
                    .open()
                    .is_ok_and(|it| it.properties().is_copyable() && it.check().is_ok())
        };
        let inside = last[positions_in(last, lower, upper)].iter();
        let tables = Vec::from_iter(inside.filter(is_copied).cloned().map(ExportedTable));
        let is_read = |file: &TableFile| Ok(!tables.iter().any(|it| std::ptr::eq(&*it.0, file)));
        let changes = self
            .iter_where(lower, upper, ReadPolicy::ReadOnce, None, Some(&is_read))?
            .with_deletes();
        Ok(Export { tables, changes })
    }

    /// Returns whether a range tombstone may hide some of a table's entries.
    fn has_range_delete_over(&self, file: &TableFile) -> bool {
        let meta = file.meta();
        let end = [&meta.range.end[..], &[0]].concat();
        let hides = |all: &Fragments| {
            let sequences = all
                .clip(Some(&meta.range.start), Some(&end))
                .sequence_bounds();
            sequences.is_some_and(|(_, newest)| newest > meta.smallest_sequence)
        };
        let mut others = self.state.version.runs(&meta.range).flatten();
        self.state.memtables().any(|it| hides(&it.fragments()))
            || others.any(|it| {
                it.meta().range_tombstones > 0
                    && it.table().map_or(true, |it| hides(it.tombstones()))
            })
    }
}

impl Export {
    /// Returns the tables to copy, in key order.
    pub fn tables(&self) -> &[ExportedTable] {
        &self.tables
    }

    /// Returns the next change in key order, or `None` at the end.
    pub fn next_change(&mut self) -> Result<Option<ExportedChange<'_>>, LsmError> {
        while self.changes.next()? {
            let value = (!self.changes.is_at_delete()).then(|| self.changes.value());
            if value.is_some()
                || self
                    .tables
                    .iter()
                    .any(|it| it.0.meta().range.contains(self.changes.key()))
            {
                return Ok(Some((self.changes.key(), value)));
            }
        }
        Ok(None)
    }
}

impl ExportedTable {
    /// Reads up to `bytes_max` of the file at `offset`. Returns no bytes at its end.
    pub fn read(&self, offset: u64, bytes_max: usize) -> Result<Vec<u8>, LsmError> {
        let len = self
            .0
            .meta()
            .size
            .saturating_sub(offset)
            .min(bytes_max as u64);
        self.0.table()?.read_bytes(offset, len as usize)
    }
}
