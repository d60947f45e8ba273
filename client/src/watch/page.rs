//! Validates the responses of stores and converts them into changes and cursors.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use tinykv_keys::Bounds;
use tinykv_proto::feed::{self, Family, ending};

use super::cursor::{Cursor, covered_range};
use super::error::{WatchError, ensure};
use super::position::Keys;
use super::read::{Advance, Listing, Read};
use super::{Change, ChangeKind};
use crate::Timestamp;

/// The end of the year 9999, which replaces a time that the platform cannot represent.
const TIME_MAX: Duration = Duration::from_secs(253_402_300_799);

/// The result of a read.
#[derive(Debug)]
pub(super) struct Page {
    /// The writes, followed by `listed` current values. Keys have no keyspace prefix.
    pub(super) changes: Vec<Change>,
    pub(super) listed: usize,
    /// The values that are still to be fetched, each with its index in `changes`.
    pub(super) long_values: Vec<(usize, feed::LongValue)>,
    pub(super) advance: Advance,
    pub(super) clock: ClusterClock,
}

/// A reading of the cluster's clock.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ClusterClock {
    /// The cluster's time, in milliseconds since the Unix epoch.
    pub(super) time_ms: u64,
    /// The time on the client's clock at which the reading arrived.
    pub(super) received_at: Duration,
}

impl Page {
    /// Converts the response to a read, which arrived at `now`.
    pub(super) fn parse(
        keys: &Keys,
        read: &Read,
        response: feed::ReadFeedResponse,
        now: Duration,
    ) -> Result<Page, WatchError> {
        let bounds = read.cursor.bounds();
        let cursors: Vec<Cursor> = response.cursors.iter().map(Cursor::from).collect();
        let is_tiled = covered_range(&cursors) == Some(bounds);
        ensure(is_tiled, "the cursors do not cover the requested keys")?;
        let are_requested = response.changes.iter().all(|it| is_requested(read, it));
        ensure(are_requested, "a change is outside the requested keys")?;
        let (listing, values) = match response.listing {
            Some(listing) => (Some(check_listing(read, &listing)?), listing.values),
            None => (None, Vec::new()),
        };
        let listed = values.len();
        let mut changes = Vec::with_capacity(response.changes.len() + listed);
        let mut long_values = Vec::new();
        for change in response.changes.into_iter().chain(values) {
            if change.long_value_of != 0 {
                let (key, start_ts) = (change.key.clone(), change.long_value_of);
                long_values.push((changes.len(), feed::LongValue { key, start_ts }));
            }
            changes.push(change_from_proto(keys, change));
        }
        let resolved = match keys.family {
            Family::Transactional => nonzero(response.resolved),
            // The store read its clock at most one round trip after the request was sent.
            Family::Raw => response.is_current.then(|| {
                let round_trip_ms = ceil_ms(now.saturating_sub(read.sent_at));
                response.time_ms.saturating_sub(round_trip_ms)
            }),
        };
        Ok(Page {
            changes,
            listed,
            long_values,
            advance: Advance {
                cursors,
                listing,
                resolved,
            },
            clock: ClusterClock {
                time_ms: response.time_ms,
                received_at: now,
            },
        })
    }
}

impl ClusterClock {
    /// Estimates the cluster's time when the client's clock shows `now`. The estimate lags by the
    /// time that the reading took to arrive.
    pub(super) fn at(self, now: Duration) -> SystemTime {
        let elapsed_ms = now.saturating_sub(self.received_at).as_millis() as u64;
        system_time(self.time_ms.saturating_add(elapsed_ms))
    }
}

/// Copies the bytes, so that a cursor does not keep the buffer of a whole page alive.
impl From<&feed::Cursor> for Cursor {
    fn from(cursor: &feed::Cursor) -> Cursor {
        Cursor {
            start: Bytes::copy_from_slice(&cursor.start_key),
            end: Bytes::copy_from_slice(&cursor.end_key),
            anchor: Bytes::copy_from_slice(&cursor.anchor),
            mark: Bytes::copy_from_slice(&cursor.mark),
            region_end: cursor.region_end.as_deref().map(Bytes::copy_from_slice),
        }
    }
}

impl From<&Cursor> for feed::Cursor {
    fn from(cursor: &Cursor) -> feed::Cursor {
        feed::Cursor {
            start_key: cursor.start.clone(),
            end_key: cursor.end.clone(),
            anchor: cursor.anchor.clone(),
            mark: cursor.mark.clone(),
            region_end: cursor.region_end.clone(),
        }
    }
}

/// Returns the error for a store's reason to end a watch.
pub(super) fn to_watch_error(ending: feed::Ending) -> WatchError {
    let message = ending.message;
    match ending::Reason::try_from(ending.reason) {
        Ok(ending::Reason::HistoryGone) => WatchError::HistoryGone { message },
        Ok(ending::Reason::Denied) => WatchError::Denied { message },
        Ok(ending::Reason::Disabled) => WatchError::Disabled { message },
        // The cluster is closed, or this client does not know the reason.
        _ => crate::Error::unsent(crate::Reason::Refused { message }).into(),
    }
}

pub(super) fn system_time(unix_ms: u64) -> SystemTime {
    let time = SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(unix_ms));
    time.unwrap_or_else(|| SystemTime::UNIX_EPOCH + TIME_MAX)
}

/// Returns a duration in milliseconds, rounded up.
pub(super) fn ceil_ms(duration: Duration) -> u64 {
    duration.as_nanos().div_ceil(1_000_000) as u64
}

fn is_requested(read: &Read, change: &feed::Change) -> bool {
    let bounds = read.cursor.bounds();
    bounds.contains(&change.key)
        && change.end_key.as_ref().is_none_or(|end| {
            let deleted = Bounds::new(&change.key, end);
            !deleted.is_empty() && bounds.encloses(&deleted)
        })
}

fn check_listing(read: &Read, listing: &feed::Listing) -> Result<Listing, WatchError> {
    let (bounds, end) = (read.cursor.bounds(), &listing.end_key);
    let fits = read.unlisted.as_ref().is_some_and(|start| {
        let listed = Bounds::new(start, end);
        let is_value = |it: &feed::Change| it.end_key.is_none() && listed.contains(&it.key);
        bounds.contains(start)
            && bounds.encloses(&listed)
            && (end.is_empty() || start <= end)
            && listing.values.iter().all(is_value)
    });
    ensure(fits, "a listing is outside the requested keys")?;
    Ok(Listing {
        end: Bytes::copy_from_slice(end),
        commit_ts_max: listing.commit_ts_max,
    })
}

fn change_from_proto(keys: &Keys, change: feed::Change) -> Change {
    let expires_at = nonzero(change.expires_at_ms).map(system_time);
    let kind = match (change.end_key, change.value) {
        (Some(end), _) => ChangeKind::DeleteRange {
            end: keys.keyspace.strip_bound_prefix(end),
        },
        (None, None) => ChangeKind::Delete,
        (None, Some(value)) if change.collection.is_empty() => {
            ChangeKind::Put { value, expires_at }
        }
        (None, Some(_)) => ChangeKind::Collection {
            type_name: change.collection,
            expires_at,
        },
    };
    Change {
        key: keys.keyspace.strip_bound_prefix(change.key),
        kind,
        commit: nonzero(change.commit_ts).map(Timestamp),
        applied_at: nonzero(change.region_time_ms).map(system_time),
        events: change.events,
    }
}

fn nonzero(number: u64) -> Option<u64> {
    (number != 0).then_some(number)
}

#[cfg(test)]
mod tests;
