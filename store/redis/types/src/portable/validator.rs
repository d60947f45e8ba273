//! Finds every reason for which a store would refuse the elements of a collection.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::codec::STRINGS_MAX;
use super::load::NO_OWNER;
use super::{Chunk, Element, EntryId};
use crate::tree::{COLLECTION_BYTES_MAX, PART_BYTES_MAX};

pub(super) const TOO_LARGE: &str = "the collection exceeds 4 GiB, the most allowed for one key";

/// Maximum number of fields and values in an entry. It leaves room for the rest of the entry's chunk.
const WORDS_MAX: usize = STRINGS_MAX - (32 << 10);

/// Checks the chunks of one collection, in their order.
#[derive(Debug, Default)]
pub struct Validator {
    /// The sum of [`Element::stored_size_min`] so far.
    size: u64,
    last_id: EntryId,
    /// The consumers of each group. The names are copies, which keep no chunk in memory.
    groups: BTreeMap<Vec<u8>, BTreeSet<Vec<u8>>>,
}

impl Validator {
    /// Checks the next chunk.
    ///
    /// # Errors
    /// Returns a description of the first fault.
    pub fn admit(&mut self, chunk: &Chunk) -> Result<(), &'static str> {
        chunk.check()?;
        for element in &chunk.elements {
            self.size += element.stored_size_min();
            match element {
                _ if self.size > COLLECTION_BYTES_MAX => return Err(TOO_LARGE),
                Element::Entry { id, .. } if *id <= self.last_id => {
                    return Err("the ids of entries must ascend");
                }
                Element::Entry { words, .. } if words.len() > WORDS_MAX => {
                    return Err("an entry has too many fields");
                }
                Element::Entry { words, .. } if entry_len(words) > PART_BYTES_MAX => {
                    return Err("an entry is longer than 8 MiB");
                }
                Element::Entry { id, .. } => self.last_id = *id,
                Element::Group { name, .. } => {
                    self.groups.entry(name.to_vec()).or_default();
                }
                Element::Consumer { group, name, .. } => {
                    let consumers = self.groups.get_mut(&group[..]).ok_or(NO_OWNER)?;
                    consumers.insert(name.to_vec());
                }
                Element::Pending {
                    group, consumer, ..
                } => {
                    let consumers = self.groups.get(&group[..]).ok_or(NO_OWNER)?;
                    consumers.get(&consumer[..]).ok_or(NO_OWNER)?;
                }
                _ => {}
            }
        }
        Ok(())
    }
}

/// Returns the stored length of an entry's words, each of which follows its length as a varint.
fn entry_len(words: &[Bytes]) -> usize {
    let stored = |word: &Bytes| 1 + word.len().max(1).ilog2() as usize / 7 + word.len();
    words.iter().map(stored).sum()
}
