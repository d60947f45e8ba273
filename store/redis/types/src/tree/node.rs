//! The nodes of a tree. A node keeps its items encoded, so copying and storing it are cheap.
//!
//! ```text
//! node  = level:u8 entry*  (level 0)  |  level:u8 link+
//! entry = part part                                        a name and a value
//! part  = (len * 2 + is_long) bytes [page full_len, if long]
//! link  = (len * 2 + is_shared) separator page count bytes long_parts
//! ```
//!
//! All numbers but the level are varints.

use std::ops::Range;

use super::{PART_BYTES_MAX, PREFIX_BYTES_MIN};
use crate::varint;

/// The highest level that is decoded. It bounds recursion.
const LEVEL_MAX: u8 = 48;

/// The bound for the numbers of a decoded [`Totals`]. It rules out overflow.
const TOTAL_MAX: u64 = 1 << 40;

/// A leaf of entries, or an inner node of links. Entries and links are its *items*.
#[derive(Clone, Debug, Default)]
pub(crate) struct Node {
    /// The distance to the leaves.
    pub(super) level: u8,
    /// The totals of all items.
    pub(super) totals: Totals,
    /// The encoded items, which are valid.
    data: Vec<u8>,
    /// The offset of each item in `data`.
    starts: Vec<u32>,
    /// The number of entries below each link; empty in a leaf.
    counts: Vec<u64>,
}

/// The size of a subtree.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    /// The number of entries.
    pub(super) count: u64,
    /// The size of the encoded entries and of their long parts.
    pub(super) bytes: u64,
    /// The number of long parts. A leaf without any can be removed unread.
    pub(super) long_parts: u64,
}

/// An item of a leaf.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Entry<'a> {
    /// The bytes by which entries are ordered; empty in a list.
    pub(crate) name: Part<'a>,
    pub(crate) value: Part<'a>,
}

/// A name or a value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Part<'a> {
    /// All bytes, or at least the first [`PREFIX_BYTES_MIN`] of a long part.
    pub(crate) inline: &'a [u8],
    /// The full length.
    pub(crate) len: usize,
    /// The page that holds all bytes of a long part.
    pub(super) page: Option<u64>,
}

/// An item of an inner node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Link<'a> {
    /// The boundary to the previous child. It has no meaning in a node's first link.
    pub(super) separator: Separator<'a>,
    pub(super) page: u64,
    pub(super) totals: Totals,
}

/// The boundary between two subtrees.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Separator<'a> {
    /// No name on the right is lower. The names on the left are, unless the separator is shared.
    pub(super) bytes: &'a [u8],
    /// Whether names on both sides may begin with `bytes`. Long names need this to keep links short.
    pub(super) is_shared: bool,
}

impl Node {
    pub(super) fn new(level: u8) -> Node {
        Node {
            level,
            ..Node::default()
        }
    }

    /// Decodes a node. Returns `None` if it is malformed.
    pub(crate) fn decode(stored: &[u8]) -> Option<Node> {
        let (&level, items) = stored.split_first()?;
        if level > LEVEL_MAX || items.len() > PART_BYTES_MAX || (level > 0 && items.is_empty()) {
            return None;
        }
        let mut node = Node::new(level);
        node.starts.reserve(items.len() / 6);
        if level > 0 {
            node.counts.reserve(items.len() / 6);
        }
        node.insert(0, items)?;
        Some(node)
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.level);
        out.extend_from_slice(&self.data);
    }

    pub(crate) fn encoded_len(&self) -> usize {
        1 + self.data.len()
    }

    /// Returns the number of items.
    pub(super) fn len(&self) -> usize {
        self.starts.len()
    }

    pub(super) fn is_leaf(&self) -> bool {
        self.level == 0
    }

    pub(super) fn entry(&self, index: usize) -> Entry<'_> {
        Entry::take(&mut &self.data[self.start(index)..]).expect("items are validated on insertion")
    }

    pub(super) fn link(&self, index: usize) -> Link<'_> {
        Link::take(&mut &self.data[self.start(index)..]).expect("items are validated on insertion")
    }

    /// Returns the number of entries below the links before `index`.
    pub(super) fn count_before(&self, index: usize) -> u64 {
        self.counts[..index].iter().sum()
    }

    /// Returns the link that leads to a position, and the position below it. The end belongs to the
    /// last link.
    pub(super) fn locate(&self, mut position: u64) -> (usize, u64) {
        let mut index = 0;
        while index + 1 < self.counts.len() && position >= self.counts[index] {
            position -= self.counts[index];
            index += 1;
        }
        (index, position)
    }

    /// Returns the encoding of some items.
    pub(super) fn items(&self, range: Range<usize>) -> &[u8] {
        &self.data[self.start(range.start)..self.start(range.end)]
    }

    /// Returns the index that divides the node's bytes most evenly.
    pub(super) fn middle(&self) -> usize {
        self.starts
            .partition_point(|start| (*start as usize) < self.data.len() / 2)
    }

    /// Replaces some items by encoded ones. Returns `None`, and leaves the node unusable, if those are
    /// malformed.
    pub(super) fn splice(&mut self, range: Range<usize>, items: &[u8]) -> Option<()> {
        let bytes = self.start(range.start)..self.start(range.end);
        let mut removed = &self.data[bytes.clone()];
        while !removed.is_empty() {
            let totals = Totals::take(self.level, &mut removed)?;
            self.totals.count -= totals.count;
            self.totals.bytes -= totals.bytes;
            self.totals.long_parts -= totals.long_parts;
        }
        // Most changes of an inner node replace one link by another of the same length.
        let mut rest = items;
        if !self.is_leaf()
            && range.len() == 1
            && bytes.len() == items.len()
            && let Some(link) = Link::take(&mut rest)
            && rest.is_empty()
        {
            self.data[bytes].copy_from_slice(items);
            self.counts[range.start] = link.totals.count;
            return self.totals.add(link.totals);
        }
        for start in &mut self.starts[range.end..] {
            *start -= bytes.len() as u32;
        }
        self.data.drain(bytes);
        self.starts.drain(range.clone());
        if !self.is_leaf() {
            self.counts.drain(range.clone());
        }
        self.insert(range.start, items)
    }

    fn insert(&mut self, mut index: usize, items: &[u8]) -> Option<()> {
        let (at, len) = (self.start(index), self.data.len());
        self.data.extend_from_slice(items);
        self.data.copy_within(at..len, at + items.len());
        self.data[at..at + items.len()].copy_from_slice(items);
        for start in &mut self.starts[index..] {
            *start += items.len() as u32;
        }
        let mut rest = items;
        while !rest.is_empty() {
            self.starts
                .insert(index, (at + items.len() - rest.len()) as u32);
            let totals = Totals::take(self.level, &mut rest)?;
            self.totals.add(totals)?;
            if !self.is_leaf() {
                self.counts.insert(index, totals.count);
            }
            index += 1;
        }
        Some(())
    }

    fn start(&self, index: usize) -> usize {
        self.starts
            .get(index)
            .map_or(self.data.len(), |start| *start as usize)
    }
}

impl Totals {
    /// Adds the totals of an item. Returns `None` if no tree can be that large.
    fn add(&mut self, other: Totals) -> Option<()> {
        self.count += other.count;
        self.bytes += other.bytes;
        self.long_parts += other.long_parts;
        (self.bytes <= TOTAL_MAX).then_some(())
    }

    /// Removes an item from the front of `input`, and returns its totals.
    fn take(level: u8, input: &mut &[u8]) -> Option<Totals> {
        if level > 0 {
            return Some(Link::take(input)?.totals);
        }
        let len = input.len();
        let Entry { name, value } = Entry::take(input)?;
        let long_len = |part: Part<'_>| part.page.map_or(0, |_| part.len);
        Some(Totals {
            count: 1,
            bytes: (len - input.len() + long_len(name) + long_len(value)) as u64,
            long_parts: u64::from(name.page.is_some()) + u64::from(value.page.is_some()),
        })
    }
}

impl<'a> Entry<'a> {
    fn take(input: &mut &'a [u8]) -> Option<Entry<'a>> {
        Some(Entry {
            name: Part::take(input)?,
            value: Part::take(input)?,
        })
    }
}

impl<'a> Part<'a> {
    pub(super) fn put(self, out: &mut Vec<u8>) {
        put_flagged(out, self.inline, self.page.is_some());
        if let Some(page) = self.page {
            varint::put(out, page);
            varint::put(out, self.len as u64);
        }
    }

    fn take(input: &mut &'a [u8]) -> Option<Part<'a>> {
        let (inline, is_long) = take_flagged(input)?;
        if !is_long {
            return Some(Part {
                inline,
                len: inline.len(),
                page: None,
            });
        }
        let [page, len] = varint::take_array(input)?;
        let len = usize::try_from(len).ok()?;
        let is_valid = (PREFIX_BYTES_MIN..len).contains(&inline.len()) && len <= PART_BYTES_MAX;
        is_valid.then_some(Part {
            inline,
            len,
            page: Some(page),
        })
    }
}

impl<'a> Link<'a> {
    pub(super) fn put(self, out: &mut Vec<u8>) {
        put_flagged(out, self.separator.bytes, self.separator.is_shared);
        for number in [
            self.page,
            self.totals.count,
            self.totals.bytes,
            self.totals.long_parts,
        ] {
            varint::put(out, number);
        }
    }

    fn take(input: &mut &'a [u8]) -> Option<Link<'a>> {
        let (bytes, is_shared) = take_flagged(input)?;
        let separator = Separator { bytes, is_shared };
        let [page, count, bytes, long_parts] = varint::take_array(input)?;
        let totals = Totals {
            count,
            bytes,
            long_parts,
        };
        let is_valid = count > 0 && count.max(long_parts) <= bytes && bytes <= TOTAL_MAX;
        is_valid.then_some(Link {
            separator,
            page,
            totals,
        })
    }
}

impl<'a> Separator<'a> {
    /// Returns the shortest separator between two neighbouring names that their inline bytes allow.
    pub(super) fn between(left: Part<'_>, right: Part<'a>) -> Separator<'a> {
        let pairs = left.inline.iter().zip(right.inline);
        let common = pairs.take_while(|(left, right)| left == right).count();
        let is_shared =
            common == right.inline.len() || (common == left.inline.len() && left.page.is_some());
        Separator {
            bytes: &right.inline[..common + usize::from(!is_shared)],
            is_shared,
        }
    }
}

fn put_flagged(out: &mut Vec<u8>, bytes: &[u8], flag: bool) {
    varint::put(out, bytes.len() as u64 * 2 + u64::from(flag));
    out.extend_from_slice(bytes);
}

fn take_flagged<'a>(input: &mut &'a [u8]) -> Option<(&'a [u8], bool)> {
    let header = varint::take(input)?;
    Some((varint::take_bytes(input, header / 2)?, header % 2 == 1))
}
