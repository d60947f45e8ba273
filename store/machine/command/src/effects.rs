//! The effects of Redis commands that a leader has evaluated.
//!
//! A leader evaluates commands against a snapshot, and proposes their writes together with a [`Check`]
//! for each key that they read. Every replica repeats the checks, and writes everything or nothing. An
//! entry is therefore correct by itself, whichever leader made it and whatever was applied in between.
//!
//! Keys in this module are raw user keys without a keyspace.

use bytes::Bytes;
use tinykv_keys::engine;

use crate::value::{Digest, PlacementTime};

/// The writes of one or more calls, with the conditions under which they are applied.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// The keys that were read.
    pub checks: Vec<Check>,
    /// The keys that are written, each once.
    pub changes: Vec<(Bytes, KeyChange)>,
    /// The receipts to write. None of them may exist yet or have expired.
    pub receipts: Vec<Receipt>,
    /// The earliest expiry of a hash field that was seen alive. The region's time must be before it.
    pub valid_until: Option<PlacementTime>,
}

/// A key, and its state when it was read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Check {
    /// The key.
    pub key: Bytes,
    /// The digest of the key's value, or `None` if it had none.
    pub digest: Option<Digest>,
}

/// The new state of a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyChange {
    /// The stored form of the string or of the collection's head, or `None` to remove the key.
    pub stored: Option<Bytes>,
    /// The pages that change with it.
    pub pages: Vec<PageChange>,
    /// The names of Redis's keyspace events for the change, in order and separated by spaces. It may be
    /// empty for a plain put or delete.
    pub events: Bytes,
}

/// The new contents of a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PageChange {
    /// The page.
    pub id: PageId,
    /// The contents, or `None` to remove the page.
    pub contents: Option<Bytes>,
}

/// Distinguishes a collection from earlier ones under the same key. A generation is never used again,
/// so pages stay garbage once no live head, lock or [draft](crate::draft) refers to them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Generation(pub u64);

/// Identifies a page among those of one key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PageId {
    /// The collection.
    pub generation: Generation,
    /// The page's number in the collection; less than `u64::MAX`.
    pub number: u64,
}

/// Identifies a call, and all repetitions of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallId {
    /// The region time from which no copy of the call is applied, and its receipt is dropped.
    pub deadline: PlacementTime,
    /// A random number.
    pub nonce: u64,
}

/// The proof that a call was executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The key by which the call is routed.
    pub home: Bytes,
    /// The call.
    pub call: CallId,
    /// The encoded response, or nothing if it was too large to keep.
    pub response: Bytes,
}

/// The result of applying [`Effects`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Everything was written.
    Applied,
    /// This key has changed since it was read. Nothing was written.
    Changed(Bytes),
    /// A call was executed before, a call or a hash field has expired, or a new journal needs the whole
    /// of a paged string. Nothing was written.
    Outdated,
}

/// Pages of a collection that no longer exists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Garbage {
    /// The collection's key.
    pub key: Bytes,
    /// The collection.
    pub generation: Generation,
    /// The pages to remove one by one. If this is empty, all pages are removed as a range.
    pub numbers: Vec<u64>,
}

impl Effects {
    /// Returns the keys that are checked or written. A key may appear twice.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let checked = self.checks.iter().map(|check| &check.key);
        checked.chain(self.changes.iter().map(|(key, _)| key))
    }
}

impl KeyChange {
    /// Maximum length of [`KeyChange::events`] in bytes.
    pub const EVENTS_BYTES_MAX: usize = 255;
}

impl Generation {
    /// Creates a collection's generation from random bits. The highest bit is set, because the lower
    /// half of the range holds [staged pages](crate::locking::Locking::Stage).
    pub fn from_random(bits: u64) -> Generation {
        Generation(bits | 1 << 63)
    }
}

impl PageId {
    /// Returns the engine key of this page of `key`.
    pub fn engine_key(self, key: &[u8]) -> Bytes {
        engine::page(key, self.generation.0, self.number).into()
    }
}

impl CallId {
    /// Returns the engine key of the call's receipt.
    pub fn engine_key(self, home: &[u8]) -> Bytes {
        engine::receipt(home, self.deadline.0, self.nonce).into()
    }
}
