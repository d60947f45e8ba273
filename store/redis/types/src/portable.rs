//! Collections as sequences of elements, for backups, exports and imports.
//!
//! A [`Chunk`] is a bounded run of [`Element`]s. Neither it nor its encoding depends on heads or pages.
//! [`read`] takes chunks from stored records. A [`Request`] dumps, compares or loads a chunk as a unit,
//! through commands that are not offered to Redis's clients or to scripts.
//! A collection of several chunks is built in a [`draft`], so that it appears whole or not at all.

mod codec;
pub mod draft;
pub(crate) mod dump;
mod element;
pub(crate) mod load;
pub(crate) mod request;
mod validator;

use tinykv_command::value::{CollectionKind, PlacementTime};

pub use dump::read;
pub use element::{Element, EntryId};
pub use load::OnConflict;
pub use request::{Answer, Request, convert_expiries};
pub use validator::Validator;

/// A chunk ends with the element that reaches either limit, so that loading it takes one short turn.
const CHUNK_ELEMENTS: usize = 512;
const CHUNK_BYTES: usize = 256 << 10;

/// Consecutive elements of a collection.
#[derive(Clone, Debug, PartialEq)]
pub struct Chunk {
    /// The collection's type.
    pub kind: CollectionKind,
    /// The expiry of the collection's key.
    pub expires_at: Option<PlacementTime>,
    /// The number of elements in earlier chunks.
    pub offset: u64,
    /// Whether no chunk follows.
    pub is_last: bool,
    /// The elements. Those of a hash may have expired.
    pub elements: Vec<Element>,
}

impl Chunk {
    /// Returns the offset of the next chunk.
    pub fn end(&self) -> u64 {
        self.offset.saturating_add(self.elements.len() as u64)
    }

    /// Returns the total [size](Element::size) of the elements.
    pub fn size(&self) -> usize {
        self.elements.iter().map(Element::size).sum()
    }

    /// Returns whether the chunk is a whole collection that any store can load as one unit.
    pub fn is_small_collection(&self) -> bool {
        self.offset == 0
            && self.is_last
            && self.elements.len() <= CHUNK_ELEMENTS
            && self.size() <= 2 * CHUNK_BYTES
    }

    /// Returns whether a draft accepts this chunk [joined](Chunk::join) with one more.
    pub fn has_room(&self) -> bool {
        // Each of these may change another page.
        let is_scattered = |it: &Element| {
            matches!(
                it,
                Element::Group { .. } | Element::Consumer { .. } | Element::Pending { .. }
            )
        };
        !self.is_last && self.size() < CHUNK_BYTES && !self.elements.iter().any(is_scattered)
    }

    /// Appends the next chunk.
    pub fn join(&mut self, mut next: Chunk) {
        self.elements.append(&mut next.elements);
        self.is_last = next.is_last;
    }

    /// Returns an empty chunk at the end of this one.
    pub fn tail(&self) -> Chunk {
        Chunk {
            offset: self.end(),
            elements: Vec::new(),
            ..*self
        }
    }

    /// Divides the chunk into one or more that are small enough to load.
    pub fn split(self) -> Vec<Chunk> {
        let empty = |offset| Chunk {
            offset,
            is_last: false,
            elements: Vec::new(),
            ..self
        };
        let (mut chunks, mut current, mut bytes) = (Vec::new(), empty(self.offset), 0);
        for element in self.elements {
            if current.elements.len() >= CHUNK_ELEMENTS || bytes >= CHUNK_BYTES {
                let next = empty(current.end());
                chunks.push(std::mem::replace(&mut current, next));
                bytes = 0;
            }
            bytes += element.size();
            current.elements.push(element);
        }
        current.is_last = self.is_last;
        chunks.push(current);
        chunks
    }

    /// Checks everything that does not depend on the earlier chunks.
    ///
    /// # Errors
    /// Returns a description of the first fault.
    pub fn check(&self) -> Result<(), &'static str> {
        let mut last_id = EntryId::default();
        for (index, element) in self.elements.iter().enumerate() {
            match element {
                _ if element.kind() != self.kind => return Err("it has elements of another type"),
                Element::Stream { .. } if self.offset > 0 || index > 0 => {
                    return Err("the stream's counters must come first");
                }
                Element::Entry { id, .. } if *id <= last_id => {
                    return Err("the ids of entries must ascend from 0-1");
                }
                Element::Entry { id, .. } => last_id = *id,
                _ => {}
            }
            element.check()?;
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests;
