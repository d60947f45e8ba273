//! The state machine of a watch: decides which cursors to read, and applies the results.
//!
//! It does no I/O and reads no clock. Its invariants are:
//!
//! * The cursors tile the watched range, and each has at most one read in progress.
//! * A cursor does not pass a merge until all others in the merged region have reached it. They are
//!   then joined, so a later log entry arrives in one page.
//! * A read of the cursor that covers the first unlisted key carries exactly that key.
//!
//! A step takes logarithmic time in the number of cursors. At a merge, it also visits the cursors of
//! the merged region.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::Duration;

use bytes::Bytes;
use tinykv_keys::Bounds;
use tinykv_mutants::{Mutant, planted};

use super::cursor::{Cursor, covered_range};
use super::read::{Advance, Listing, Read};

/// The longest time that a read waits for a change.
const WAIT_MAX: Duration = Duration::from_secs(30);

/// The size that the pages of all cursors share, in bytes.
const PAGE_BUDGET_BYTES: usize = 16 << 20;

/// The limits of one cursor's share, in bytes.
const PAGE_BYTES_MIN: usize = 1 << 10;
const PAGE_BYTES_MAX: usize = 1 << 20;

/// The cursors of a watch. A cursor is identified by its first key.
#[derive(Debug)]
pub(super) struct Cursors {
    slots: BTreeMap<Bytes, Slot>,
    /// The cursors that may need a read.
    ready: BTreeSet<Bytes>,
    /// See [`Progress::unlisted`].
    unlisted: Option<Bytes>,
    /// See [`Progress::resolved_min`].
    resolved_min: u64,
    /// The interval between a cursor's confirmations, if they are requested.
    interval: Option<Duration>,
    /// The number of explicit requests for a confirmation, which also numbers them.
    requests: u64,
    /// The cursors, ordered by their freshness.
    by_resolved: BTreeSet<(u64, Bytes)>,
    by_sent_at: BTreeSet<(Duration, Bytes)>,
}

/// The part of the state that a position stores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    /// The cursors, in key order.
    pub(super) cursors: Vec<Cursor>,
    /// The first key whose current value is still to be delivered. It only rises.
    pub(super) unlisted: Option<Bytes>,
    /// The lowest [`Freshness::resolved`] that may be reported. It is above the last report, and
    /// not below any listed commit.
    pub(super) resolved_min: u64,
}

/// A store's proof that a cursor was up to date. The default proves nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Freshness {
    /// A resolved timestamp or, for raw keys, the cluster's time in milliseconds.
    pub(super) resolved: u64,
    /// The time on the client's clock before the request was sent.
    pub(super) sent_at: Duration,
    /// The last explicit request before that time.
    request: u64,
}

/// The conditions for a cursor's next confirmation. Either is sufficient.
#[derive(Clone, Copy, Debug, Default)]
struct NextConfirmation {
    /// The time of the next periodic confirmation.
    at: Duration,
    /// The last explicit request for one of the cursor's keys.
    request: u64,
}

/// A cursor and its transient state.
#[derive(Debug)]
struct Slot {
    cursor: Cursor,
    is_reading: bool,
    /// Whether the read in progress requests a confirmation.
    is_confirming: bool,
    /// The best confirmation that holds for all of the cursor's keys.
    freshness: Freshness,
    due: NextConfirmation,
    /// The cursors that wait at a merge for this one.
    waiters: BTreeSet<Bytes>,
}

impl Cursors {
    pub(super) fn new(progress: Progress, interval: Option<Duration>) -> Cursors {
        assert!(covered_range(&progress.cursors).is_some(), "{progress:?}");
        let mut cursors = Cursors {
            slots: BTreeMap::new(),
            ready: BTreeSet::new(),
            unlisted: progress.unlisted,
            resolved_min: progress.resolved_min,
            interval,
            requests: 0,
            by_resolved: BTreeSet::new(),
            by_sent_at: BTreeSet::new(),
        };
        for cursor in progress.cursors {
            cursors.insert(cursor, Freshness::default(), NextConfirmation::default());
        }
        cursors
    }

    pub(super) fn progress(&self) -> Progress {
        Progress {
            cursors: self.slots.values().map(|it| it.cursor.clone()).collect(),
            unlisted: self.unlisted.clone(),
            resolved_min: self.resolved_min,
        }
    }

    pub(super) fn is_listing(&self) -> bool {
        self.unlisted.is_some()
    }

    /// Returns a read to send, or `None` if every cursor is being read or waits at a merge.
    pub(super) fn next_read(&mut self, now: Duration) -> Option<Read> {
        loop {
            let start = self.ready.pop_first()?;
            let Some(slot) = self.slots.get(&start).filter(|slot| !slot.is_reading) else {
                continue;
            };
            if let Some(awaited) = self.merge_blocker(&slot.cursor) {
                self.slot(&awaited).waiters.insert(start);
                continue;
            }
            let read = self.build_read(slot, now);
            let slot = self.slot(&start);
            (slot.is_reading, slot.is_confirming) = (true, read.confirm);
            return Some(read);
        }
    }

    /// Applies the result of a read. Returns the cursors whose reads are now obsolete; the caller
    /// must discard their results.
    pub(super) fn on_page(&mut self, read: &Read, advance: Advance) -> Vec<Bytes> {
        let mut slot = self.remove(&read.cursor.start);
        assert!(slot.is_reading && slot.cursor == read.cursor, "{read:?}");
        if read.confirm {
            if let Some(resolved) = advance.resolved {
                slot.freshness = Freshness {
                    resolved: resolved.max(slot.freshness.resolved),
                    sent_at: read.sent_at,
                    request: read.request,
                };
            }
            // A cursor that is catching up asks again with its next read.
            if advance.resolved.is_some() || !advance.changes_position(&read.cursor) {
                slot.due.at = read.sent_at + self.interval.unwrap_or_default();
            }
        }
        let starts: Vec<_> = advance.cursors.iter().map(|it| it.start.clone()).collect();
        for cursor in advance.cursors {
            self.insert(cursor, slot.freshness, slot.due);
        }
        let mut obsolete = Vec::new();
        for boundary in starts.iter().chain([&read.cursor.end]) {
            self.maybe_join(boundary, &mut obsolete);
        }
        if let Some(listing) = advance.listing {
            self.on_listing(listing, &mut obsolete);
        }
        obsolete
    }

    /// Requests a confirmation for the cursor of a key. Returns the request's number and, like
    /// [`Cursors::on_page`], the obsolete reads.
    pub(super) fn request_confirmation(&mut self, key: &[u8]) -> (u64, Vec<Bytes>) {
        self.requests += 1;
        let mut obsolete = Vec::new();
        if let Some(start) = self.covering_start(key).cloned() {
            self.slot(&start).due.request = self.requests;
            if !self.slot(&start).is_confirming {
                self.restart(&start, &mut obsolete);
            }
        }
        (self.requests, obsolete)
    }

    /// Returns whether a key is listed, and was confirmed by a read issued after a request.
    pub(super) fn is_confirmed(&self, key: &[u8], request: u64) -> bool {
        self.covering_start(key).is_none_or(|start| {
            self.slots[start].freshness.request >= request
                && self.unlisted.as_deref().is_none_or(|first| key < first)
        })
    }

    /// Returns the lowest [`Freshness::sent_at`] of all cursors.
    pub(super) fn confirmed_at(&self) -> Duration {
        self.by_sent_at.first().expect("a cursor exists").0
    }

    /// Returns the lowest [`Freshness::resolved`] if it is new and may be reported.
    pub(super) fn take_resolved(&mut self) -> Option<u64> {
        let resolved = self.by_resolved.first()?.0;
        if self.is_listing() || resolved < self.resolved_min.max(1) {
            return None;
        }
        self.resolved_min = resolved.checked_add(1)?;
        Some(resolved)
    }

    fn build_read(&self, slot: &Slot, now: Duration) -> Read {
        let confirms = self.interval.is_some() && !self.is_listing();
        let confirm = confirms && slot.due.at <= now || slot.due.request > slot.freshness.request;
        let bounds = slot.cursor.bounds();
        let share = (PAGE_BUDGET_BYTES / self.slots.len()).clamp(PAGE_BYTES_MIN, PAGE_BYTES_MAX);
        let (wait, bytes_max) = match &self.unlisted {
            Some(key) if bounds.contains(key) => (Duration::ZERO, PAGE_BYTES_MAX),
            _ if confirm => (Duration::ZERO, share),
            _ if confirms => (slot.due.at.saturating_sub(now).min(WAIT_MAX), share),
            _ => (WAIT_MAX, share),
        };
        Read {
            cursor: slot.cursor.clone(),
            unlisted: self.unlisted.clone(),
            confirm,
            wait,
            bytes_max,
            sent_at: now,
            request: self.requests,
        }
    }

    /// Returns a cursor that has yet to reach the merge at the mark of `cursor`.
    fn merge_blocker(&self, cursor: &Cursor) -> Option<Bytes> {
        let region = Bounds::new(&cursor.anchor, cursor.region_end.as_ref()?);
        if planted(Mutant::MergeNotAwaited) {
            return None;
        }
        let first = self
            .covering_start(&cursor.anchor)
            .unwrap_or(&cursor.anchor);
        self.slots
            .range::<Bytes, _>(first..)
            .map(|(_, slot)| &slot.cursor)
            .take_while(|other| other.bounds().overlaps(&region))
            .find(|other| other.version() < cursor.version())
            .map(|other| other.start.clone())
    }

    /// Joins the cursors on both sides of a boundary if they are at the same record.
    fn maybe_join(&mut self, boundary: &Bytes, obsolete: &mut Vec<Bytes>) {
        let left = self.slots.range::<Bytes, _>(..boundary).next_back();
        let start = match (left, self.slots.get(boundary)) {
            (Some((start, left)), Some(right)) if left.cursor.is_at_same_record(&right.cursor) => {
                start.clone()
            }
            _ => return,
        };
        self.restart(&start, obsolete);
        self.restart(boundary, obsolete);
        let (left, right) = (self.remove(&start), self.remove(boundary));
        let freshness = Freshness {
            resolved: left.freshness.resolved.min(right.freshness.resolved),
            sent_at: left.freshness.sent_at.min(right.freshness.sent_at),
            request: left.freshness.request.min(right.freshness.request),
        };
        let due = NextConfirmation {
            at: left.due.at.min(right.due.at),
            request: left.due.request.max(right.due.request),
        };
        let cursor = Cursor {
            end: right.cursor.end,
            region_end: left.cursor.region_end.or(right.cursor.region_end),
            ..left.cursor
        };
        self.insert(cursor, freshness, due);
    }

    fn on_listing(&mut self, listing: Listing, obsolete: &mut Vec<Bytes>) {
        self.resolved_min = self.resolved_min.max(listing.commit_ts_max);
        let (_, last) = self.slots.last_key_value().expect("a cursor exists");
        self.unlisted = (listing.end != last.cursor.end).then_some(listing.end);
        let affected: Vec<Bytes> = match &self.unlisted {
            Some(key) => self.covering_start(key).into_iter().cloned().collect(),
            // The first confirmations are due, and waiting reads would delay them.
            None if self.interval.is_some() => self.slots.keys().cloned().collect(),
            None => Vec::new(),
        };
        for start in &affected {
            self.restart(start, obsolete);
        }
    }

    /// Abandons a cursor's read, if it has one.
    fn restart(&mut self, start: &Bytes, obsolete: &mut Vec<Bytes>) {
        if std::mem::take(&mut self.slot(start).is_reading) {
            obsolete.push(start.clone());
            self.ready.insert(start.clone());
        }
    }

    /// Returns the cursor that covers a key.
    fn covering_start(&self, key: &[u8]) -> Option<&Bytes> {
        let up_to_key = (Bound::Unbounded, Bound::Included(key));
        let (start, slot) = self.slots.range::<[u8], _>(up_to_key).next_back()?;
        slot.cursor.bounds().contains(key).then_some(start)
    }

    fn slot(&mut self, start: &Bytes) -> &mut Slot {
        self.slots.get_mut(start).expect("the cursor exists")
    }

    fn insert(&mut self, cursor: Cursor, freshness: Freshness, due: NextConfirmation) {
        let start = cursor.start.clone();
        let (resolved, sent_at) = (freshness.resolved, freshness.sent_at);
        self.by_resolved.insert((resolved, start.clone()));
        self.by_sent_at.insert((sent_at, start.clone()));
        self.ready.insert(start.clone());
        let slot = Slot {
            cursor,
            is_reading: false,
            is_confirming: false,
            freshness,
            due,
            waiters: BTreeSet::new(),
        };
        self.slots.insert(start, slot);
    }

    /// Removes a cursor, and schedules its waiters to be checked again.
    fn remove(&mut self, start: &Bytes) -> Slot {
        let mut slot = self.slots.remove(start).expect("the cursor exists");
        let (resolved, sent_at) = (slot.freshness.resolved, slot.freshness.sent_at);
        self.by_resolved.remove(&(resolved, start.clone()));
        self.by_sent_at.remove(&(sent_at, start.clone()));
        self.ready.extend(std::mem::take(&mut slot.waiters));
        slot
    }
}

#[cfg(test)]
mod tests;
