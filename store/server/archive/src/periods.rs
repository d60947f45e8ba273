//! Divides a series into the periods in which any time has its cut (B8). Pure.
//!
//! A time is restored by the last cut at or before it. That cut is too old if writes have followed it for
//! long without another, as while a region is unavailable. A period ends there, and also where the wall
//! clock steps back.

use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::{Batch, Cut, Period};

use crate::Timing;
use crate::catalog::LOGICAL_BITS;

/// Maximum number of periods in a batch.
const PERIODS_MAX: usize = 256;

/// A wall clock that steps back by no more than this is taken to stand still.
const IGNORED_STEP_MS_MAX: u64 = 1_000;

/// Returns the time of a cut on the wall clock, in milliseconds since 1970.
pub fn wall_ms(cut: &Cut) -> u64 {
    if cut.wall_ms == 0 || planted(Mutant::CutHasClusterTime) {
        cut.timestamp >> LOGICAL_BITS
    } else {
        cut.wall_ms
    }
}

/// Returns the time for a new cut, given that of its predecessor and the wall clock.
pub(crate) fn next_wall_ms(previous_ms: u64, clock_ms: u64) -> u64 {
    if previous_ms <= clock_ms + IGNORED_STEP_MS_MAX {
        clock_ms.max(previous_ms)
    } else {
        clock_ms
    }
}

/// Returns whether a batch has writes between its cut with this index and the one before.
pub(crate) fn has_writes_before(batch: &Batch, index: usize) -> bool {
    batch.segments.iter().any(|it| it.cut as usize == index)
}

/// Adds a batch's cuts to its periods, which are those of its predecessor. A cut may be `distance_max`
/// older than a time that it stands for.
pub(crate) fn extend(batch: &mut Batch, distance_max: Duration) {
    for (index, cut) in batch.cuts.iter().enumerate() {
        let (timestamp, time_ms) = (cut.timestamp, wall_ms(cut));
        let is_near = |period: &Period| match time_ms.checked_sub(period.to_ms) {
            Some(ms) => {
                Duration::from_millis(ms) <= distance_max || !has_writes_before(batch, index)
            }
            None => false,
        };
        let earlier = match batch.periods.last().copied().filter(is_near) {
            Some(_) => batch.periods.pop(),
            None => None,
        };
        batch.periods.push(Period {
            first: earlier.map_or(timestamp, |it| it.first),
            last: timestamp,
            from_ms: earlier.map_or(time_ms, |it| it.from_ms),
            to_ms: time_ms,
        });
    }
}

/// Drops the periods that end before the timestamp `oldest`, and the shortest ones if there are too many.
pub(crate) fn shorten(periods: &mut Vec<Period>, oldest: u64) {
    periods.retain(|it| it.last >= oldest);
    while periods.len() > PERIODS_MAX {
        let closed = periods[..periods.len() - 1].iter().enumerate();
        let shortest = closed.min_by_key(|(_, it)| it.to_ms - it.from_ms);
        periods.remove(shortest.expect("there are many").0);
    }
}

/// Returns the period of all cuts up to `last`, for a series whose batches list none.
pub(crate) fn all_until(last: &Cut) -> Period {
    Period {
        last: last.timestamp,
        to_ms: wall_ms(last),
        ..Period::default()
    }
}

/// Returns the parts of the periods that begin no earlier than the cut `first`.
pub(crate) fn since(periods: &[Period], first: &Cut) -> Vec<Period> {
    let later = periods.iter().filter(|it| it.last >= first.timestamp);
    let mut later = Vec::from_iter(later.copied());
    if let Some(period) = later.first_mut().filter(|it| it.first < first.timestamp) {
        (period.first, period.from_ms) = (first.timestamp, wall_ms(first));
    }
    later
}

/// Joins the periods between which the wall clock has not stepped back.
pub(crate) fn join_ascending(periods: &[Period]) -> Vec<Period> {
    let runs = periods.chunk_by(|one, next| one.to_ms <= next.from_ms);
    Vec::from_iter(runs.map(|run| Period {
        last: run[run.len() - 1].last,
        to_ms: run[run.len() - 1].to_ms,
        ..run[0]
    }))
}

/// Returns the last cuts of the runs that a time may belong to although it is outside them. The clock showed
/// times after a run's last cut and before the next one's first, and shows some that are not archived yet.
pub(crate) fn cuts_beside(runs: &[Period], at_ms: u64, timing: &Timing) -> Vec<u64> {
    let is_within = |from_ms: u64, to_ms: u64, time: Duration| {
        from_ms < to_ms && Duration::from_millis(to_ms - from_ms) <= time
    };
    let mut cuts = Vec::new();
    for (at, run) in runs.iter().enumerate() {
        let is_beside = match runs.get(at + 1) {
            Some(next) => {
                is_within(run.to_ms, at_ms, timing.batch)
                    || is_within(at_ms, next.from_ms, timing.batch)
            }
            None => at > 0 && is_within(run.to_ms, at_ms, timing.idle_batch + timing.batch),
        };
        cuts.extend(is_beside.then_some(run.last));
    }
    cuts
}
