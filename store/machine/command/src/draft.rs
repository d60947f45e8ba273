//! Changes to a *draft*: the pages of a collection that is being built, to which no head refers yet.
//!
//! One page holds the draft's state, and begins with a revision that every change replaces. A change applies
//! only to the revision from which it was derived, so delayed and concurrent changes are harmless.

use bytes::Bytes;

use crate::effects::{PageChange, PageId};
use crate::value::PlacementTime;

/// One change to a draft. Its reply is a [`Verdict`](crate::effects::Verdict).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DraftChange {
    /// The engine key of the raw value that the draft will become.
    pub key: Bytes,
    /// The page that holds the state.
    pub state: PageId,
    /// The bytes with which that page must begin, or `None` if it must not exist.
    pub revision: Option<Bytes>,
    /// The region's time must be before this one, at which the draft's pages become garbage.
    pub valid_until: PlacementTime,
    /// The pages to write, including the new state.
    pub pages: Vec<PageChange>,
    /// The write of the key, if this change completes the draft.
    pub publication: Option<Publication>,
}

/// The write that makes a draft visible.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    /// The stored form of the head, or `None` if the collection has no elements.
    pub head: Option<Bytes>,
    /// Whether the whole change is refused if the key has a value.
    pub keeps_value: bool,
}

impl DraftChange {
    /// Returns the key without its kind.
    pub fn user_key(&self) -> Bytes {
        self.key.slice(self.key.len().min(1)..)
    }
}
