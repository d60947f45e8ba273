//! Compacts key ranges in which reads skip many dead entries.
//!
//! The head of a queue is such a range: every read skips the deletes of all earlier jobs, which are
//! too small to trigger a flush or a compaction. Iterators report the entries that they skip. A
//! range is *swept* once reads have skipped as many entries as its compactions would read, so a
//! sweep never costs much more than the reads that it saves. A sweep flushes the memtable and moves
//! all older data in the range to the last level.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tinykv_sync::Mutex;

use crate::changes::Changes;
use crate::range::KeyRange;
use crate::tree::Inner;
use crate::version::{Level, TableFile, Version};

/// Number of dead entries that an iterator skips between reports.
const REPORT_INTERVAL_ENTRIES: u64 = 256;

/// Minimum number of skipped entries that justifies a flush. Workers are woken each time a range
/// gains this many.
const SKIPPED_MIN: u64 = 256 * REPORT_INTERVAL_ENTRIES;

/// Minimum interval between sweeps, because each one seals a memtable early.
const INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of tracked ranges. At the limit, the range with the lowest count is evicted.
const RANGES_MAX: usize = 16;

/// The ranges of one tree in which reads skip entries, and its latest sweep.
#[derive(Debug)]
pub(crate) struct Sweeps {
    /// A leaf lock: no other lock is acquired while it is held.
    state: Mutex<State>,
    changes: Changes,
}

#[derive(Debug, Default)]
struct State {
    /// The tracked ranges, highest count first.
    skipped: Vec<SkippedRange>,
    latest: Option<Sweep>,
}

/// The dead entries that reads have skipped in a range.
#[derive(Clone, Debug)]
struct SkippedRange {
    range: KeyRange,
    entries: u64,
    /// Whether only the compaction filter can remove some of them.
    has_garbage: bool,
}

/// The compactions that one range needs.
#[derive(Clone, Debug)]
pub(crate) struct Sweep {
    range: KeyRange,
    started_at: Duration,
    /// Entries up to this sequence number are moved to the last level.
    sequence: u64,
    /// Last-level tables with lower file numbers pass through the compaction filter again.
    filter_before: u64,
}

/// Counts of the live and dead entries that one iterator has passed.
#[derive(Debug, Default)]
pub(crate) struct SkipCounter {
    /// The number of entries that the caller used.
    pub(crate) live: u64,
    dead: u64,
    pub(crate) has_garbage: bool,
    /// The key at which the iterator first reported.
    first: Option<Bytes>,
}

impl SkipCounter {
    /// Counts a dead entry of `key`.
    pub(crate) fn on_dead_entry(&mut self, key: &[u8], sweeps: &Sweeps) {
        self.dead += 1;
        if self.dead.is_multiple_of(REPORT_INTERVAL_ENTRIES) && self.dead > self.live {
            self.report(key, sweeps);
        }
    }

    #[cold]
    fn report(&mut self, key: &[u8], sweeps: &Sweeps) {
        let key = Bytes::copy_from_slice(key);
        let first = self.first.get_or_insert_with(|| key.clone());
        sweeps.add(SkippedRange {
            range: KeyRange {
                start: key.clone().min(first.clone()),
                end: key.max(first.clone()),
                end_excluded: false,
            },
            entries: REPORT_INTERVAL_ENTRIES,
            has_garbage: self.has_garbage,
        });
    }
}

impl Sweeps {
    /// Creates the sweep state for a tree whose workers wait on `changes`.
    pub(crate) fn new(changes: Changes) -> Sweeps {
        Sweeps {
            state: Mutex::default(),
            changes,
        }
    }

    /// Returns the latest sweep. A finished sweep matches no table.
    pub(crate) fn latest(&self) -> Option<Sweep> {
        self.state.lock().latest.clone()
    }

    fn add(&self, mut new: SkippedRange) {
        let mut state = self.state.lock();
        let mut largest = 0;
        let range = new.range.clone();
        for old in state.skipped.extract_if(.., |it| it.range.overlaps(&range)) {
            largest = largest.max(old.entries);
            new.range = new.range.hull(&old.range);
            new.entries += old.entries;
            new.has_garbage |= old.has_garbage;
        }
        let is_worth_a_look = new.entries / SKIPPED_MIN > largest / SKIPPED_MIN;
        state.skipped.truncate(RANGES_MAX - 1);
        let at = state.skipped.partition_point(|it| it.entries > new.entries);
        state.skipped.insert(at, new);
        drop(state);
        if is_worth_a_look {
            self.changes.note();
        }
    }
}

impl Sweep {
    /// Returns whether any table must still be moved or rewritten.
    pub(crate) fn is_pending(&self, version: &Version) -> bool {
        let last = version.level_count() - 1;
        let sorted = (1..last).flat_map(|level| version.overlapping(level, &self.range));
        version
            .level(0)
            .iter()
            .chain(sorted)
            .any(|it| self.must_move(it))
            || version
                .overlapping(last, &self.range)
                .iter()
                .any(|it| self.must_rewrite(it))
    }

    /// Returns whether a table above the last level must be moved down.
    pub(crate) fn must_move(&self, file: &TableFile) -> bool {
        file.meta().smallest_sequence <= self.sequence && file.meta().range.overlaps(&self.range)
    }

    /// Returns whether a table of the last level must be rewritten.
    pub(crate) fn must_rewrite(&self, file: &TableFile) -> bool {
        file.meta().number < self.filter_before && file.meta().range.overlaps(&self.range)
    }
}

/// Starts a sweep of the due range with the most skipped entries, if there is one.
pub(crate) fn begin_if_due(inner: &Inner) {
    let tree = inner.state();
    let mut state = tree.sweeps.state.lock();
    let is_due = |it: &SkippedRange| it.entries >= SKIPPED_MIN.max(cost(&tree.version, &it.range));
    let Some(at) = state.skipped.iter().position(is_due) else {
        return;
    };
    let begun = inner.context.env.now();
    if (state.latest.as_ref()).is_some_and(|latest| begun < latest.started_at + INTERVAL) {
        return;
    }
    let skipped = state.skipped.remove(at);
    state.latest = Some(Sweep {
        range: skipped.range,
        started_at: begun,
        sequence: inner.visible.load(Ordering::Acquire),
        filter_before: if skipped.has_garbage {
            inner.next_file.load(Ordering::Relaxed)
        } else {
            0
        },
    });
    drop(state);
    inner.rotate();
    tree.sweeps.changes.note();
}

/// Estimates the number of entries that a sweep reads: all of level 0 and of the level that it is
/// merged into, plus the lower tables that overlap the range.
fn cost(version: &Version, range: &KeyRange) -> u64 {
    let base = (1..version.level_count()).find(|level| !version.level(*level).is_empty());
    let entries = |(level, all): (usize, &Level)| {
        if level == 0 || Some(level) == base {
            all.entries
        } else {
            version
                .overlapping(level, range)
                .iter()
                .map(|it| it.meta().entries)
                .sum()
        }
    };
    version.summaries().iter().enumerate().map(entries).sum()
}
