//! Gives back the space of what was deleted.
//!
//! A flush removes every table that its range deletes cover whole: its version edit names them, and
//! nothing is read or written anew. Snapshots keep the versions that name these tables. What is
//! covered in part, or deleted key by key, goes when the flushed table is merged downwards.
//!
//! A flush comes when a memtable is full, which may be never where no more is written. So a memtable
//! whose deletes would free much is flushed once they have rested for a while.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use crate::compaction::Busy;
use crate::extent;
use crate::job::RangeClaim;
use crate::memtable::{Memtable, Rest};
use crate::range::KeyRange;
use crate::snapshot::SuperVersion;
use crate::tombstone::Fragments;
use crate::tree::Inner;
use crate::version::{Version, table_path};
use crate::{LsmError, LsmOptions};

/// How long deletes rest in memory: others that come meanwhile are flushed with them.
const REST: Duration = Duration::from_secs(10);
/// Deletes are worth a flush of their own from one part in so many of a memtable on …
const MEMTABLE_PARTS: u64 = 16;
/// … or, in a small tree, from one part in so many of all tables on.
const TREE_PARTS: u64 = 8;

/// Tables that leave with a flush, and what stays to be hidden.
pub(crate) struct Covered {
    /// Numbers of tables that range deletes cover whole.
    pub(crate) removed: Vec<u64>,
    /// The range deletes that other tables reach into.
    pub(crate) kept: Fragments,
    /// Keeps compactions away from the tables.
    _claim: Option<RangeClaim>,
}

/// Finds what these range deletes, newer than every table, cover whole. Tables that a compaction
/// works on stay: merging the deletes downwards removes what becomes of them.
pub(crate) fn claim_covered(inner: &Arc<Inner>, tombstones: &Fragments) -> Covered {
    let Some((start, end)) = tombstones.span() else {
        return Covered {
            removed: Vec::new(),
            kept: Fragments::default(),
            _claim: None,
        };
    };
    let mut jobs = inner.jobs.lock();
    let version = inner.state().version.clone();
    let busy = jobs.busy_list();
    let covered: BTreeSet<u64> = version
        .files()
        .map(|(_, file)| file.meta())
        .filter(|meta| tombstones.covers_all(&meta.range, meta.largest_sequence))
        .map(|meta| meta.number)
        .filter(|number| !busy.iter().any(|b| b.files.contains(number)))
        .collect();
    let stays = version.apply(&covered, &[]);
    let mut kept = tombstones.clone();
    kept.retain(|f| {
        let range = KeyRange::half_open(f.start.clone(), f.end.clone());
        (0..stays.level_count()).any(|level| stays.overlaps(level, &range))
    });
    let removed = covered.iter().copied().collect();
    // The tables alone are claimed, not their keys: compactions of others go on.
    let claim = (!covered.is_empty()).then(|| {
        let busy = Busy {
            levels: (0, 0),
            range: KeyRange::half_open(start.clone(), end.clone()),
            files: covered,
            output_bytes: 0,
        };
        jobs.claim(inner, busy)
    });
    Covered {
        removed,
        kept,
        _claim: claim,
    }
}

/// Finds out how much of each table the range deletes of newer ones cover. Reads index blocks.
pub(crate) fn mark_covered(version: &Version) {
    let deleting = version
        .files()
        .filter(|(_, file)| file.meta().range_tombstones > 0);
    // A table that cannot be read is reported by whoever needs it.
    let tables: Vec<_> = deleting.filter_map(|(_, file)| file.table().ok()).collect();
    let tombstones = Fragments::merge(tables.iter().map(|t| t.tombstones().as_ref()), u64::MAX);
    for (_, file) in version.files() {
        let meta = file.meta();
        let above = tombstones.iter().filter(|fragment| {
            let is_newer = |sequence: &u64| *sequence > meta.largest_sequence;
            fragment.sequences.first().is_some_and(is_newer)
        });
        let covered = above.map(|f| extent::size_inside(file, &f.start, &f.end));
        file.set_covered_bytes(covered.sum());
    }
}

/// Notes a delete in the active memtable: whoever waits for work learns when the first is due.
pub(crate) fn on_delete(inner: &Inner, active: &Memtable) {
    if active.rest().is_none_or(|rest| rest.is_over) {
        active.set_rest(Rest {
            since: inner.context.env.now(),
            is_over: false,
        });
        inner.context.changes.note();
    }
}

/// After how long the active memtable may have to be flushed for its deletes; `None`: not before
/// more is deleted.
pub(crate) fn due_in(inner: &Inner) -> Option<Duration> {
    let rest = inner.state().active.rest().filter(|rest| !rest.is_over)?;
    Some((rest.since + REST).saturating_sub(inner.context.env.now()))
}

/// Closes the active memtable if its deletes have rested and free much.
pub(crate) fn rotate_if_due(inner: &Inner) {
    if due_in(inner) != Some(Duration::ZERO) {
        return;
    }
    let state = inner.state();
    // Before they are judged: deletes that come meanwhile rest anew.
    state.active.set_rest(Rest {
        since: inner.context.env.now(),
        is_over: true,
    });
    if frees_much(&state, &inner.options) {
        inner.rotate();
    }
}

/// Whether flushing the active memtable is worth the compaction that may follow.
fn frees_much(state: &SuperVersion, options: &LsmOptions) -> bool {
    let (mut bytes, mut entries) = (0, 0);
    for (_, file) in state.version.files() {
        bytes += file.meta().size;
        entries += file.meta().entries;
    }
    let enough = (options.memtable_bytes_max / MEMTABLE_PARTS).min(bytes / TREE_PARTS);
    // As if each met an entry of average size.
    let mut freed = state.active.deletes().saturating_mul(bytes) / entries.max(1);
    let fragments = state.active.fragments();
    let mut fragments = fragments.iter();
    while freed <= enough {
        let Some(fragment) = fragments.next() else {
            return false;
        };
        freed += extent::contents(&state.version, &fragment.start, &fragment.end).bytes;
    }
    true
}

impl Inner {
    /// Removes tables that no edit names, after `error` ended the work they were for. After a
    /// final error nothing is touched: an edit that names them may be durable.
    pub(crate) fn remove_tables(&self, numbers: &[u64], error: &LsmError) {
        if error.is_final() || self.failure.get().is_some() {
            return;
        }
        let context = &self.context;
        for number in numbers {
            let path = table_path(&context.dir, *number);
            if context.env.remove_file(&path).is_err() {
                // It stays due; a purge job will say why.
                context.obsolete_files.push(path);
            }
        }
    }

    /// Removes files that no version names any more; those that cannot be removed stay due.
    pub(crate) fn purge(&self) -> Result<(), LsmError> {
        let mut result = Ok(());
        for path in self.context.obsolete_files.take() {
            if let Err(error) = self.context.env.remove_file(&path) {
                self.context.obsolete_files.push(path);
                result = Err(error.into());
            } else {
                self.space.on_freed();
            }
        }
        result
    }
}
