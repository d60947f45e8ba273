//! Decides which records to remove from a region's journals.
//!
//! Records carry no time. A leader notes when it first saw them, so a new leader can only keep them longer
//! than necessary.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use tinykv_command::journal::{Family, JournalCommand, JournalId, Mark};
use tinykv_lsm::{Iter, Snapshot};
use tinykv_mutants::{Mutant, planted};
use tinykv_replica::Region;

use super::{anchor_of, mark_of, record_key};
use crate::raw::read::ViewError;

/// The number of segments into which the time limit and the size limit are each divided.
const SEGMENTS: u32 = 256;

/// The cluster's limits on journals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// The time for which a watcher can catch up. Zero forbids watches.
    pub keep: Duration,
    /// The size above which a journal loses its oldest records.
    pub bytes_max: u64,
}

/// The ages and sizes of the records in a region's journals.
#[derive(Clone, Debug, Default)]
pub struct Retention(BTreeMap<JournalId, VecDeque<Segment>>);

/// Consecutive records of a journal. The oldest record has a segment of its own.
#[derive(Clone, Copy, Debug)]
struct Segment {
    last: Mark,
    bytes: u64,
    /// The monotonic times at which the first and the last record were seen.
    first_seen: Duration,
    last_seen: Duration,
}

impl Limits {
    /// Returns the time after which a reader renews a journal.
    pub fn renewal_interval(self) -> Duration {
        self.keep / 4
    }

    /// Returns the time for which a journal outlives its last renewal, and a record its successor's arrival.
    pub fn lifetime(self) -> Duration {
        self.keep + self.renewal_interval()
    }
}

impl Retention {
    /// Notes the records that were added and removed since the last update. `now` must be read after the
    /// snapshot was taken.
    pub fn update(
        &mut self,
        snapshot: &Snapshot,
        region: &Region,
        limits: Limits,
        now: Duration,
    ) -> Result<(), ViewError> {
        let mut before = std::mem::take(&mut self.0);
        for family in Family::ALL {
            let Some(range) = super::region_range(family, region) else {
                continue;
            };
            let mut iter = snapshot.iter_once(&range.start, &range.end)?;
            iter.first()?;
            while iter.valid() {
                let journal = JournalId {
                    family,
                    anchor: anchor_of(iter.key())?,
                };
                let mut segments = before.remove(&journal).unwrap_or_default();
                scan(&mut iter, &journal, &mut segments, limits, now)?;
                self.0.insert(journal, segments);
            }
        }
        Ok(())
    }

    /// Returns the trims that are due. Each limit is enforced in steps of an eighth, to save log entries.
    pub fn due_trims(&self, region: &Region, limits: Limits, now: Duration) -> Vec<JournalCommand> {
        let trim = |(journal, segments): (&JournalId, &VecDeque<Segment>)| {
            let is_older = |it: &Segment, age| it.last_seen + age <= now;
            let newest = segments.back()?;
            let is_own = super::span(journal.family, region)
                .is_some_and(|own| own.start == journal.anchor)
                && !planted(Mutant::TrimTakesNewest)
                && !(newest.last.index == 0 && planted(Mutant::OwnJournalRemoved));
            if !is_own && is_older(newest, limits.lifetime()) {
                let beyond = Mark {
                    part: u32::MAX,
                    ..newest.last
                };
                return Some(JournalCommand::Trim(journal.clone(), beyond));
            }
            let mut kept = None;
            if is_older(segments.get(1)?, limits.lifetime() + limits.keep / 8) {
                kept = segments
                    .iter()
                    .rfind(|it| is_older(it, limits.lifetime()))
                    .map(|it| it.last);
            }
            // The oldest record does not count: it only serves as a cursor.
            let mut bytes: u64 = segments.iter().skip(1).map(|it| it.bytes).sum();
            if bytes > limits.bytes_max {
                let enough = segments.iter().skip(1).find(|it| {
                    bytes -= it.bytes;
                    bytes <= limits.bytes_max - limits.bytes_max / 8
                });
                kept = kept.max(enough.map(|it| it.last));
            }
            Some(JournalCommand::Trim(journal.clone(), kept?))
        };
        self.0.iter().filter_map(trim).collect()
    }

    /// Returns the size of all records.
    pub fn bytes(&self) -> u64 {
        self.0.values().flatten().map(|it| it.bytes).sum()
    }

    /// Returns the time at which the oldest record was first seen.
    pub fn oldest_seen_at(&self) -> Option<Duration> {
        self.0
            .values()
            .filter_map(|it| Some(it.front()?.first_seen))
            .min()
    }

    /// Returns a time at which the record after `mark` existed, or `None` if none was seen yet.
    pub fn seen_after(&self, journal: &JournalId, mark: Mark) -> Option<Duration> {
        let segments = self.0.get(journal)?;
        let next = segments.partition_point(|it| it.last <= mark);
        Some(segments.get(next)?.last_seen)
    }
}

/// Updates a journal's segments, and moves `iter` from its first record to that of the next journal.
fn scan(
    iter: &mut Iter,
    journal: &JournalId,
    segments: &mut VecDeque<Segment>,
    limits: Limits,
    now: Duration,
) -> Result<(), ViewError> {
    let segment_at = |iter: &Iter, seen| {
        mark_of(iter.key()).map(|last| Segment {
            last,
            bytes: (iter.key().len() + iter.value().len()) as u64,
            first_seen: seen,
            last_seen: seen,
        })
    };
    let first = mark_of(iter.key())?;
    let seen = segments
        .iter()
        .find(|it| it.last >= first)
        .map_or(now, |it| it.last_seen);
    segments.retain(|it| it.last > first);
    segments.push_front(segment_at(iter, seen)?);

    let known = record_key(journal, segments.back().map_or(first, |it| it.last));
    iter.seek(&[&known[..], &[0]].concat())?;
    let range = super::range(journal);
    let has_room = |it: &Segment| {
        it.last != first
            && it.bytes < limits.bytes_max / u64::from(SEGMENTS)
            && now <= it.first_seen + limits.keep / SEGMENTS
    };
    while iter.valid() && range.contains(iter.key()) {
        let next = segment_at(iter, now)?;
        match segments.back_mut().filter(|it| has_room(it)) {
            Some(open) => {
                (open.last, open.bytes, open.last_seen) = (next.last, open.bytes + next.bytes, now)
            }
            None => segments.push_back(next),
        }
        iter.next()?;
    }
    Ok(())
}
