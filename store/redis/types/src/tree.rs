//! The counted B+tree that holds a collection.
//!
//! A tree is a sequence of entries, each with a name and a value. Links count the entries below them, so
//! an entry is found by its name or by its position in logarithmic time. The root lies in the key's own
//! record, the *head*. Other nodes, and names and values longer than a quarter of a page, are pages.
//! Pages are read only by number, and a number is used once in a generation.
//!
//! ```text
//! head's payload = format:u8 revision:u64 next_page counter_count counter* root
//! ```
//!
//! The revision is little-endian, and the numbers after it are varints. The collection's size in bytes
//! is the sum over the root's items.

mod check;
mod edit;
mod node;
mod read;

use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::effects::{Generation, PageId};
use tinykv_command::value::{Collection, CollectionKind, PlacementTime, StoredValue};
use tinykv_keys::VALUE_BYTES_MAX;

use crate::context::Context;
use crate::failure::Outcome;
use crate::state::Key;
use crate::varint;

pub(crate) use node::{Entry, Node, Part};
pub(crate) use read::{Direction, Handle};

/// The version of the head's format.
const FORMAT: u8 = 1;

/// The size from which a collection refuses to grow.
pub(crate) const COLLECTION_BYTES_MAX: u64 = 4 << 30;

/// Maximum length of a name or a value: an element, with room for the bytes that its type adds.
pub(crate) const PART_BYTES_MAX: usize = VALUE_BYTES_MAX + 2048;

/// The number of leading bytes of a part that can always be read without its page.
const PREFIX_BYTES_MIN: usize = 20;

/// The number of [`Tree::counters`].
const COUNTERS: usize = 7;

/// The name and the value of an entry outside a tree.
pub(crate) type OwnedEntry = (Bytes, Bytes);

/// A copy of a collection's head. Changes to it take effect with [`Context::save`].
#[derive(Clone, Debug)]
pub(crate) struct Tree {
    pub(crate) key: Key,
    pub(crate) collection: Collection,
    /// The key's expiry.
    pub(crate) expires_at: Option<PlacementTime>,
    /// Random bits that are drawn again at each change.
    pub(crate) revision: u64,
    /// Numbers whose meaning the collection's type defines.
    pub(crate) counters: [u64; COUNTERS],
    /// Whether this copy differs from the key's value.
    pub(crate) is_changed: bool,
    /// The lowest page number that was never used.
    next_page: u64,
    /// The value of `next_page` in the source. Later pages exist only in the workspace.
    stored_pages: u64,
    root: Arc<Node>,
}

impl Tree {
    /// Creates an empty tree of a new generation, without expiry.
    pub(crate) fn new(cx: &mut Context<'_>, key: Key, kind: CollectionKind) -> Tree {
        let generation = Generation::from_random(cx.state.random.bits());
        Tree {
            key,
            collection: Collection {
                kind,
                generation,
                empty_at: None,
            },
            expires_at: None,
            revision: 0,
            counters: [0; COUNTERS],
            is_changed: false,
            next_page: 0,
            stored_pages: 0,
            root: Arc::default(),
        }
    }

    /// Decodes a head. Returns `None` if it is malformed.
    pub(crate) fn decode(key: Key, head: &StoredValue) -> Option<Tree> {
        let (revision, mut input) = head.payload.strip_prefix(&[FORMAT])?.split_first_chunk()?;
        let [next_page, counter_count] = varint::take_array(&mut input)?;
        let mut counters = [0; COUNTERS];
        for counter in counters.get_mut(..usize::try_from(counter_count).ok()?)? {
            *counter = varint::take(&mut input)?;
        }
        let tree = Tree {
            key,
            collection: head.collection?,
            expires_at: head.expires_at,
            revision: u64::from_le_bytes(*revision),
            counters,
            is_changed: false,
            next_page,
            stored_pages: next_page,
            root: Arc::new(Node::decode(input)?),
        };
        (next_page < 1 << 63 && !tree.is_absent()).then_some(tree)
    }

    /// Encodes the head.
    pub(crate) fn encode(&self) -> StoredValue {
        let mut out = Vec::with_capacity(self.encoded_len_max());
        out.push(FORMAT);
        out.extend_from_slice(&self.revision.to_le_bytes());
        varint::put(&mut out, self.next_page);
        varint::put(&mut out, self.used_counters().len() as u64);
        for counter in self.used_counters() {
            varint::put(&mut out, *counter);
        }
        self.root.encode(&mut out);
        StoredValue {
            collection: Some(self.collection),
            paged: None,
            expires_at: self.expires_at,
            payload: out.into(),
        }
    }

    /// Returns an upper bound for the length of the head's payload.
    pub(crate) fn encoded_len_max(&self) -> usize {
        20 + 10 * self.used_counters().len() + self.root.encoded_len()
    }

    /// Returns the number of entries.
    pub(crate) fn len(&self) -> u64 {
        self.root.totals.count
    }

    /// Returns the size of the entries in bytes.
    pub(crate) fn size(&self) -> u64 {
        self.root.totals.bytes
    }

    /// Returns whether the tree stands for a missing key. Only a stream exists without entries.
    pub(crate) fn is_absent(&self) -> bool {
        self.len() == 0 && self.collection.kind != CollectionKind::Stream
    }

    /// Unwraps something that a whole tree has, and reports damage if it is missing.
    pub(crate) fn require<T>(&self, cx: &Context<'_>, found: Option<T>) -> Outcome<T> {
        found.ok_or_else(|| cx.damage_failure(self.key))
    }

    /// Reports damage unless a condition holds that is true of every whole tree.
    pub(crate) fn expect(&self, cx: &Context<'_>, condition: bool) -> Outcome<()> {
        self.require(cx, condition.then_some(()))
    }

    fn used_counters(&self) -> &[u64] {
        let last = self.counters.iter().rposition(|counter| *counter != 0);
        &self.counters[..last.map_or(0, |last| last + 1)]
    }

    fn page_id(&self, number: u64) -> PageId {
        PageId {
            generation: self.collection.generation,
            number,
        }
    }
}

#[cfg(test)]
mod tests;
