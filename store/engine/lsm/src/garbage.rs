//! Measures the garbage in tables, and decides when a table is worth rewriting.
//!
//! Each table has a [sample](samples) of its entries, weighted by size. A [survey] keeps checking which
//! of them have been deleted or replaced, have expired, or are deletes that hide nothing. A table with
//! enough garbage is *rewritten* in its level. The rewrite looks up each key in the
//! [other tables](overlaps), so it needs disk space only for the live part of that one table.
//!
//! Samples are drawn from the files and kept in memory. They only choose work, and never decide what
//! is dropped.

mod keys;
mod ledger;
mod overlaps;
mod samples;
mod survey;

use bytes::Bytes;

use crate::range::KeyRange;
use crate::space::Activity;
use crate::table::ReadPolicy;
use crate::tree::Inner;
use crate::version::{TableFile, Version};
use crate::{Contents, Lsm, LsmOptions, extent, space};

pub(crate) use overlaps::Overlaps;
pub(crate) use samples::{OLD_AFTER, SampleCell, State};
pub(crate) use survey::Survey;

/// The share of garbage at which a new table is rewritten. Ordinary compactions may still reach it.
pub(crate) const SHARE_OF_NEW: f64 = 1.0 / 2.0;
/// The share of all new value files at which they are collected. No other compaction reaches their garbage.
const SHARE_OF_NEW_VALUES: f64 = 1.0 / 4.0;

/// The share at which any other table is rewritten.
pub(crate) const SHARE_OF_OLD: f64 = 1.0 / 5.0;
/// The share at which a table is rewritten on a full disk.
const SHARE_MIN: f64 = 1.0 / 16.0;
/// The share at which a table is rewritten once a step may not fit: a single sample. Deletes of small
/// values could otherwise use up the disk before any table has enough garbage.
const SHARE_OF_ONE_SAMPLE: f64 = 1.0 / samples::SAMPLES_MAX as f64;
/// A memtable below `1 / MEMTABLE_DIVISOR` of the full size is not flushed for its own garbage.
const MEMTABLE_DIVISOR: u64 = 64;

/// The rule that selects tables for a rewrite. It tolerates no more garbage than there is free space.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Tolerance<'a> {
    options: &'a LsmOptions,
    share_max: f64,
}

/// The entries of a table or a memtable that are [due](crate::DeadlineState::Due).
#[derive(Clone, Debug)]
pub struct DueGarbage {
    /// The sampled entries.
    pub spans: Vec<DueSpan>,
    /// Whether they are enough for a rewrite, once the filter drops them.
    pub is_worth_removing: bool,
}

/// A sampled entry that is due, and the keys that it represents.
#[derive(Clone, Debug)]
pub struct DueSpan {
    /// The entry's key.
    pub key: Bytes,
    /// The entry's deadline.
    pub deadline: u64,
    /// The keys of the samples before and after it.
    pub bounds: [Bytes; 2],
}

impl<'a> Tolerance<'a> {
    /// Creates the rule for a disk on which compactions may write `room` bytes.
    pub(crate) fn new(version: &Version, options: &'a LsmOptions, room: u64) -> Tolerance<'a> {
        let stored = version.bytes();
        let spare = room.saturating_sub(space::low_bytes(options));
        let share_max = if room < space::step_bytes(version, options) {
            SHARE_OF_ONE_SAMPLE
        } else {
            (spare as f64 / stored.max(1) as f64).max(SHARE_MIN)
        };
        Tolerance { options, share_max }
    }

    /// Returns the lowest share of garbage at which any table is rewritten.
    pub(crate) fn share_min(self) -> f64 {
        SHARE_OF_OLD.min(self.share_max)
    }

    /// Returns the share at which value files are collected while new values arrive.
    pub(crate) fn share_of_new_values(self) -> f64 {
        SHARE_OF_NEW_VALUES.min(self.share_max)
    }

    /// Returns whether rewrites come before other compactions.
    pub(crate) fn is_urgent(self) -> bool {
        self.share_max <= SHARE_MIN
    }

    /// Returns whether the table's entries in these states justify a rewrite.
    pub(crate) fn is_exceeded(self, file: &TableFile, states: &[State]) -> bool {
        let usual = if file.samples.is_old() {
            SHARE_OF_OLD
        } else {
            SHARE_OF_NEW
        };
        file.share_in(states, self.options) >= usual.min(self.share_max)
    }
}

/// Returns whether the garbage of earlier flushes is still being measured or removed, on a disk that
/// tolerates none.
pub(crate) fn is_pending(inner: &Inner) -> bool {
    let candidates = inner.survey.ledger.with_garbage(SHARE_OF_ONE_SAMPLE);
    let remains = !candidates.is_empty() || inner.values.is_collecting();
    !inner.survey.has_seen_all_flushes()
        || remains && inner.space.activity() == Activity::Compacting
}

impl Lsm {
    /// Returns the approximate bytes of tables that hold no live data. Performs no I/O.
    pub fn garbage_bytes(&self) -> u64 {
        self.inner.survey.ledger.dead_bytes() + self.inner.values.count_and_garbage().1
    }

    /// Like [`Lsm::approximate_size`], but without the known garbage. `end` must not be empty.
    pub fn live_in_tables(&self, start: &Bytes, end: &Bytes) -> u64 {
        let (state, range) = (
            self.inner.state(),
            KeyRange::half_open(start.clone(), end.clone()),
        );
        let live = |file: &TableFile| {
            extent::size_inside(file, start, end) as f64 * file.samples.live_share(&range)
        };
        let files = state.version.runs(&range).flatten();
        files.map(|file| live(file) as u64).sum()
    }

    /// Returns what [`Lsm::live_in_tables`] misses: the bytes in the tables where the range lies within
    /// one data block. Reads those blocks, and leaves out any that it cannot read.
    pub fn live_within_blocks(&self, start: &Bytes, end: &Bytes) -> u64 {
        let (state, range) = (
            self.inner.state(),
            KeyRange::half_open(start.clone(), end.clone()),
        );
        let files = state.version.runs(&range).flatten();
        let is_missed = |file: &TableFile| {
            file.samples.live_share(&range) > 0.0 && extent::size_inside(file, start, end) == 0
        };
        let missed = files.filter(|file| is_missed(file));
        missed
            .filter_map(|file| extent::read_size_inside(file, start, end).ok())
            .sum()
    }

    /// Returns the approximate size of all versions in `start..end` before compression, including
    /// memtables. Performs no I/O, and counts a table that is not open in full.
    pub fn raw_bytes(&self, start: &[u8], end: &[u8]) -> u64 {
        let raw = |file: &TableFile| {
            let bytes = extent::size_inside_with(file, start, end, ReadPolicy::CacheOnly);
            (bytes as f64 * file.meta().raw_bytes as f64 / file.weight() as f64) as u64
        };
        let in_tables: u64 = self
            .inner
            .state()
            .version
            .files_in(start, end)
            .map(|(_, it)| raw(it))
            .sum();
        in_tables + self.live_in_memory(start, end).bytes
    }

    /// Returns the approximate live contents of `start..end` in memtables, before compression. An empty
    /// `end` means no upper bound. Performs no I/O.
    pub fn live_in_memory(&self, start: &[u8], end: &[u8]) -> Contents {
        let (state, filter) = (
            self.inner.state(),
            self.options().compaction_filter.as_deref(),
        );
        state
            .memtables()
            .map(|it| it.live_between(start, end, filter))
            .sum()
    }

    /// Returns the first and last keys of the ranges in which compactions or new garbage have changed
    /// [`Lsm::live_in_tables`] since the last call. Flushes report only their range
    /// deletes, and ingests nothing.
    pub fn take_resized(&self) -> Vec<[Bytes; 2]> {
        self.inner.survey.take_resized()
    }

    /// Returns the entries that wait for the compaction filter. Performs no I/O on tables.
    pub fn due_garbage(&self) -> Vec<DueGarbage> {
        let (state, options) = (self.inner.state(), self.options());
        let tolerance = Tolerance::new(&state.version, options, self.spare_bytes());
        let files = self.inner.survey.ledger.with_due_entries();
        let mut due = Vec::from_iter(files.iter().map(|file| DueGarbage {
            spans: file.samples.due_spans(&file.meta().range),
            is_worth_removing:
                tolerance.is_exceeded(file, &[State::Due, State::Deleted, State::Garbage]),
        }));
        if let Some(filter) = &options.compaction_filter
            && state.active.bytes() >= options.memtable_bytes_max / MEMTABLE_DIVISOR
        {
            due.push(state.active.due_garbage(filter.as_ref()));
        }
        due
    }
}
