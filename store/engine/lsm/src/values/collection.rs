//! Counts the live bytes of value files, and chooses the files whose garbage is collected.
//!
//! A *round* marks the emptiest files. Every compaction moves the values that it meets out of
//! marked files, and the tables that still refer to one are rewritten. A round takes many files,
//! because it may rewrite all references. It begins when all files together have too much garbage, or
//! when single files have. A single file counts together with the tables that refer to it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tinykv_sync::Mutex;

use crate::LsmOptions;
use crate::garbage::{OLD_AFTER, SHARE_OF_NEW, SHARE_OF_OLD, Tolerance};
use crate::space::Room;
use crate::version::TableFile;

/// A round collects `1 / ROUND_DIVISOR` of the garbage.
const ROUND_DIVISOR: u64 = 4;

/// The state of the collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Round {
    NotDue,
    WaitsForSpace,
    Running,
}

/// The value files of the current version.
#[derive(Debug)]
pub(crate) struct ValueFiles {
    /// The length from which new values are stored in value files.
    pub(crate) bytes_min: AtomicUsize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    files: BTreeMap<u64, Usage>,
    /// The files of the current round.
    marked: BTreeSet<u64>,
    /// The files that are worth collecting by themselves, at the latest when no new values arrive.
    sparse: BTreeSet<u64>,
    /// The files that a damaged table keeps from being emptied. No round takes them until their uses change.
    stalled: BTreeSet<u64>,
    total_bytes: u64,
    live_bytes: u64,
    /// The time of the last edit that added to the live bytes.
    grown_at: Duration,
}

#[derive(Debug)]
struct Usage {
    file: Arc<TableFile>,
    total_bytes: u64,
    live_bytes: u64,
    /// The size of the tables that refer to the file, without their values.
    referrer_bytes: u64,
}

impl ValueFiles {
    pub(crate) fn new() -> ValueFiles {
        ValueFiles {
            bytes_min: AtomicUsize::new(usize::MAX),
            state: Mutex::default(),
        }
    }

    /// Counts the uses of a durable edit's new and removed tables. Unused files become obsolete.
    pub(crate) fn on_edit<'a>(
        &self,
        new: impl Iterator<Item = &'a Arc<TableFile>>,
        removed: &[Arc<TableFile>],
        now: Duration,
    ) {
        let state = &mut *self.state.lock();
        let live_before = state.live_bytes;
        new.for_each(|table| state.add_uses(table));
        removed.iter().for_each(|table| state.remove_uses(table));
        if removed.is_empty() && state.live_bytes > live_before {
            state.grown_at = now;
        }
    }

    /// Returns the number of files, and the bytes in them to which no table refers.
    pub(crate) fn count_and_garbage(&self) -> (usize, u64) {
        let state = self.state.lock();
        (state.files.len(), state.garbage_bytes())
    }

    /// Returns whether a round is in progress.
    pub(crate) fn is_collecting(&self) -> bool {
        !self.state.lock().marked.is_empty()
    }

    /// Returns whether a file will be collected once no new values have arrived for a while.
    pub(crate) fn has_sparse_file(&self) -> bool {
        let state = self.state.lock();
        !state.sparse.is_subset(&state.stalled)
    }

    /// Ends a round whose remaining tables cannot be rewritten, so that other files get their turn.
    pub(crate) fn on_stalled(&self) {
        let state = &mut *self.state.lock();
        state.stalled.extend(&state.marked);
        state.set_marked(BTreeSet::new());
    }

    /// Returns the file with the lowest number from `from` on.
    pub(crate) fn first_from(&self, from: u64) -> Option<Arc<TableFile>> {
        Some(Arc::clone(
            &self.state.lock().files.range(from..).next()?.1.file,
        ))
    }

    /// Begins a round if one is due, and abandons one whose files no longer fit into `room`.
    pub(crate) fn plan_round(
        &self,
        options: &LsmOptions,
        tolerance: Tolerance<'_>,
        room: Room,
        now: Duration,
    ) -> Round {
        let state = &mut *self.state.lock();

        // A running compaction may have written values that still count as live in their old files.
        let marked = state.marked.iter().map(|it| state.files[it].live_bytes);
        if room.promised == 0 && marked.sum::<u64>() > room.all() {
            state.set_marked(BTreeSet::new());
        }
        if !state.marked.is_empty() {
            return Round::Running;
        }

        let mut due = if now >= state.grown_at + OLD_AFTER {
            state.due_files(tolerance.share_min(), SHARE_OF_OLD)
        } else {
            state.due_files(tolerance.share_of_new_values(), SHARE_OF_NEW)
        };
        due.retain(|it| !state.stalled.contains(&it.file.meta().number));
        if due.is_empty() {
            return Round::NotDue;
        }
        let chosen = state.choose_round(due, room.usual(options));
        state.set_marked(chosen);
        if state.marked.is_empty() {
            Round::WaitsForSpace
        } else {
            Round::Running
        }
    }
}

impl State {
    fn garbage_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.live_bytes)
    }

    fn add_uses(&mut self, table: &TableFile) {
        for (used, file) in table.meta().values.iter().zip(&table.values) {
            let usage = self.files.entry(used.number).or_insert_with(|| {
                self.total_bytes += used.total_bytes;
                Usage {
                    file: Arc::clone(file),
                    total_bytes: used.total_bytes,
                    live_bytes: 0,
                    referrer_bytes: 0,
                }
            });
            usage.live_bytes += used.used_bytes;
            usage.referrer_bytes += table.meta().size;
            self.live_bytes += used.used_bytes;
            self.classify(used.number);
        }
    }

    fn remove_uses(&mut self, table: &TableFile) {
        for used in table.meta().values.iter() {
            let usage = self
                .files
                .get_mut(&used.number)
                .expect("a table's uses were counted");
            usage.live_bytes -= used.used_bytes;
            usage.referrer_bytes -= table.meta().size;
            self.live_bytes -= used.used_bytes;
            if usage.live_bytes == 0 {
                usage.file.mark_obsolete();
                self.total_bytes -= usage.total_bytes;
                self.files.remove(&used.number);
                self.marked.remove(&used.number);
            }
            self.classify(used.number);
        }
    }

    /// Judges a file again after its uses have changed.
    fn classify(&mut self, number: u64) {
        self.stalled.remove(&number);
        let usage = self.files.get(&number);
        if usage.is_some_and(|it| it.has_garbage_share(SHARE_OF_OLD)) {
            self.sparse.insert(number);
        } else {
            self.sparse.remove(&number);
        }
    }

    /// Returns the files that are worth collecting, if all files together may have a `share` of
    /// garbage, and a single one `single_share`.
    fn due_files(&self, share: f64, single_share: f64) -> Vec<&Usage> {
        let exceeds = |garbage: u64, total: u64| garbage as f64 > share * total as f64;
        if !exceeds(self.garbage_bytes(), self.total_bytes) {
            let sparse = self.sparse.iter().map(|it| &self.files[it]);
            return sparse
                .filter(|it| it.has_garbage_share(single_share))
                .collect();
        }
        let files = self.files.values();
        files
            .filter(|it| exceeds(it.garbage_bytes(), it.total_bytes))
            .collect()
    }

    /// Returns the numbers of the emptiest `files` that fit into `room`.
    fn choose_round(&self, mut files: Vec<&Usage>, room: u64) -> BTreeSet<u64> {
        files.sort_by_key(|it| it.live_bytes * 1_000 / it.total_bytes);

        // No file is freed before the round's end, and the round rewrites tables too. It therefore takes
        // half of the room. A single file may take more, because a full disk has no smaller step.
        let mut chosen = BTreeSet::new();
        let mut wanted = self.garbage_bytes().div_ceil(ROUND_DIVISOR);
        let mut left = room / 2;
        for usage in files {
            let fits_alone = chosen.is_empty() && usage.live_bytes + usage.referrer_bytes <= room;
            if wanted > 0 && (usage.live_bytes <= left || fits_alone) {
                wanted = wanted.saturating_sub(usage.garbage_bytes());
                left = left.saturating_sub(usage.live_bytes);
                chosen.insert(usage.file.meta().number);
            }
        }
        chosen
    }

    fn set_marked(&mut self, files: BTreeSet<u64>) {
        for number in self.marked.symmetric_difference(&files) {
            let is_collected = &self.files[number].file.is_collected;
            is_collected.store(files.contains(number), Ordering::Relaxed);
        }
        self.marked = files;
    }
}

impl Usage {
    /// Returns whether at least this share of the file and of the tables that refer to it is garbage.
    fn has_garbage_share(&self, share: f64) -> bool {
        self.garbage_bytes() as f64 >= share * (self.total_bytes + self.referrer_bytes) as f64
    }

    fn garbage_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.live_bytes)
    }
}
