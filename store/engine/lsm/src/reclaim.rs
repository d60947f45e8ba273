//! Reclaims the disk space of deleted data.
//!
//! A flush removes every table that its range deletes cover completely. Its version edit drops
//! those tables without reading or rewriting them, and snapshots retain the versions that reference
//! them. Partly covered tables and point deletes leave [`garbage`].
//!
//! A memtable is normally flushed when it is full, which never happens if writes stop. A memtable
//! whose deletes would free enough space is therefore flushed after a delay.
//!
//! Deletes take space before they free any. Once the disk has no room for a step, they are therefore
//! taken in *portions* (L12). The next portion waits in the active memtable, and is flushed when the
//! garbage of the previous one has been removed, or cannot be.

use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use crate::compaction::Reservation;
use crate::extent;
use crate::job::RangeClaim;
use crate::memtable::{DeleteTimer, Memtable};
use crate::range::KeyRange;
use crate::snapshot::SuperVersion;
use crate::tombstone::Fragments;
use crate::tree::Inner;
use crate::version::{Version, table_path};
use crate::{Lsm, LsmError, LsmOptions, garbage, space};

/// Delay before a memtable is flushed for its deletes. Deletes that arrive meanwhile share the
/// flush.
const DELETE_FLUSH_DELAY: Duration = Duration::from_secs(10);
/// The same delay while the caller waits for the space.
const HASTENED_FLUSH_DELAY: Duration = Duration::from_millis(500);
/// Deletes justify a flush if they free more than `1 / MEMTABLE_DIVISOR` of a memtable's size.
const MEMTABLE_DIVISOR: u64 = 16;
/// In a small tree, deletes justify a flush if they free more than `1 / TREE_DIVISOR` of the size
/// of all tables.
const TREE_DIVISOR: u64 = 8;
/// A portion of deletes fills `1 / PORTION_DIVISOR` of a memtable.
const PORTION_DIVISOR: u64 = 8;
/// Interval between checks of whether a waiting portion may be flushed.
pub(crate) const PORTION_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The tables that a flush removes, and the range tombstones that are still needed.
pub(crate) struct CoveredTables {
    /// The numbers of the tables that range deletes cover completely.
    pub(crate) removed: Vec<u64>,
    /// The range tombstones that overlap remaining tables.
    pub(crate) kept: Fragments,
    /// The claim that keeps compactions from using the removed tables.
    _claim: Option<RangeClaim>,
}

/// Finds and claims the tables that `tombstones` cover completely. The tombstones must be newer
/// than every table. Inputs of a running compaction are skipped; its output is removed later, when
/// the tombstones are compacted.
pub(crate) fn claim_covered(inner: &Arc<Inner>, tombstones: &Fragments) -> CoveredTables {
    let Some((start, end)) = tombstones.span() else {
        return CoveredTables {
            removed: Vec::new(),
            kept: Fragments::default(),
            _claim: None,
        };
    };
    let mut jobs = inner.jobs.lock();
    let version = inner.state().version.clone();
    let busy = jobs.reservations();
    let covered: BTreeSet<u64> = tombstones
        .iter()
        .flat_map(|it| version.files_in(&it.start, &it.end))
        .map(|(_, file)| file.meta())
        .filter(|meta| tombstones.covers_all(&meta.range, meta.largest_sequence))
        .map(|meta| meta.number)
        .filter(|number| !busy.iter().any(|b| b.files.contains(number)))
        .collect();

    let mut kept = tombstones.clone();
    kept.retain(|it| {
        version
            .files_in(&it.start, &it.end)
            .any(|(_, file)| !covered.contains(&file.meta().number))
    });
    let removed = covered.iter().copied().collect();
    // Claim only the tables, not their key range, so that compactions of other tables can continue.
    let claim = (!covered.is_empty()).then(|| {
        let busy = Reservation {
            levels: 0..=0,
            range: KeyRange::half_open(start.clone(), end.clone()),
            files: covered,
            output_bytes: 0,
        };
        jobs.claim(inner, busy)
    });
    CoveredTables {
        removed,
        kept,
        _claim: claim,
    }
}

/// Starts the active memtable's delete timer unless it is running, and notifies workers of the new
/// deadline.
pub(crate) fn on_delete(inner: &Inner, active: &Memtable) {
    if active
        .delete_timer()
        .is_none_or(|rest| rest.is_flush_declined)
    {
        active.set_delete_timer(DeleteTimer {
            since: inner.context.env.now(),
            delay: DELETE_FLUSH_DELAY,
            is_flush_declined: false,
        });
        inner.context.changes.note();
    }
}

impl Lsm {
    /// Shortens the delay after which the deletes written so far are flushed. A caller whose disk is
    /// full calls this repeatedly.
    pub fn hasten_deletes(&self) {
        let active = &self.inner.state().active;
        if let Some(timer) = active.delete_timer()
            && !timer.is_flush_declined
            && timer.delay > HASTENED_FLUSH_DELAY
        {
            active.set_delete_timer(DeleteTimer {
                delay: HASTENED_FLUSH_DELAY,
                ..timer
            });
            self.inner.context.changes.note();
        }
    }
}

/// Returns the time until the active memtable may need a flush for its deletes, or `None` if no
/// deletes are pending.
pub(crate) fn time_until_delete_flush(inner: &Inner) -> Option<Duration> {
    let rest = inner
        .state()
        .active
        .delete_timer()
        .filter(|rest| !rest.is_flush_declined)?;
    Some((rest.since + rest.delay).saturating_sub(inner.context.env.now()))
}

/// Returns the number of whole portions in the active memtable, or 0 if the disk has room for a step.
pub(crate) fn waiting_portions(inner: &Inner) -> u64 {
    let state = inner.state();
    let portions = state.active.bytes() / (inner.options.memtable_bytes_max / PORTION_DIVISOR);
    let lacks_room = || {
        let spare = space::spare_bytes(inner, space::available_bytes(inner));
        spare < space::step_bytes(&state.version, &inner.options)
    };
    if portions > 0 && lacks_room() {
        portions
    } else {
        0
    }
}

/// Seals the active memtable if it holds the next portion, or if its delete timer has expired and its
/// deletes free enough space.
pub(crate) fn rotate_if_due(inner: &Inner) {
    // A portion that does not fit stays in memory. Its flush would take the last space, without which
    // not even a range delete takes effect.
    if waiting_portions(inner) > 0
        && space::spare_bytes(inner, space::available_bytes(inner)) > 0
        && inner.state().immutables.is_empty()
        && !garbage::is_pending(inner)
    {
        inner.rotate();
    }
    if time_until_delete_flush(inner) != Some(Duration::ZERO) {
        return;
    }
    let state = inner.state();
    // Stop the timer before the estimate, so that concurrent deletes start a new one.
    state.active.set_delete_timer(DeleteTimer {
        since: inner.context.env.now(),
        delay: DELETE_FLUSH_DELAY,
        is_flush_declined: true,
    });
    if is_worth_flushing(&state, inner) {
        inner.rotate();
    }
}

/// Returns the freed space up to which deletes justify neither a flush nor a large compaction.
pub(crate) fn negligible_bytes(version: &Version, options: &LsmOptions) -> u64 {
    (options.memtable_bytes_max / MEMTABLE_DIVISOR).min(version.bytes() / TREE_DIVISOR)
}

/// Returns the bytes that point deletes free, if each removes an entry of average size.
pub(crate) fn freed_by_deletes(version: &Version, deletes: u64) -> u64 {
    let entries: u64 = version.summaries().iter().map(|it| it.entries).sum();
    deletes.saturating_mul(version.bytes()) / entries.max(1)
}

/// Returns whether flushing the active memtable frees enough space to justify the compaction that
/// may follow.
fn is_worth_flushing(state: &SuperVersion, inner: &Inner) -> bool {
    let enough = negligible_bytes(&state.version, &inner.options);
    if inner.survey.ledger.deleted_bytes() > enough {
        return true;
    }
    // The survey may lag.
    let mut freed = freed_by_deletes(&state.version, state.active.deletes());
    let fragments = state.active.fragments();
    let mut fragments = fragments.iter();
    while freed <= enough {
        let Some(fragment) = fragments.next() else {
            return false;
        };
        freed += extent::approximate_size(&state.version, &fragment.start, &fragment.end);
    }
    true
}

impl Inner {
    /// Removes the uncommitted output tables of a job that failed with `error`. Does nothing after
    /// a fatal error, because an edit that references them may be durable.
    pub(crate) fn remove_tables(&self, numbers: &[u64], error: &LsmError) {
        if error.is_final() || self.failure.get().is_some() {
            return;
        }
        let context = &self.context;
        for number in numbers {
            let path = table_path(&context.dir, *number);
            if context.env.remove_file(&path).is_err() {
                // Queue the file for a purge job, which will report the error.
                context.obsolete_files.push(path);
            }
        }
    }

    /// Removes files that no version references. Files that cannot be removed stay queued.
    pub(crate) fn purge(&self) -> Result<(), LsmError> {
        let mut result = Ok(());
        for path in self.context.obsolete_files.take() {
            // A table may be obsolete because its file was lost.
            if let Err(error) = self.context.env.remove_file(&path)
                && error.kind() != ErrorKind::NotFound
            {
                self.context.obsolete_files.push(path);
                result = Err(error.into());
            } else {
                self.space.on_freed();
            }
        }
        result
    }
}
