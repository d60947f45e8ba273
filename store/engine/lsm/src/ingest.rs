//! Ingests finished tables and drops key ranges, in one version edit.
//!
//! The dropped ranges, the tables copied from another tree, and the other tables get three ascending
//! sequence numbers. The
//! edit removes tables that are entirely inside a dropped range. Tables that partly overlap one are
//! masked by a table of range tombstones. Visibility depends only on sequence numbers, so an
//! ingested table may be placed in any level with no older overlapping data above it, even below
//! those tombstones.

mod placement;

use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;

use crate::LsmError;
use crate::batch::{AppliedChange, OriginId};
use crate::range::KeyRange;
use crate::table::{Properties, Table, TableSettings, TableSource, TableWriter};
use crate::tombstone::Fragments;
use crate::tree::Inner;
use crate::version::{FileMeta, TableFile, VersionEdit, table_path};
use placement::IngestPlan;

/// Key ranges to drop and tables to ingest, atomically.
#[derive(Clone, Debug, Default)]
pub struct Ingest {
    /// Ranges `start..end` in which all older data is removed. An end is never empty.
    pub drop: Vec<(Bytes, Bytes)>,
    /// Disjoint tables written by [`SstWriter`](crate::SstWriter), on the same file system as the
    /// tree. They are hard-linked into the tree, and the caller may remove the originals
    /// afterwards.
    pub files: Vec<PathBuf>,
    /// The applied index to set in the same step.
    pub applied: Option<(OriginId, u64)>,
}

/// A guard that stops merges within level 0 from overtaking an ingest's tables before they are
/// installed.
struct IngestGuard<'a> {
    inner: &'a Inner,
    from: u64,
}

impl IngestGuard<'_> {
    /// Registers an ingest. Must be called before its sequence numbers are reserved.
    fn new(inner: &Inner) -> IngestGuard<'_> {
        let mut jobs = inner.jobs.lock();
        let state = inner.state();
        let newest = state.version.level(0).first();
        let from = newest.map_or(0, |file| file.meta().largest_sequence) + 1;
        jobs.ingests.push(from);
        IngestGuard { inner, from }
    }
}

impl Drop for IngestGuard<'_> {
    fn drop(&mut self) {
        let ingests = &mut self.inner.jobs.lock().ingests;
        if let Some(at) = ingests.iter().position(|from| *from == self.from) {
            ingests.swap_remove(at);
        }
    }
}

/// Runs an ingest. The caller must not write to its ranges concurrently.
pub(crate) fn run(inner: &Arc<Inner>, copies: &[PathBuf], ingest: &Ingest) -> Result<(), LsmError> {
    inner.check_not_failed()?;
    inner.repair_manifest()?;
    let drops = drop_ranges(ingest)?;
    let mut tables = open_tables(inner, copies, Properties::is_copyable)?;
    tables.extend(open_tables(inner, &ingest.files, |it| {
        it.external && it.entries > 0
    })?);
    let ranges: Vec<KeyRange> = drops
        .iter()
        .cloned()
        .chain(tables.iter().map(|table| range_of(table)))
        .collect();
    let origin = ingest.applied.map(|(origin, _)| origin);
    flush_overlapping(inner, &ranges, origin)?;
    let placement = placement::plan(inner, &drops, &ranges[drops.len()..]);
    let _pending = IngestGuard::new(inner);
    let reserved = inner.reserve_for_ingest(ingest.applied)?;
    let sequences = &reserved.range;
    let mut created = Vec::new();
    let built = build(
        inner,
        &tables,
        copies.len(),
        &placement,
        sequences,
        &mut created,
    );
    let added = match built {
        Ok(added) => added,
        Err(error) => {
            inner.remove_tables(&created, &error);
            return Err(error);
        }
    };
    let edit = VersionEdit {
        added: added
            .iter()
            .map(|(to, f)| (*to, f.meta().clone()))
            .collect(),
        removed: placement.removed.iter().copied().collect(),
        applied: ingest
            .applied
            .iter()
            .map(|(origin, index)| (*origin, AppliedChange::Advance(*index)))
            .collect(),
        last_sequence: *sequences.end(),
        ..VersionEdit::default()
    };
    // A dropped range needs no tombstone where it removes whole tables, or finds none.
    if !drops.is_empty() {
        inner.state().on_dropped(*sequences.start());
    }
    inner.commit_or_remove(edit, added, &[], Some(*sequences.end()))?;
    if let Some((origin, index)) = ingest.applied {
        inner.set_applied(origin, index);
    }
    Ok(())
}

fn drop_ranges(ingest: &Ingest) -> Result<Vec<KeyRange>, LsmError> {
    let ranges = ingest.drop.iter().map(|(start, end)| {
        if start >= end {
            return Err(LsmError::invalid("a range to drop ends before it begins"));
        }
        Ok(KeyRange::half_open(start.clone(), end.clone()))
    });
    ranges.collect()
}

/// Opens, verifies and sorts the tables.
fn open_tables(
    inner: &Arc<Inner>,
    paths: &[PathBuf],
    is_valid: fn(&Properties) -> bool,
) -> Result<Vec<Arc<Table>>, LsmError> {
    let mut tables = Vec::new();
    for path in paths {
        let source = TableSource {
            path: path.clone(),
            number: inner.new_file_number(),
            tag: None,
            size: None,
            sequence: None,
        };
        let table = Table::open(&inner.context.env, source, &inner.context.cache)?;
        let table = Arc::new(table);
        if !is_valid(table.properties()) {
            let reason = format!("{}: not a table made for ingest", path.display());
            return Err(LsmError::invalid(reason));
        }
        table.verify()?;
        tables.push(table);
    }
    tables.sort_by(|a, b| a.properties().smallest.cmp(&b.properties().smallest));
    for [one, next] in tables.array_windows() {
        if range_of(one).overlaps(&range_of(next)) {
            let reason = format!(
                "{} and {} overlap",
                one.path().display(),
                next.path().display()
            );
            return Err(LsmError::invalid(reason));
        }
    }
    Ok(tables)
}

fn range_of(table: &Table) -> KeyRange {
    FileMeta::from_parts(0, 0, 0, table.properties()).range
}

/// Flushes the memtables if any of them overlaps the ranges or changes the origin's applied index.
fn flush_overlapping(
    inner: &Arc<Inner>,
    ranges: &[KeyRange],
    origin: Option<OriginId>,
) -> Result<(), LsmError> {
    let state = inner.state();
    let overlapped = state.memtables().any(|memtable| {
        origin.is_some_and(|origin| memtable.has_applied_change(origin))
            || ranges.iter().any(|r| memtable.overlaps(&r.start, &r.end))
            || memtable
                .tables()
                .iter()
                .any(|it| ranges.iter().any(|r| r.overlaps(it.range())))
    });
    // Also flush if ingested tables are piling up: they cannot be merged with each other while an
    // older memtable exists.
    let (tables, from) = (state.version.level(0), state.oldest_unflushed_sequence());
    let is_piling_up = tables.len() >= inner.options.l0_compaction_files
        && tables
            .iter()
            .any(|file| file.meta().largest_sequence >= from);
    drop(state);
    if overlapped || is_piling_up {
        inner.flush()
    } else {
        Ok(())
    }
}

/// Links the tables into the tree and writes the range tombstones. The first `copies` are older.
fn build(
    inner: &Arc<Inner>,
    tables: &[Arc<Table>],
    copies: usize,
    placement: &IngestPlan,
    sequences: &RangeInclusive<u64>,
    created: &mut Vec<u64>,
) -> Result<Vec<(usize, Arc<TableFile>)>, LsmError> {
    let context = &inner.context;
    let mut added = Vec::new();
    if !placement.masked.is_empty() {
        let tombstones = placement
            .masked
            .iter()
            .fold(Fragments::default(), |all, range| {
                all.with_delete(&range.start, &range.end, *sequences.start())
            });
        let number = inner.new_file_number();
        let path = table_path(&context.dir, number);
        let settings = TableSettings::new(&inner.options, false);
        let writer = TableWriter::create(&context.env, &path, settings, false)?;
        created.push(number);
        let meta = FileMeta::new(number, &writer.finish(&tombstones)?);
        added.push((0, TableFile::new(meta, context)));
    }
    for (at, (table, &level)) in tables.iter().zip(&placement.levels).enumerate() {
        let number = inner.new_file_number();
        let path = table_path(&context.dir, number);
        context.env.hard_link(table.path(), &path)?;
        created.push(number);
        let meta = FileMeta::from_parts(number, table.size(), table.tag(), table.properties())
            .ingested(*sequences.end() - u64::from(at < copies));
        added.push((level, TableFile::new(meta, context)));
    }
    if !added.is_empty() {
        inner.sync_dir()?;
    }
    Ok(added)
}
