//! Counts the live bytes of value files, and chooses the files whose garbage is collected.
//!
//! A *round* marks the emptiest files. Every compaction moves the values that it meets out of
//! marked files, and the tables that still refer to one are rewritten. A round takes many files,
//! because it may rewrite all references.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tinykv_sync::Mutex;

use crate::garbage::{OLD_AFTER, Tolerance};
use crate::version::TableFile;

/// A round collects `1 / ROUND_DIVISOR` of the garbage.
const ROUND_DIVISOR: u64 = 4;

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
        for (used, file) in new.flat_map(|it| it.meta().values.iter().zip(&it.values)) {
            let usage = state.files.entry(used.number).or_insert_with(|| {
                state.total_bytes += used.total_bytes;
                Usage {
                    file: Arc::clone(file),
                    total_bytes: used.total_bytes,
                    live_bytes: 0,
                }
            });
            usage.live_bytes += used.used_bytes;
            state.live_bytes += used.used_bytes;
        }
        for used in removed.iter().flat_map(|it| it.meta().values.iter()) {
            let usage = state
                .files
                .get_mut(&used.number)
                .expect("a table's uses were counted");
            usage.live_bytes -= used.used_bytes;
            state.live_bytes -= used.used_bytes;
            if usage.live_bytes == 0 {
                usage.file.mark_obsolete();
                state.total_bytes -= usage.total_bytes;
                state.files.remove(&used.number);
                state.marked.remove(&used.number);
            }
        }
        if removed.is_empty() && state.live_bytes > live_before {
            state.grown_at = now;
        }
    }

    /// Returns the number of files, and the bytes in them to which no table refers.
    pub(crate) fn count_and_garbage(&self) -> (usize, u64) {
        let state = self.state.lock();
        (state.files.len(), state.garbage_bytes())
    }

    /// Returns the file with the lowest number from `from` on.
    pub(crate) fn first_from(&self, from: u64) -> Option<Arc<TableFile>> {
        Some(Arc::clone(
            &self.state.lock().files.range(from..).next()?.1.file,
        ))
    }

    /// Begins a round if one is due, and returns whether one is in progress. Its files have at
    /// most `room` live bytes.
    pub(crate) fn plan_round(&self, tolerance: Tolerance, room: u64, now: Duration) -> bool {
        let state = &mut *self.state.lock();
        if state
            .marked
            .iter()
            .map(|it| state.files[it].live_bytes)
            .sum::<u64>()
            > room
        {
            for number in std::mem::take(&mut state.marked) {
                state.files[&number]
                    .file
                    .is_collected
                    .store(false, Ordering::Relaxed);
            }
        }
        let share = if now >= state.grown_at + OLD_AFTER {
            tolerance.share_min()
        } else {
            tolerance.share_of_new_values()
        };
        let exceeds = |garbage: u64, total: u64| garbage as f64 > share * total as f64;
        if state.marked.is_empty() && exceeds(state.garbage_bytes(), state.total_bytes) {
            let (mut wanted, mut room) = (state.garbage_bytes().div_ceil(ROUND_DIVISOR), room / 2);
            let mut files = Vec::from_iter(
                state
                    .files
                    .values()
                    .filter(|it| exceeds(it.garbage_bytes(), it.total_bytes)),
            );
            files.sort_by_key(|it| it.live_bytes * 1_000 / it.total_bytes);
            for usage in files {
                if wanted > 0 && usage.live_bytes <= room {
                    (wanted, room) = (
                        wanted.saturating_sub(usage.garbage_bytes()),
                        room - usage.live_bytes,
                    );
                    usage.file.is_collected.store(true, Ordering::Relaxed);
                    state.marked.insert(usage.file.meta().number);
                }
            }
        }
        !state.marked.is_empty()
    }
}

impl State {
    fn garbage_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.live_bytes)
    }
}

impl Usage {
    fn garbage_bytes(&self) -> u64 {
        self.total_bytes.saturating_sub(self.live_bytes)
    }
}
