//! The elements of collections.

use std::fmt;

use bytes::Bytes;
use tinykv_command::value::{CollectionKind, PlacementTime};
use tinykv_keys::VALUE_BYTES_MAX;

use crate::collections::stream::Id;

/// One element. A stream's elements come in the order of these variants, except that the consumers and
/// pending entries of a group may precede the next group.
#[derive(Clone, Debug, PartialEq)]
pub enum Element {
    /// A value of a list.
    Item(Bytes),
    /// A member of a set.
    Member(Bytes),
    /// A field of a hash.
    Field {
        /// The name.
        name: Bytes,
        /// The value.
        value: Bytes,
        /// The field's own expiry.
        expires_at: Option<PlacementTime>,
    },
    /// A member of a sorted set.
    Scored {
        /// The member.
        member: Bytes,
        /// The score; never NaN.
        score: f64,
    },
    /// The counters of a stream.
    Stream {
        /// The id that new entries must exceed.
        last_id: EntryId,
        /// The highest id that `XDEL` has removed.
        max_deleted_id: EntryId,
        /// The number of entries ever added.
        entries_added: u64,
    },
    /// An entry of a stream.
    Entry {
        /// The id.
        id: EntryId,
        /// The fields and values in turn.
        words: Vec<Bytes>,
    },
    /// A consumer group.
    Group {
        /// The name.
        name: Bytes,
        /// The id after which delivery continues.
        last_id: EntryId,
        /// The number of entries ever added up to `last_id`, if it is known.
        entries_read: Option<u64>,
    },
    /// A member of a consumer group.
    Consumer {
        /// The group's name.
        group: Bytes,
        /// The consumer's name.
        name: Bytes,
        /// The Unix time of its last read or claim.
        seen_at: PlacementTime,
    },
    /// An entry that was delivered and not acknowledged.
    Pending {
        /// The group's name.
        group: Bytes,
        /// The id of the entry, which may have been deleted.
        id: EntryId,
        /// The consumer's name.
        consumer: Bytes,
        /// The Unix time of the last delivery.
        delivered_at: PlacementTime,
        /// The number of deliveries.
        deliveries: u64,
    },
}

/// The id of a stream's entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct EntryId(pub(crate) Id);

impl Element {
    /// Returns the type of collection that has such elements.
    pub fn kind(&self) -> CollectionKind {
        match self {
            Element::Item(_) => CollectionKind::List,
            Element::Member(_) => CollectionKind::Set,
            Element::Field { .. } => CollectionKind::Hash,
            Element::Scored { .. } => CollectionKind::SortedSet,
            _ => CollectionKind::Stream,
        }
    }

    /// Returns whether this is a field that has expired by `now`.
    pub fn is_expired(&self, now: PlacementTime) -> bool {
        matches!(self, Element::Field { expires_at: Some(time), .. } if *time <= now)
    }

    /// Returns the approximate size in memory, in bytes.
    pub fn size(&self) -> usize {
        const OVERHEAD_BYTES: usize = 32;
        self.strings()
            .fold(OVERHEAD_BYTES, |sum, it| sum + OVERHEAD_BYTES + it.len())
    }

    /// Returns a lower bound for the element's size in a tree, in bytes.
    pub(super) fn stored_size_min(&self) -> u64 {
        let size = match self {
            Element::Scored { member, .. } => 2 * member.len(),
            Element::Consumer { name, .. } | Element::Pending { consumer: name, .. } => name.len(),
            _ => self.strings().map(Bytes::len).sum(),
        };
        2 + size as u64
    }

    pub(super) fn check(&self) -> Result<(), &'static str> {
        match self {
            _ if self.strings().any(|it| it.len() > VALUE_BYTES_MAX) => {
                Err("an element is longer than 8 MiB")
            }
            Element::Scored { score, .. } if score.is_nan() => Err("a score is not a number"),
            Element::Entry { words, .. } if words.is_empty() || words.len() % 2 == 1 => {
                Err("an entry needs pairs of a field and a value")
            }
            _ => Ok(()),
        }
    }

    /// Returns the element's byte strings, in the order of its fields.
    pub fn strings(&self) -> impl Iterator<Item = &Bytes> {
        let (first, rest) = match self {
            Element::Stream { .. } => (None, &[][..]),
            Element::Entry { words, .. } => (None, &words[..]),
            Element::Item(only)
            | Element::Member(only)
            | Element::Scored { member: only, .. }
            | Element::Group { name: only, .. } => (Some(only), &[][..]),
            Element::Field { name, value, .. } => (Some(name), std::slice::from_ref(value)),
            Element::Consumer { group, name, .. }
            | Element::Pending {
                group,
                consumer: name,
                ..
            } => (Some(group), std::slice::from_ref(name)),
        };
        first.into_iter().chain(rest)
    }
}

impl EntryId {
    /// Parses a complete id, such as `1798000000000-0`.
    pub fn parse(text: &str) -> Option<EntryId> {
        let (ms, sequence) = text.split_once('-')?;
        Some(EntryId(Id::new(ms.parse().ok()?, sequence.parse().ok()?)))
    }

    /// Returns the next higher id, if there is one.
    pub fn successor(self) -> Option<EntryId> {
        self.0.next().map(EntryId)
    }
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
