//! The encoding of chunks. It is part of the format of backups, and never changes.
//!
//! ```text
//! chunk   = kind expiry offset is_last element*
//! element = tag number* (len bytes)*
//! ```
//!
//! All numbers are varints. An optional number is 0 if it is absent, and otherwise one more than its value.

use bytes::Bytes;
use tinykv_command::value::{CollectionKind, PlacementTime};

use super::{Chunk, Element, EntryId};
use crate::collections::stream::Id;
use crate::varint;

/// Bounds the memory of a chunk whose elements are limited. No unit can add an entry with as many words.
pub(super) const STRINGS_MAX: usize = 2 << 20;

/// The unread part of an encoded chunk.
struct Input<'a> {
    whole: &'a Bytes,
    rest: &'a [u8],
    /// The number of strings that may still be read.
    strings_left: usize,
}

impl Chunk {
    /// Encodes the chunk.
    pub fn encode(&self) -> Bytes {
        let expiry = encode_optional(self.expires_at.map(|it| it.0));
        let mut out = varint::join(
            &[self.kind as u64, expiry, self.offset, self.is_last.into()],
            &[],
        );
        for element in &self.elements {
            put_numbers(&mut out, element);
            for string in element.strings() {
                varint::put(&mut out, string.len() as u64);
                out.extend_from_slice(string);
            }
        }
        out.into()
    }

    /// Decodes a chunk. Returns `None` if it is malformed or fails [`Chunk::check`].
    pub fn decode(encoded: &Bytes) -> Option<Chunk> {
        Chunk::decode_within(encoded, usize::MAX)
    }

    /// Decodes a chunk without its elements.
    pub fn decode_header(mut encoded: &[u8]) -> Option<Chunk> {
        Chunk::take_header(&mut encoded)
    }

    fn take_header(input: &mut &[u8]) -> Option<Chunk> {
        let [kind, expiry, offset, is_last] = varint::take_array(input)?;
        Some(Chunk {
            kind: *CollectionKind::ALL.get(usize::try_from(kind).ok()?)?,
            expires_at: expiry.checked_sub(1).map(PlacementTime),
            offset,
            is_last: is_last > 0,
            elements: Vec::new(),
        })
    }

    /// Like `decode`, and also returns `None` for more than `elements_max` elements.
    pub(super) fn decode_within(encoded: &Bytes, elements_max: usize) -> Option<Chunk> {
        let mut input = Input {
            whole: encoded,
            rest: encoded,
            strings_left: elements_max.max(STRINGS_MAX),
        };
        let mut chunk = Chunk::take_header(&mut input.rest)?;
        while !input.rest.is_empty() && chunk.elements.len() < elements_max {
            chunk.elements.push(input.element()?);
        }
        (input.rest.is_empty() && chunk.check().is_ok()).then_some(chunk)
    }
}

impl Input<'_> {
    fn element(&mut self) -> Option<Element> {
        Some(match self.number()? {
            0 => Element::Item(self.string()?),
            1 => Element::Member(self.string()?),
            2 => Element::Field {
                expires_at: self.number()?.checked_sub(1).map(PlacementTime),
                name: self.string()?,
                value: self.string()?,
            },
            3 => Element::Scored {
                score: f64::from_bits(self.number()?.swap_bytes()),
                member: self.string()?,
            },
            4 => Element::Stream {
                last_id: self.id()?,
                max_deleted_id: self.id()?,
                entries_added: self.number()?,
            },
            5 => Element::Entry {
                id: self.id()?,
                words: (0..self.number()?)
                    .map(|_| self.string())
                    .collect::<Option<_>>()?,
            },
            6 => Element::Group {
                last_id: self.id()?,
                entries_read: self.number()?.checked_sub(1),
                name: self.string()?,
            },
            7 => Element::Consumer {
                seen_at: PlacementTime(self.number()?),
                group: self.string()?,
                name: self.string()?,
            },
            8 => Element::Pending {
                id: self.id()?,
                delivered_at: PlacementTime(self.number()?),
                deliveries: self.number()?,
                group: self.string()?,
                consumer: self.string()?,
            },
            _ => return None,
        })
    }

    fn number(&mut self) -> Option<u64> {
        varint::take(&mut self.rest)
    }

    fn id(&mut self) -> Option<EntryId> {
        Some(EntryId(Id::new(self.number()?, self.number()?)))
    }

    fn string(&mut self) -> Option<Bytes> {
        self.strings_left = self.strings_left.checked_sub(1)?;
        let len = self.number()?;
        Some(
            self.whole
                .slice_ref(varint::take_bytes(&mut self.rest, len)?),
        )
    }
}

/// Appends an element's tag and numbers.
fn put_numbers(out: &mut Vec<u8>, element: &Element) {
    let mut put = |numbers: &[u64]| numbers.iter().for_each(|it| varint::put(out, *it));
    match element {
        Element::Item(_) => put(&[0]),
        Element::Member(_) => put(&[1]),
        Element::Field { expires_at, .. } => put(&[2, encode_optional(expires_at.map(|it| it.0))]),
        Element::Scored { score, .. } => put(&[3, score.to_bits().swap_bytes()]),
        Element::Stream {
            last_id: EntryId(last),
            max_deleted_id: EntryId(deleted),
            entries_added,
        } => {
            put(&[4, last.ms(), last.sequence()]);
            put(&[deleted.ms(), deleted.sequence(), *entries_added]);
        }
        Element::Entry { id, words } => put(&[5, id.0.ms(), id.0.sequence(), words.len() as u64]),
        Element::Group {
            last_id: EntryId(id),
            entries_read,
            ..
        } => put(&[6, id.ms(), id.sequence(), encode_optional(*entries_read)]),
        Element::Consumer { seen_at, .. } => put(&[7, seen_at.0]),
        Element::Pending {
            id,
            delivered_at,
            deliveries,
            ..
        } => put(&[8, id.0.ms(), id.0.sequence(), delivered_at.0, *deliveries]),
    }
}

fn encode_optional(number: Option<u64>) -> u64 {
    number.map_or(0, |it| it.saturating_add(1))
}
