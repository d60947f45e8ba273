//! One read of a cursor, and its effect.

use std::time::Duration;

use bytes::Bytes;

use super::cursor::Cursor;

/// A read to send. The first five fields are those of the protocol's `Follow`.
#[derive(Clone, Debug)]
pub(super) struct Read {
    pub(super) cursor: Cursor,
    pub(super) unlisted: Option<Bytes>,
    pub(super) confirm: bool,
    pub(super) wait: Duration,
    pub(super) bytes_max: usize,
    /// The time at which the read was issued.
    pub(super) sent_at: Duration,
    /// The number of explicit requests for a confirmation before that time.
    pub(super) request: u64,
}

/// The validated effect of a page on its cursor.
#[derive(Debug)]
pub(super) struct Advance {
    /// The cursors that replace the one that was read.
    pub(super) cursors: Vec<Cursor>,
    pub(super) listing: Option<Listing>,
    /// The resolved timestamp or, for raw keys, the cluster's time in milliseconds up to which the
    /// page is complete. `None` if the page confirms nothing.
    pub(super) resolved: Option<u64>,
}

/// The extent of the current values in a page.
#[derive(Debug)]
pub(super) struct Listing {
    /// The end of the listed keys, exclusive; empty means unbounded.
    pub(super) end: Bytes,
    /// The latest commit on those keys.
    pub(super) commit_ts_max: u64,
}

impl Advance {
    /// Returns whether the page changes the position of a watch that read from `cursor`.
    pub(super) fn changes_position(&self, cursor: &Cursor) -> bool {
        self.listing.is_some() || self.cursors != std::slice::from_ref(cursor)
    }
}
