//! The target size of each level, and the amount by which the levels exceed their targets.
//!
//! The last level holds nearly all data and has no size limit. Each level above it has a target
//! `level_multiplier` times smaller than the next, and at least 8 times smaller than the last.
//! The level at which the target falls to
//! `level_base_bytes` or less is the *base* level. Level 0 is merged into the base level, and the
//! levels in between stay empty. The tree therefore has as few levels as its size requires, with
//! six sevenths of the data in the last one.

use crate::LsmOptions;
use crate::version::Version;

/// The level above the last has at most `1 / LAST_LEVEL_DIVISOR` of its size. When no job is
/// running, the upper levels are drained if they exceed both that share and their targets.
pub(super) const LAST_LEVEL_DIVISOR: u64 = 8;

/// The ratio up to which that of adjacent levels grows when there are too few levels.
const MULTIPLIER_MAX: u64 = 16;

/// A level 0 table is small if its size is at most `1 / SMALL_TABLE_DIVISOR` of a memtable.
const SMALL_TABLE_DIVISOR: u64 = 16;

/// The target size of each level.
pub(super) struct LevelTargets {
    /// The level into which level 0 is merged.
    pub(super) base: usize,
    /// The target of each level in bytes: 0 above the base level, and unlimited for the last.
    pub(super) bytes: Vec<u64>,
}

pub(super) fn compute_level_targets(version: &Version, options: &LsmOptions) -> LevelTargets {
    let last = version.level_count() - 1;
    let largest = (1..=last).map(|level| version.level_bytes(level)).max();
    let (mut bytes, mut base) = (vec![0; last + 1], last);
    bytes[last] = largest.unwrap_or(0);
    let excess = bytes[last] / LAST_LEVEL_DIVISOR / options.level_base_bytes;
    let suffices = |it: &u64| it.saturating_pow(last.saturating_sub(2) as u32) >= excess;
    let multiplier = (options.level_multiplier..MULTIPLIER_MAX)
        .find(suffices)
        .unwrap_or(options.level_multiplier.max(MULTIPLIER_MAX));
    // In a tree that has shrunk, a level keeps its target until it is empty. Nothing may be merged
    // past it, and draining it early could rewrite the whole next level for a few keys.
    let occupied = (1..last)
        .find(|&level| !version.level(level).is_empty())
        .unwrap_or(last);
    while base > occupied || base > 1 && bytes[base] > options.level_base_bytes {
        let ratio = if base == last {
            multiplier.max(LAST_LEVEL_DIVISOR)
        } else {
            multiplier
        };
        bytes[base - 1] = (bytes[base] / ratio).max(1);
        base -= 1;
    }
    bytes[last] = u64::MAX;
    LevelTargets { base, bytes }
}

/// Returns the size up to which a table of level 0 is small.
pub(super) fn small_bytes_max(options: &LsmOptions) -> u64 {
    options.memtable_bytes_max / SMALL_TABLE_DIVISOR
}

/// Counts the tables of level 0. Until writes slow down, all small ones count as the one table that
/// they will become.
pub(super) fn level_zero_count(version: &Version, options: &LsmOptions) -> usize {
    let tables = version.level(0);
    if tables.len() >= options.l0_slowdown_files {
        return tables.len();
    }
    let small = tables
        .iter()
        .filter(|it| it.weight() <= small_bytes_max(options));
    tables.len() - small.skip(1).count()
}

/// Returns the bytes that must be compacted to bring every level within its target.
pub(crate) fn debt_bytes(version: &Version, options: &LsmOptions) -> u64 {
    let targets = compute_level_targets(version, options);
    let waiting = if level_zero_count(version, options) >= options.l0_compaction_files {
        version.level_bytes(0)
    } else {
        0
    };
    let over = (1..version.level_count()).map(|level| {
        version
            .level_bytes(level)
            .saturating_sub(targets.bytes[level])
    });
    waiting + over.sum::<u64>()
}
