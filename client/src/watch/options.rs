//! The description of a watch.

use std::time::Duration;

use bytes::Bytes;
use tinykv_proto::feed::Family;

use super::Position;
use crate::Error;
use crate::range::prefix_end;

/// The keys to watch, and the options of the watch.
#[derive(Clone, Debug)]
#[must_use]
pub struct Watch {
    pub(super) start: Start,
    pub(super) with_values: bool,
    pub(super) keys_only: bool,
    pub(super) page_bytes: u32,
    resolved_every: Option<Duration>,
    confirmed_every: Option<Duration>,
}

/// The point at which a watch starts.
#[derive(Clone, Debug)]
pub(super) enum Start {
    /// The present, for a range of keys without their keyspace prefix.
    Now { start: Bytes, end: Bytes },
    /// A position of an earlier watch.
    After(Box<Position>),
}

impl Watch {
    /// Watches one key.
    pub fn key(key: impl Into<Bytes>) -> Watch {
        let key = key.into();
        let end = [&key[..], &[0]].concat();
        Watch::range(key, end)
    }

    /// Watches the keys that begin with `prefix`. An empty prefix selects all keys.
    pub fn prefix(prefix: impl Into<Bytes>) -> Watch {
        let prefix = prefix.into();
        let end = prefix_end(&prefix);
        Watch::range(prefix, end)
    }

    /// Watches the keys from `start` up to `end`, exclusive. An empty end means unbounded.
    pub fn range(start: impl Into<Bytes>, end: impl Into<Bytes>) -> Watch {
        let (start, end) = (start.into(), end.into());
        Watch::new(Start::Now { start, end })
    }

    /// Continues after a position, with its range and options. Options set on the result replace
    /// those of the position, except that [`Watch::with_values`] has no effect.
    pub fn resume(position: Position) -> Watch {
        Watch::new(Start::After(Box::new(position)))
    }

    fn new(start: Start) -> Watch {
        Watch {
            start,
            with_values: false,
            keys_only: false,
            page_bytes: u32::MAX,
            resolved_every: None,
            confirmed_every: None,
        }
    }

    /// Also delivers the current values, in key order and among the first changes. Each value is
    /// exact at its place in the feed, so it may repeat the key's last change. The values are not
    /// one snapshot.
    pub fn with_values(mut self) -> Watch {
        self.with_values = true;
        self
    }

    /// Leaves the values of all puts empty.
    pub fn keys_only(mut self) -> Watch {
        self.keys_only = true;
        self
    }

    /// Ends each batch at about this size instead of 1 MiB, the maximum. A batch still holds at least
    /// one atomic write or current value. Positions do not store this option.
    pub fn page_bytes(mut self, bytes: u32) -> Watch {
        self.page_bytes = bytes.max(1);
        self
    }

    /// Requests [`Batch::resolved`](super::Batch::resolved) at this interval, which is at least
    /// 1 ms. Each request wakes the watched regions. A raw client refuses this option.
    pub fn resolved_every(mut self, interval: Duration) -> Watch {
        self.resolved_every = Some(interval);
        self
    }

    /// Requests [`Batch::current_at`](super::Batch::current_at) at this interval, which is at least
    /// 1 ms. Each request wakes the watched regions. A transaction client refuses this option.
    pub fn confirmed_every(mut self, interval: Duration) -> Watch {
        self.confirmed_every = Some(interval);
        self
    }

    /// Returns the interval between confirmations in milliseconds, if one was requested.
    pub(super) fn interval_ms(&self, family: Family) -> Result<Option<u32>, Error> {
        match (family, self.confirmed_every, self.resolved_every) {
            (Family::Raw, interval, None) | (Family::Transactional, None, interval) => {
                Ok(interval.map(|it| u32::try_from(it.as_millis().max(1)).unwrap_or(u32::MAX)))
            }
            (Family::Raw, ..) => Err(Error::bad_request(
                "raw keys have no resolved timestamps; use `confirmed_every`",
            )),
            (Family::Transactional, ..) => Err(Error::bad_request(
                "`confirmed_every` is for raw keys; use `resolved_every`",
            )),
        }
    }
}
