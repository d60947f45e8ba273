//! Chooses the tables that an ingest removes, the ranges that it masks, and its tables' levels.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::compaction::Reservation;
use crate::job::RangeClaim;
use crate::range::KeyRange;
use crate::tree::Inner;
use crate::version::{TableFile, Version, any_has_data_in};

/// The planned changes of an ingest to the levels.
pub(super) struct IngestPlan {
    /// The tables to remove.
    pub(super) removed: BTreeSet<u64>,
    /// The dropped ranges in which remaining tables have data, and which so need range tombstones.
    pub(super) masked: Vec<KeyRange>,
    /// The level of each ingested table.
    pub(super) levels: Vec<usize>,
    _claims: Vec<RangeClaim>,
}

/// Plans an ingest, and claims its ranges to exclude compactions. Of two `tables` that overlap, the
/// later one is newer.
pub(super) fn plan(inner: &Arc<Inner>, drops: &[KeyRange], tables: &[KeyRange]) -> IngestPlan {
    let mut jobs = inner.jobs.lock();
    let version = inner.state().version.clone();
    let busy: Vec<Reservation> = jobs.busy.values().cloned().collect();
    let covered = drops.iter().flat_map(|drop| {
        version
            .runs(drop)
            .flatten()
            .filter(|it| drop.covers(&it.meta().range))
    });
    let removed: BTreeSet<u64> = covered
        .map(|it| it.meta().number)
        .filter(|number| !busy.iter().any(|it| it.files.contains(number)))
        .collect();
    let claim = |range: &KeyRange| {
        let last_level = version.level_count() - 1;
        let busy = Reservation {
            levels: 0..=last_level,
            range: range.clone(),
            files: removed.clone(),
            output_bytes: 0,
        };
        jobs.claim(inner, busy)
    };
    let claims = drops.iter().chain(tables).map(claim).collect();
    // The running jobs only move keys down, so the results stay valid without the lock.
    drop(jobs);

    let remaining = Remaining {
        version: &version,
        removed: &removed,
    };
    let masked = drops
        .iter()
        .filter(|it| remaining.depth(it) < version.level_count())
        .cloned()
        .collect();
    let mut levels: Vec<usize> = Vec::new();
    for range in tables {
        let older = tables
            .iter()
            .zip(&levels)
            .filter(|(it, _)| it.overlaps(range))
            .map(|(_, level)| *level)
            .min();
        let has_gap = |level: &usize| {
            remaining.tables(*level, range).next().is_none()
                && !busy
                    .iter()
                    .any(|it| it.conflicts_with(*level..=*level, range))
        };
        // An unused level is drained at once, which would rewrite the tables below it.
        let is_used =
            |level: &usize| level + 1 == version.level_count() || !version.level(*level).is_empty();
        let depth = remaining.depth(range).min(older.unwrap_or(usize::MAX));
        levels.push((1..depth).rev().filter(is_used).find(has_gap).unwrap_or(0));
    }
    IngestPlan {
        removed,
        masked,
        levels,
        _claims: claims,
    }
}

/// The tables that an ingest leaves.
struct Remaining<'a> {
    version: &'a Version,
    removed: &'a BTreeSet<u64>,
}

impl Remaining<'_> {
    fn tables(&self, level: usize, range: &KeyRange) -> impl Iterator<Item = &Arc<TableFile>> {
        let near = if level == 0 {
            self.version.level(0)
        } else {
            self.version.overlapping(level, range)
        };
        near.iter().filter(|it| {
            it.meta().range.overlaps(range) && !self.removed.contains(&it.meta().number)
        })
    }

    /// Returns the number of levels above the range's first data. A damaged table may hold any key.
    fn depth(&self, range: &KeyRange) -> usize {
        let is_free = |level: &usize| {
            self.tables(*level, range).all(|it| {
                it.damage.gaps().is_none()
                    && any_has_data_in([it], range).is_ok_and(|has_data| !has_data)
            })
        };
        (0..self.version.level_count()).take_while(is_free).count()
    }
}
