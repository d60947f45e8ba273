//! Finds and visits the entries of a tree.

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use super::{Entry, Node, Part, Tree};
use crate::context::Context;
use crate::failure::Outcome;
use crate::meter::{ELEMENT_WORK, NODE_WORK};

/// The order in which entries are visited. It also names the end at which a visit begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Direction {
    Forward,
    Backward,
}

/// An entry that keeps its leaf alive.
#[derive(Debug)]
pub(crate) struct Handle {
    leaf: Arc<Node>,
    index: usize,
}

/// Receives an entry with its position, and returns whether to continue.
type Visitor<'a> = dyn FnMut(&mut Context<'_>, u64, Entry<'_>) -> Outcome<bool> + 'a;

impl Direction {
    /// Returns the positions of `range` that remain after skipping `skip` and keeping at most `count`.
    pub(crate) fn window(self, range: Range<u64>, skip: u64, count: u64) -> Range<u64> {
        let len = range.end.saturating_sub(range.start);
        let skip = skip.min(len);
        let count = count.min(len - skip);
        match self {
            Direction::Forward => range.start + skip..range.start + skip + count,
            Direction::Backward => range.end - skip - count..range.end - skip,
        }
    }

    fn next(self, indexes: &mut Range<usize>) -> Option<usize> {
        match self {
            Direction::Forward => indexes.next(),
            Direction::Backward => indexes.next_back(),
        }
    }
}

impl Handle {
    pub(crate) fn entry(&self) -> Entry<'_> {
        self.leaf.entry(self.index)
    }
}

impl Tree {
    /// Returns the number of entries with a lower name, and the entry with this name.
    pub(crate) fn find(&self, cx: &mut Context<'_>, name: &[u8]) -> Outcome<(u64, Option<Handle>)> {
        cx.meter.spend(NODE_WORK)?;
        cx.meter.charge_pass(name.len())?;
        let (mut node, mut before) = (Arc::clone(&self.root), 0);
        while !node.is_leaf() {
            let (mut low, mut high) = (0, node.len());
            while low + 1 < high {
                let middle = low.midpoint(high);
                if self.is_before_link(cx, name, &node, middle)? {
                    high = middle;
                } else {
                    low = middle;
                }
            }
            before += node.count_before(low);
            node = self.child(cx, &node, low)?;
        }
        let (mut low, mut high) = (0, node.len());
        while low < high {
            let index = low.midpoint(high);
            match self.compare(cx, node.entry(index).name, name)? {
                Ordering::Less => low = index + 1,
                Ordering::Greater => high = index,
                Ordering::Equal => {
                    return Ok((before + index as u64, Some(Handle { leaf: node, index })));
                }
            }
        }
        Ok((before + low as u64, None))
    }

    /// Returns the number of entries with a lower name.
    pub(crate) fn rank(&self, cx: &mut Context<'_>, name: &[u8]) -> Outcome<u64> {
        Ok(self.find(cx, name)?.0)
    }

    /// Returns the positions of the names from `first` to `last`, both included.
    pub(crate) fn between(
        &self,
        cx: &mut Context<'_>,
        first: &[u8],
        last: &[u8],
    ) -> Outcome<Range<u64>> {
        let start = self.rank(cx, first)?;
        let (end, found) = self.find(cx, last)?;
        Ok(start..start.max(end + u64::from(found.is_some())))
    }

    /// Returns the entry at a position.
    pub(crate) fn at(&self, cx: &mut Context<'_>, position: u64) -> Outcome<Handle> {
        self.expect(cx, position < self.len())?;
        self.descend(cx, Arc::clone(&self.root), position)
    }

    /// Visits the entries in a range of positions.
    pub(crate) fn visit(
        &self,
        cx: &mut Context<'_>,
        range: Range<u64>,
        direction: Direction,
        visitor: &mut Visitor<'_>,
    ) -> Outcome<()> {
        if !range.is_empty() {
            self.expect(cx, range.end <= self.len())?;
            self.visit_node(cx, &self.root, 0, &range, direction, visitor)?;
        }
        Ok(())
    }

    /// Returns a part without its first `skip` bytes, and charges it until the command ends.
    pub(crate) fn read(&self, cx: &mut Context<'_>, part: Part<'_>, skip: usize) -> Outcome<Bytes> {
        self.expect(cx, skip <= part.len)?;
        cx.meter.charge_for_command(part.len - skip)?;
        Ok(match self.long_part(cx, part)? {
            Some(bytes) => bytes.slice(skip..),
            None => Bytes::copy_from_slice(&part.inline[skip..]),
        })
    }

    /// Compares a part with `other`. Reads its page only if the inline bytes do not decide.
    pub(crate) fn compare(
        &self,
        cx: &mut Context<'_>,
        part: Part<'_>,
        other: &[u8],
    ) -> Outcome<Ordering> {
        if part.page.is_some()
            && other.starts_with(part.inline)
            && let Some(bytes) = self.long_part(cx, part)?
        {
            return Ok(bytes[..].cmp(other));
        }
        Ok(part.inline.cmp(other))
    }

    /// Reads the node to which a link leads, and checks it against the link.
    pub(super) fn child(
        &self,
        cx: &mut Context<'_>,
        parent: &Node,
        index: usize,
    ) -> Outcome<Arc<Node>> {
        let link = parent.link(index);
        self.expect(cx, link.page < self.next_page)?;
        let child = cx.node(self.key, self.page_id(link.page))?;
        self.expect(
            cx,
            child.level + 1 == parent.level && child.totals == link.totals,
        )?;
        Ok(child)
    }

    /// Reads the page of a part, if it has one.
    pub(super) fn long_part(&self, cx: &mut Context<'_>, part: Part<'_>) -> Outcome<Option<Bytes>> {
        let Some(page) = part.page else {
            return Ok(None);
        };
        self.expect(cx, page < self.next_page)?;
        let bytes = cx.long_part(self.key, self.page_id(page))?;
        self.expect(
            cx,
            bytes.len() == part.len && bytes.starts_with(part.inline),
        )?;
        Ok(Some(bytes))
    }

    fn is_before_link(
        &self,
        cx: &mut Context<'_>,
        name: &[u8],
        node: &Node,
        index: usize,
    ) -> Outcome<bool> {
        let separator = node.link(index).separator;
        if !(separator.is_shared && name.starts_with(separator.bytes)) {
            return Ok(name < separator.bytes);
        }
        let child = self.child(cx, node, index)?;
        let first = self.descend(cx, child, 0)?;
        Ok(self.compare(cx, first.entry().name, name)?.is_gt())
    }

    fn descend(
        &self,
        cx: &mut Context<'_>,
        mut node: Arc<Node>,
        mut position: u64,
    ) -> Outcome<Handle> {
        while !node.is_leaf() {
            let (index, below) = node.locate(position);
            (node, position) = (self.child(cx, &node, index)?, below);
        }
        Ok(Handle {
            leaf: node,
            index: position as usize,
        })
    }

    /// Visits a node whose first entry has the position `base`. The range must overlap the node.
    fn visit_node(
        &self,
        cx: &mut Context<'_>,
        node: &Node,
        base: u64,
        range: &Range<u64>,
        direction: Direction,
        visitor: &mut Visitor<'_>,
    ) -> Outcome<bool> {
        let (start, end) = (
            range.start.saturating_sub(base),
            node.totals.count.min(range.end - base),
        );
        let mut indexes = if node.is_leaf() {
            start as usize..end as usize
        } else {
            node.locate(start).0..node.locate(end - 1).0 + 1
        };
        while let Some(index) = direction.next(&mut indexes) {
            let continues = if node.is_leaf() {
                cx.meter.spend(ELEMENT_WORK)?;
                visitor(cx, base + index as u64, node.entry(index))?
            } else {
                let child = self.child(cx, node, index)?;
                self.visit_node(
                    cx,
                    &child,
                    base + node.count_before(index),
                    range,
                    direction,
                    visitor,
                )?
            };
            if !continues {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
