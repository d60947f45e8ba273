//! The keys that expire next, within a limit of memory.
//!
//! Timers come from the feed's changes and from *listings*, which scan all keys page by page. A page is
//! newer than all changes that were delivered before it was requested. Later changes take precedence
//! over it, so each timer is right once the feed has caught up.
//!
//! At the limit, the latest timers are dropped. The earliest dropped expiry is the *horizon*, and
//! another listing must finish before it.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use tinykv_command::value::PlacementTime;

/// The memory of a timer apart from its key.
const TIMER_COST_BYTES: usize = 224;

/// The size of the changes during one page at which the feed must wait for that page.
const CHANGED_BYTES_MAX: usize = 4 << 20;

/// Time by which a listing precedes the horizon, in addition to twice the duration of the last one.
const LISTING_LEAD_MS: u64 = 5_000;

/// Minimum time between two listings.
const LISTING_PAUSE_MS: u64 = 500;

/// The expiries of raw keys.
#[derive(Debug, Default)]
pub(super) struct Timers {
    by_key: BTreeMap<Bytes, Timer>,
    /// The timers that are not being checked, by [`Timer::due`].
    waiting: BTreeSet<(PlacementTime, Bytes)>,
    last_serial: u64,
    bytes: usize,
    bytes_max: usize,
    /// The earliest expiry that was dropped since the last listing began.
    horizon: Option<PlacementTime>,
    listing: Listing,
    /// The changes since a page was requested; `None` if no page is awaited.
    changed: Option<ChangedKeys>,
}

/// A timer that is due. It is void once its key has changed.
#[derive(Clone, Debug)]
pub(super) struct DueTimer {
    pub(super) key: Bytes,
    serial: u64,
}

#[derive(Clone, Copy, Debug)]
struct Timer {
    expires_at: PlacementTime,
    /// The time of the next check; not before `expires_at`.
    due: PlacementTime,
    /// Distinguishes the timer from earlier ones of its key.
    serial: u64,
}

/// The state of the latest listing.
#[derive(Clone, Copy, Debug, Default)]
enum Listing {
    #[default]
    NotBegun,
    Running {
        began: PlacementTime,
        /// The horizon before this listing.
        deadline: Option<PlacementTime>,
    },
    Finished {
        began: PlacementTime,
        ended: PlacementTime,
    },
}

#[derive(Debug, Default)]
struct ChangedKeys {
    keys: BTreeSet<Bytes>,
    ranges: Vec<Range<Bytes>>,
    bytes: usize,
}

impl Timers {
    pub(super) fn new(bytes_max: usize) -> Timers {
        Timers {
            bytes_max,
            ..Timers::default()
        }
    }

    pub(super) fn len(&self) -> usize {
        self.by_key.len()
    }

    /// Returns whether there is room for more of the feed's changes.
    pub(super) fn can_accept_changes(&self) -> bool {
        self.changed
            .as_ref()
            .is_none_or(|it| it.bytes < CHANGED_BYTES_MAX)
    }

    /// Handles a write or delete. Returns whether the value that it replaced had expired by `applied_at`.
    pub(super) fn on_change(
        &mut self,
        key: &[u8],
        expires_at: Option<PlacementTime>,
        applied_at: PlacementTime,
    ) -> bool {
        self.record_change(key);
        let old = self.remove(key);
        if let Some(expires_at) = expires_at {
            self.insert(key, expires_at);
        }
        old.is_some_and(|old| old.expires_at <= applied_at)
    }

    /// Handles a range delete. An empty `end` means unbounded.
    pub(super) fn on_range_delete(&mut self, start: &[u8], end: &[u8]) {
        let range = Bytes::copy_from_slice(start)..Bytes::copy_from_slice(end);
        while let Some((key, _)) = self.by_key.range(range.start.clone()..).next()
            && covers(&range, key)
        {
            self.remove(&key.clone());
        }
        if let Some(changed) = &mut self.changed {
            changed.bytes += timer_bytes(start) + end.len();
            changed.ranges.push(range);
        }
    }

    /// Returns the time at which the next timer is due.
    pub(super) fn next_due(&self) -> Option<PlacementTime> {
        self.waiting.first().map(|(due, _)| *due)
    }

    /// Takes a timer to check. Pass it to [`Timers::postpone`] or [`Timers::expire`] afterwards.
    pub(super) fn take_due(&mut self, now: PlacementTime) -> Option<DueTimer> {
        self.next_due().filter(|due| *due <= now)?;
        let (_, key) = self.waiting.pop_first()?;
        let serial = self.by_key[&key].serial;
        Some(DueTimer { key, serial })
    }

    /// Schedules another check of a key that may still exist.
    pub(super) fn postpone(&mut self, due: DueTimer, until: PlacementTime) {
        if let Some(timer) = self.timer_of(&due) {
            timer.due = until;
            self.waiting.insert((until, due.key));
        }
    }

    /// Returns whether a key has expired. A read must have found it missing, and all changes before that
    /// read must have been handled.
    pub(super) fn expire(&mut self, due: &DueTimer) -> bool {
        let is_unchanged = self.timer_of(due).is_some();
        if is_unchanged {
            self.record_change(&due.key);
            self.remove(&due.key);
        }
        is_unchanged
    }

    /// Begins a listing if one is needed now. Returns whether it did.
    pub(super) fn maybe_begin_listing(&mut self, now: PlacementTime) -> bool {
        let begins = match (self.listing, self.horizon) {
            (Listing::NotBegun, _) => true,
            (Listing::Finished { began, ended }, Some(horizon)) => {
                let lead_ms = LISTING_LEAD_MS + 2 * ended.0.saturating_sub(began.0);
                now.plus_ms(lead_ms) >= horizon && now >= ended.plus_ms(LISTING_PAUSE_MS)
            }
            _ => false,
        };
        if begins {
            self.listing = Listing::Running {
                began: now,
                deadline: self.horizon.take(),
            };
        }
        begins
    }

    /// Notes that a page is about to be requested.
    pub(super) fn begin_page(&mut self) {
        self.changed = Some(ChangedKeys::default());
    }

    /// Adds the expiries of the requested page.
    pub(super) fn on_page(&mut self, page: Vec<(Bytes, PlacementTime)>) {
        let changed = self.changed.take().expect("a page was requested");
        for (key, expires_at) in page {
            let is_known = self.by_key.contains_key(&key)
                || changed.keys.contains(&key)
                || changed.ranges.iter().any(|range| covers(range, &key));
            if !is_known {
                self.insert(&key, expires_at);
            }
        }
    }

    /// Ends the listing, unless it is too late to prevent a loss.
    pub(super) fn end_listing(&mut self, now: PlacementTime) {
        self.changed = None;
        if let Listing::Running { began, .. } = self.listing
            && !self.may_have_missed_expiry(now)
        {
            self.listing = Listing::Finished { began, ended: now };
        }
    }

    /// Returns whether a key whose timer was dropped may have expired.
    pub(super) fn may_have_missed_expiry(&self, now: PlacementTime) -> bool {
        let deadline = match self.listing {
            Listing::Running { deadline, .. } => deadline,
            _ => None,
        };
        deadline
            .into_iter()
            .chain(self.horizon)
            .any(|time| time <= now)
    }

    fn timer_of(&mut self, due: &DueTimer) -> Option<&mut Timer> {
        self.by_key
            .get_mut(&due.key)
            .filter(|timer| timer.serial == due.serial)
    }

    fn record_change(&mut self, key: &[u8]) {
        if let Some(changed) = &mut self.changed
            && changed.keys.insert(Bytes::copy_from_slice(key))
        {
            changed.bytes += timer_bytes(key);
        }
    }

    fn insert(&mut self, key: &[u8], expires_at: PlacementTime) {
        // A slice would keep its whole page in memory.
        let key = Bytes::copy_from_slice(key);
        self.last_serial += 1;
        self.bytes += timer_bytes(&key);
        self.waiting.insert((expires_at, key.clone()));
        self.by_key.insert(
            key,
            Timer {
                expires_at,
                due: expires_at,
                serial: self.last_serial,
            },
        );
        while self.bytes > self.bytes_max
            && let Some((_, key)) = self.waiting.pop_last()
        {
            let dropped = self.remove(&key).map(|timer| timer.expires_at);
            self.horizon = self.horizon.into_iter().chain(dropped).min();
        }
    }

    fn remove(&mut self, key: &[u8]) -> Option<Timer> {
        let (key, timer) = self.by_key.remove_entry(key)?;
        self.bytes -= timer_bytes(&key);
        self.waiting.remove(&(timer.due, key));
        Some(timer)
    }
}

fn timer_bytes(key: &[u8]) -> usize {
    TIMER_COST_BYTES + key.len()
}

fn covers(range: &Range<Bytes>, key: &Bytes) -> bool {
    range.start <= *key && (range.end.is_empty() || *key < range.end)
}

#[cfg(test)]
mod tests;
