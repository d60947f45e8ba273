//! Flushes immutable memtables to a level 0 table.
//!
//! A full memtable without deletes goes straight to the last level if no table has keys in its range, and
//! if it has a quarter of a table's size. Sorted keys are therefore written once.
//!
//! An attached table is written as a separate file, in the deepest level above all older versions of
//! its keys. It may pass other keys in its range, so scattered writes do not slow a load. It is instead
//! merged with the other writes if it is small, if they concern its keys, or if no level has a gap for it.
//!
//! Keys that were read from the memtables stay in memory, because their blocks are loaded into the
//! cache before the table is installed. Otherwise every flush would cost the readers of hot keys
//! one disk read per block.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};

use crate::LsmError;
use crate::batch::{AppliedChange, OriginId};
use crate::build::{Alignment, BOUNDARY_DIVISOR, OtherTables, OutputOptions, build_tables};
use crate::compaction::Reservation;
use crate::iter::{Merge, Source};
use crate::job::{JobReport, RangeClaim};
use crate::key;
use crate::memtable::Memtable;
use crate::options::LsmOptions;
use crate::pace::{self, RateLimiter};
use crate::range::KeyRange;
use crate::reclaim;
use crate::table::{Lookup, PointReader, ReadPolicy, TableSettings};
use crate::table_image::AttachedTable;
use crate::tombstone::Fragments;
use crate::tree::Inner;
use crate::values;
use crate::version::{FileMeta, TableFile, VersionEdit, any_has_data_in};

/// A flush fills at most `1 / WARM_UP_DIVISOR` of the cache.
const WARM_UP_DIVISOR: u64 = 4;

/// Returns the combined applied index changes of `memtables`, which are ordered oldest first.
pub(crate) fn applied_changes(memtables: &[Arc<Memtable>]) -> BTreeMap<OriginId, AppliedChange> {
    let mut applied = BTreeMap::new();
    for memtable in memtables {
        applied.extend(memtable.applied());
    }
    applied
}

/// Flushes `memtables` into one table. They must be the tree's oldest memtables, ordered oldest
/// first. The same edit removes the tables that their range tombstones cover completely.
pub(crate) fn run(
    inner: &Arc<Inner>,
    memtables: &[Arc<Memtable>],
    pause: &mut dyn FnMut(Duration),
) -> Result<JobReport, LsmError> {
    let fragments: Vec<Arc<Fragments>> = memtables.iter().map(|m| m.fragments()).collect();
    let tombstones = Fragments::merge(fragments.iter().map(Arc::as_ref), u64::MAX);
    let covered = reclaim::claim_covered(inner, &tombstones);
    let mut sources: Vec<_> = memtables
        .iter()
        .map(|memtable| Source::Memtable(memtable.iter()))
        .collect();
    let tables: Vec<_> = memtables.iter().flat_map(|it| it.tables()).collect();
    let mut whole = Vec::new();
    for table in &tables {
        let range = table.range();
        let is_alone = tables
            .iter()
            .filter(|it| it.range().overlaps(range))
            .count()
            == 1
            && !memtables.iter().any(|it| table.may_meet_memtable(it));
        let is_kept = is_alone && !table.image.meta().is_small(&inner.options);
        match is_kept
            .then(|| claim_level(inner, range, &|it| table.may_meet_file(it)))
            .flatten()
        {
            Some((level, claim)) => whole.push((level, table, claim)),
            None => sources.push(table.source(ReadPolicy::ReadOnce)),
        }
    }
    let last_level = claim_last_level(inner, memtables);
    let boundaries = inner.boundaries.get().filter(|_| last_level.is_some());
    let output = OutputOptions {
        level: last_level.as_ref().map_or(0, |(level, _)| *level),
        largest_sequence_min: 0,
        settings: TableSettings::new(&inner.options, last_level.is_some()),
        bytes_max: match last_level {
            Some(_) => inner.options.table_bytes_max,
            None => u64::MAX,
        },
        moved_bytes_max: 0,
        alignment: boundaries.map_or(Alignment::None, |it| Alignment::Ranges(it.as_ref())),
        covering: &tombstones,
        kept: &covered.kept,
        filter: None,
        start: None,
        end: None,
    };
    let mut merge = Merge::new(sources);
    let pace = RateLimiter::default();
    let mut wrote = |bytes| {
        let rate = pace::flush_rate(&inner.state(), &inner.options);
        pause(pace.on_write(bytes, rate, inner.context.env.now()));
    };
    let mut added = build_tables(
        inner,
        &mut merge,
        &output,
        &mut OtherTables::NothingBelow(&|_| false),
        &mut wrote,
    )?;
    for (_, table) in &added {
        // Ignore errors: the flush does not need these blocks, and a lookup that needs one reports
        // the error.
        let bytes_max = inner.options.cache_bytes_max / WARM_UP_DIVISOR / added.len() as u64;
        let _stays_cold = warm_up(&inner.options, memtables, table, bytes_max);
    }
    if !whole.is_empty() {
        let written = whole.iter().try_for_each(|(level, table, _)| {
            write_attached_table(inner, *level, table, &mut added)
        });
        written
            .and_then(|()| inner.sync_dir())
            .inspect_err(|error| {
                let numbers = Vec::from_iter(files_of(&added).map(|it| it.number));
                inner.remove_tables(&numbers, error);
            })?;
    }
    let report = JobReport {
        bytes_read: 0,
        bytes_written: files_of(&added).map(|it| it.size).sum(),
    };
    let mut applied = applied_changes(memtables);
    if planted(Mutant::AppliedIndexAhead) {
        applied.extend(inner.state().active.applied());
    }
    let last = memtables.iter().map(|m| m.last_sequence()).max();
    let edit = VersionEdit {
        added: added
            .iter()
            .map(|(to, f)| (*to, f.meta().clone()))
            .collect(),
        removed: covered.removed.clone(),
        applied,
        last_sequence: last.unwrap_or(0),
        ..VersionEdit::default()
    };
    inner.commit_or_remove(edit, added, memtables, None)?;
    inner.counters.record_flush(&report);
    inner.survey.on_flush(&tombstones);
    Ok(report)
}

/// Returns the files that were written for these tables, including value files.
fn files_of(added: &[(usize, Arc<TableFile>)]) -> impl Iterator<Item = &FileMeta> {
    added.iter().flat_map(|(_, table)| table.own_files())
}

/// Loads into the cache the blocks of keys that lookups have found in the memtables.
fn warm_up(
    options: &LsmOptions,
    memtables: &[Arc<Memtable>],
    table: &TableFile,
    mut bytes_left: u64,
) -> Result<(), LsmError> {
    for memtable in memtables.iter().rev() {
        let mut getter = None;
        for user in memtable.keys_read() {
            let getter = match &mut getter {
                Some(getter) => getter,
                None => getter.insert(PointReader::new(table.table()?, ReadPolicy::Read)),
            };
            let seek = key::encode_seek(user, key::SEQUENCE_MAX);
            if table.values.is_empty() && getter.stays_in_block(&seek) {
                continue;
            }
            let value = match getter.get(user, &seek)? {
                Lookup::Found(found) => found.value.unwrap_or_default(),
                Lookup::Reference { encoded, .. } => {
                    values::read(table, user, &encoded, ReadPolicy::Read)?
                }
                Lookup::Missing | Lookup::NeedsRead => continue,
            };
            match bytes_left.checked_sub((options.block_bytes + value.len()) as u64) {
                Some(left) => bytes_left = left,
                None => return Ok(()),
            }
        }
    }
    Ok(())
}

/// Claims a gap in the last level for the table of these memtables, if they may go there.
fn claim_last_level(
    inner: &Arc<Inner>,
    memtables: &[Arc<Memtable>],
) -> Option<(usize, RangeClaim)> {
    // The last level would keep deletes forever, and would merge small tables later anyway.
    let large = 2 * inner.options.table_bytes_max / BOUNDARY_DIVISOR;
    let is_fit = |it: &Arc<Memtable>| {
        it.bytes() >= inner.options.memtable_bytes_max.max(large)
            && it.deletes() == 0
            && it.fragments().is_empty()
            && it.tables().is_empty()
    };
    // An ingest in progress may be older than these keys, and would put its tables above them.
    if !memtables.iter().all(is_fit) || !inner.jobs.lock().ingests.is_empty() {
        return None;
    }
    let ranges: Vec<KeyRange> = memtables.iter().filter_map(|it| it.key_range()).collect();
    let range = KeyRange::hull_of(&ranges)?;
    // An unreadable table may hold any key.
    let has_data = |file: &Arc<TableFile>| any_has_data_in([file], &range).unwrap_or(true);
    let claimed = claim_level(inner, &range, &has_data);
    claimed.filter(|(level, _)| level + 1 == inner.state().version.level_count())
}

/// Finds the deepest sorted level for a new table with this range, and claims the range there to
/// exclude compactions. The level is above all files for which `stays_below` returns true.
fn claim_level(
    inner: &Arc<Inner>,
    range: &KeyRange,
    stays_below: &dyn Fn(&Arc<TableFile>) -> bool,
) -> Option<(usize, RangeClaim)> {
    // Keys only move down, so the result stays valid without the lock.
    let is_above = |(_, files): &(usize, &[Arc<TableFile>])| !files.iter().any(stays_below);
    let depth = inner.state().version.levels().take_while(is_above).count();

    let mut jobs = inner.jobs.lock();
    let state = inner.state();
    let level = (1..depth).rev().find(|&level| {
        !state.version.overlaps(level, range)
            && !jobs
                .busy
                .values()
                .any(|it| it.conflicts_with(level..=level, range))
    })?;
    let busy = Reservation {
        levels: level..=level,
        range: range.clone(),
        files: BTreeSet::new(),
        output_bytes: 0,
    };
    Some((level, jobs.claim(inner, busy)))
}

/// Writes and syncs an attached table's file. The file is pushed to `added` as soon as it is
/// created.
fn write_attached_table(
    inner: &Inner,
    level: usize,
    table: &AttachedTable,
    added: &mut Vec<(usize, Arc<TableFile>)>,
) -> Result<(), LsmError> {
    let meta = FileMeta {
        number: inner.new_file_number(),
        ..table.image.meta().clone()
    };
    let named = TableFile::new(meta.ingested(table.sequence), &inner.context);
    let file = inner.context.env.create(&named.path())?;
    added.push((level, named));
    file.write_at(table.image.bytes(), 0)?;
    file.sync_data().map_err(LsmError::from_sync)
}
