//! Chooses the next compaction, as a pure function of the version, the options and the jobs in
//! progress.
//!
//! # Order of choice
//!
//! Levels are compacted in order of urgency, which is the number of tables for level 0 and the
//! excess over the [target size](super::targets) for the others. Within a level, the table that
//! overlaps the next level least is chosen. Small tables that overlap the same tables there go with it.
//! Level 0 goes straight to the last level if its keys fall into gaps there, as sorted keys do.
//!
//! Small tables in level 0, which result from forced flushes such as those for a snapshot ingest,
//! are merged with each other first. Moving them down would rewrite far more data than they hold,
//! and meanwhile their number alone would cause back-pressure.
//!
//! When no level is over its target, tables with mostly deletes or with range tombstones are moved
//! down, if that [frees enough space](super::estimates) or costs little.
//! When no job is running, the levels above the last are drained until
//! they are small compared with it, because they may hold newer versions of its keys. The lowest
//! priority goes to the tables of a [sweep](crate::sweep), those with much [garbage](crate::garbage),
//! those due for another pass through the compaction filter, and [small neighbours](super::neighbours).
//!
//! A compaction whose output does not fit on the disk runs in [`steps`]. When disk space
//! is low, rewrites for garbage have the highest priority.
//!
//! A [damaged](crate::damage) table on which a compaction has failed is left out until it is
//! abandoned. If that keeps level 0 from moving down, its newer tables are merged with each other.

use std::cmp::Ordering;
use std::sync::Arc;

use super::steps;
use super::targets::{
    LAST_LEVEL_DIVISOR, LevelTargets, compute_level_targets, level_zero_count, small_bytes_max,
};
use super::task::{CompactionTask, Reservation};
use crate::LsmOptions;
use crate::garbage::{State, Tolerance};
use crate::range::KeyRange;
use crate::version::{TableFile, Version};

/// Returns the most urgent compaction that does not conflict with `busy` and writes at most `room`
/// bytes.
pub(crate) fn pick(
    version: &Version,
    options: &LsmOptions,
    busy: &[&Reservation],
    room: u64,
    pending_from: u64,
) -> Option<CompactionTask> {
    let targets = LevelTargets {
        room,
        ..compute_level_targets(version, options)
    };
    let last = version.level_count() - 1;
    let is_delete_heavy =
        |file: &TableFile| file.meta().is_deleting() && file.frees_enough.get() != Some(&false);
    let stale = || {
        (0..last)
            .filter(|level| {
                version.summaries()[*level]
                    .deleting
                    .iter()
                    .any(|it| is_delete_heavy(it))
            })
            .find_map(|level| {
                pick_in_level(version, options, &targets, busy, level, is_delete_heavy)
            })
    };
    let small = || pick_small(version, options, busy, room, pending_from);
    // Once back-pressure starts, moving tables down takes priority, because small merges alone
    // would never end.
    let is_urgent = version.level(0).len() >= options.l0_slowdown_files;
    let is_light = version.level_bytes(0) <= small_bytes_max(options);
    if let Some(choice) = (!is_urgent || is_light).then(small).flatten() {
        return Some(choice);
    }
    let mut due: Vec<(f64, usize)> = Vec::new();
    let tables = level_zero_count(version, options);
    if tables >= options.l0_compaction_files {
        due.push((tables as f64 / options.l0_compaction_files as f64, 0));
    }
    for level in (1..last).filter(|it| version.level_bytes(*it) > targets.bytes[*it]) {
        let bytes: u64 = unclaimed_tables(version.level(level), busy)
            .map(|f| f.weight())
            .sum();
        let target = targets.bytes[level].max(1);
        if bytes > target {
            due.push((bytes as f64 / target as f64, level));
        }
    }
    due.sort_by(|a, b| {
        b.0.partial_cmp(&a.0)
            .unwrap_or(Ordering::Equal)
            .then(a.1.cmp(&b.1))
    });
    due.into_iter()
        .find_map(|(_, level)| pick_in_level(version, options, &targets, busy, level, |_| true))
        .or_else(small)
        .or_else(stale)
        .or_else(|| pick_for_space(version, options, &targets, busy))
        .or_else(|| {
            let mut files = version.files();
            let is_blocked = is_urgent
                && busy.is_empty()
                && files.any(|(_, file)| file.damage.blocks_compactions());
            is_blocked.then(|| pick_newest(version, options, busy, room, pending_from, u64::MAX))?
        })
}

/// Picks a merge of the newest level 0 tables into one level 0 table, if there are enough small
/// ones.
///
/// Each input must be small, or no larger than all newer inputs combined, so that a large table is
/// not rewritten repeatedly to add little data. This rule is waived under back-pressure. The inputs
/// together are no larger than a memtable. Older tables may be moving down concurrently, and the
/// output stays above them.
///
/// Pending flushes and ingests may still add sequence numbers from `pending_from` onwards, so
/// tables that reach it are excluded. Level 0 is ordered by largest sequence number, and merging
/// such a table would move old versions ahead of newer ones.
pub(crate) fn pick_small(
    version: &Version,
    options: &LsmOptions,
    busy: &[&Reservation],
    room: u64,
    pending_from: u64,
) -> Option<CompactionTask> {
    let bytes_max = options.memtable_bytes_max;
    pick_newest(version, options, busy, room, pending_from, bytes_max)
}

/// Like [`pick_small`], with inputs of up to `bytes_max` together.
fn pick_newest(
    version: &Version,
    options: &LsmOptions,
    busy: &[&Reservation],
    room: u64,
    pending_from: u64,
    bytes_max: u64,
) -> Option<CompactionTask> {
    let is_urgent = version.level(0).len() >= options.l0_slowdown_files;
    let small = small_bytes_max(options);
    let mut bytes = 0;
    let fits = |file: &&Arc<TableFile>| {
        let size = file.weight();
        let is_little = size <= small.max(bytes);
        bytes += size;
        (is_little || is_urgent) && bytes <= bytes_max && is_available(file, busy)
    };
    let is_ahead = |file: &&Arc<TableFile>| file.meta().largest_sequence >= pending_from;
    let files: Vec<_> = version
        .level(0)
        .iter()
        .skip_while(is_ahead)
        .take_while(fits)
        .collect();
    if files.len() < options.l0_compaction_files.max(2) || bytes > room {
        return None;
    }
    Some(CompactionTask {
        from: 0,
        to: 0,
        range: KeyRange::hull_of(files.iter().map(|file| &file.meta().range))?,
        inputs: files.into_iter().map(|file| (0, file.clone())).collect(),
        is_move: false,
        spared_bytes: 0,
        stays_from: None,
    })
}

/// Picks a compaction from the deepest non-empty level above the last, if those levels together
/// hold too much data.
fn pick_for_space(
    version: &Version,
    options: &LsmOptions,
    targets: &LevelTargets,
    busy: &[&Reservation],
) -> Option<CompactionTask> {
    let last = version.level_count() - 1;
    let above: u64 = (0..last).map(|level| version.level_bytes(level)).sum();
    let held = version.level_bytes(last);
    let allowed: u64 = targets.bytes[..last].iter().sum();
    // Less than a memtable of data is not worth compacting.
    let enough = options
        .memtable_bytes_max
        .max(held / LAST_LEVEL_DIVISOR)
        .max(allowed + allowed / LAST_LEVEL_DIVISOR);
    if held == 0 || above <= enough || !busy.is_empty() {
        return None;
    }
    (0..last)
        .rev()
        .find_map(|level| pick_in_level(version, options, targets, busy, level, |_| true))
}

/// Picks a table that is due for a reason other than its level's size. Prefers a table above the
/// last level that matches `goes_down`, and otherwise picks one in the last level that matches
/// `is_rewritten`.
pub(crate) fn pick_matching(
    version: &Version,
    options: &LsmOptions,
    busy: &[&Reservation],
    room: u64,
    goes_down: &dyn Fn(&TableFile) -> bool,
    is_rewritten: &dyn Fn(&TableFile) -> bool,
) -> Option<CompactionTask> {
    let targets = LevelTargets {
        room,
        ..compute_level_targets(version, options)
    };
    let last = version.level_count() - 1;
    let above = (0..last)
        .find_map(|level| pick_in_level(version, options, &targets, busy, level, goes_down));
    above.or_else(|| {
        let files = unclaimed_tables(version.level(last), busy).filter(|file| is_rewritten(file));
        let mut free = files.filter(|file| {
            let range = &file.meta().range;
            file.meta().size <= room && !busy.iter().any(|b| b.conflicts_with((last, last), range))
        });
        free.next().map(|file| CompactionTask::rewrite(last, file))
    })
}

/// Picks the table with the largest share of garbage, if that exceeds the tolerance.
pub(crate) fn pick_garbage(
    version: &Version,
    candidates: &[Arc<TableFile>],
    tolerance: Tolerance<'_>,
    busy: &[&Reservation],
    room: u64,
) -> Option<CompactionTask> {
    let candidates = candidates
        .iter()
        .filter_map(|it| version.locate(it.meta()))
        .filter(|(level, file)| {
            tolerance.is_exceeded(file, &[State::Garbage]) && may_rewrite(*level, file, busy, room)
        });
    let (level, file) = candidates
        .max_by_key(|(_, it)| it.bytes_in(&[State::Garbage]) * 100 / it.weight().max(1))?;
    Some(CompactionTask::rewrite(level, file))
}

/// Picks a table that refers to a value file whose garbage is being collected.
pub(crate) fn pick_referring(
    version: &Version,
    busy: &[&Reservation],
    room: u64,
) -> Option<CompactionTask> {
    let (level, file) = version.files().find(|(level, file)| {
        file.collected_bytes() > 0 && may_rewrite(*level, file, busy, room)
    })?;
    Some(CompactionTask::rewrite(level, file))
}

fn may_rewrite(level: usize, file: &TableFile, busy: &[&Reservation], room: u64) -> bool {
    file.live_bytes() <= room
        && is_available(file, busy)
        && !busy
            .iter()
            .any(|it| it.conflicts_with((level, level), &file.meta().range))
}

fn unclaimed_tables<'a>(
    files: &'a [Arc<TableFile>],
    busy: &'a [&Reservation],
) -> impl Iterator<Item = &'a Arc<TableFile>> {
    files.iter().filter(|file| is_available(file, busy))
}

pub(super) fn is_available(file: &TableFile, busy: &[&Reservation]) -> bool {
    let number = file.meta().number;
    !busy.iter().any(|b| b.files.contains(&number)) && !file.damage.blocks_compactions()
}

/// Picks a compaction out of `level` that starts from a table matching `wanted`.
fn pick_in_level(
    version: &Version,
    options: &LsmOptions,
    targets: &LevelTargets,
    busy: &[&Reservation],
    level: usize,
    wanted: impl Fn(&TableFile) -> bool,
) -> Option<CompactionTask> {
    let files = version.level(level);
    if level == 0 {
        // Take all tables, or all that are older than the claimed ones, because an older table must
        // not stay above a newer one.
        let taken = |file: &Arc<TableFile>| {
            unclaimed_tables(std::slice::from_ref(file), busy)
                .next()
                .is_none()
        };
        let newest = files.iter().rposition(taken).map_or(0, |last| last + 1);
        let oldest = files.get(newest..).unwrap_or_default();
        if !oldest.iter().any(|file| wanted(file)) {
            return None;
        }
        let choice = match version.append_cost.get().copied().flatten() {
            Some(cost) => {
                let mut task = try_build_task(
                    version,
                    options,
                    busy,
                    (0, version.level_count() - 1),
                    oldest.to_vec(),
                )?;
                let dragged: u64 = task.inputs[oldest.len()..]
                    .iter()
                    .map(|(_, it)| it.merged_bytes())
                    .sum();
                task.spared_bytes = dragged.saturating_sub(cost);
                Some(task)
            }
            None => try_build_task(version, options, busy, (0, targets.base), oldest.to_vec()),
        };
        let choice = choice?;
        if choice.output_bytes() <= targets.room {
            return Some(choice);
        }
        return steps::first_step(version, options, busy, &choice, targets.room);
    }
    let mut candidates: Vec<(u64, u64, &Arc<TableFile>)> = unclaimed_tables(files, busy)
        .filter(|file| wanted(file))
        .map(|file| {
            let dragged = version.overlapping(level + 1, &file.meta().range);
            let dragged: u64 = dragged.iter().map(|f| f.weight()).sum();
            let percent = dragged.saturating_mul(100) / file.weight().max(1);
            (percent, file.meta().number, file)
        })
        .collect();
    candidates.sort_by_key(|&(percent, number, _)| (percent, number));
    let mut tasks = candidates.into_iter().filter_map(|(_, _, file)| {
        let levels = (level, level + 1);
        try_build_task(version, options, busy, levels, vec![file.clone()])
    });
    match tasks.clone().find(|it| it.output_bytes() <= targets.room) {
        Some(whole) => {
            let wider = widen(version, options, busy, &whole);
            wider
                .filter(|it| it.output_bytes() <= targets.room)
                .or(Some(whole))
        }
        None => tasks.find_map(|it| steps::first_step(version, options, busy, &it, targets.room)),
    }
}

/// Adds the upper tables that drag no further table into a task, up to the size of one full table.
/// Otherwise each of many small tables would rewrite the same large one.
fn widen(
    version: &Version,
    options: &LsmOptions,
    busy: &[&Reservation],
    task: &CompactionTask,
) -> Option<CompactionTask> {
    let (_, chosen) = &task.inputs[0];
    let near = version.overlapping(task.from, &task.range);
    let (mut files, mut bytes) = (Vec::new(), chosen.weight());
    for file in unclaimed_tables(near, busy) {
        if Arc::ptr_eq(file, chosen) {
            files.push(file.clone());
        } else if task.range.covers(&file.meta().range)
            && bytes + file.weight() <= options.table_bytes_max
        {
            bytes += file.weight();
            files.push(file.clone());
        }
    }
    (files.len() > 1)
        .then(|| try_build_task(version, options, busy, (task.from, task.to), files))?
}

/// Returns whether a table can move to the last level without a rewrite. Otherwise a table would
/// keep its deletes permanently, or keep the weaker compression of the upper levels.
fn may_move_to_last_level(file: &TableFile, options: &LsmOptions) -> bool {
    let meta = file.meta();
    meta.deletes == 0
        && meta.range_tombstones == 0
        && (options.compression == options.compression_last_level || meta.sequence.is_some())
}

/// Returns the compaction of these tables, or `None` if it conflicts with a running job.
pub(super) fn try_build_task(
    version: &Version,
    options: &LsmOptions,
    busy: &[&Reservation],
    (from, to): (usize, usize),
    files: Vec<Arc<TableFile>>,
) -> Option<CompactionTask> {
    let upper = KeyRange::hull_of(files.iter().map(|file| &file.meta().range))?;
    let dragged = version.overlapping(to, &upper);
    let range = KeyRange::hull_of(
        std::iter::once(&upper).chain(dragged.iter().map(|file| &file.meta().range)),
    )?;
    let is_move = match files.as_slice() {
        [file] if dragged.is_empty() => {
            to + 1 < version.level_count() || may_move_to_last_level(file, options)
        }
        _ => false,
    };
    let inputs: Vec<(usize, Arc<TableFile>)> = files
        .into_iter()
        .map(|file| (from, file))
        .chain(dragged.iter().map(|file| (to, file.clone())))
        .collect();
    let taken = inputs.iter().any(|(_, file)| !is_available(file, busy));
    if taken || busy.iter().any(|b| b.conflicts_with((from, to), &range)) {
        return None;
    }
    Some(CompactionTask {
        from,
        to,
        inputs,
        range,
        is_move,
        spared_bytes: 0,
        stays_from: None,
    })
}
