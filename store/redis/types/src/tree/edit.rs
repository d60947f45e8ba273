//! Changes a tree. After a failure the tree is unusable, and the command must be rolled back.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::effects::Generation;

use super::node::{Link, Separator};
use super::{COLLECTION_BYTES_MAX, Node, OwnedEntry, PART_BYTES_MAX, PREFIX_BYTES_MIN, Part, Tree};
use crate::context::Context;
use crate::failure::{Outcome, ensure};
use crate::meter::NODE_WORK;
use crate::state::{Key, Page};

/// The pages of a deleted collection are left to the sweeper if it has used more numbers than this.
const DISCARDED_PAGES_MAX: u64 = 16;

impl Tree {
    /// Inserts an entry. The position must agree with the order of the names.
    pub(crate) fn insert(
        &mut self,
        cx: &mut Context<'_>,
        position: u64,
        name: &[u8],
        value: &[u8],
    ) -> Outcome<()> {
        self.expect(cx, position <= self.len())?;
        let mut root = self.take_root(cx)?;
        self.write_below(cx, &mut root, position, Some(name), value)?;
        self.put_root(cx, root)
    }

    /// Adds entries at the end, and writes each page once. The names must agree with that order.
    pub(crate) fn append(&mut self, cx: &mut Context<'_>, entries: &[OwnedEntry]) -> Outcome<()> {
        let mut items = Vec::new();
        for (name, value) in entries {
            self.new_part(cx, name, cx.state.page_bytes / 16)?
                .put(&mut items);
            self.new_part(cx, value, 0)?.put(&mut items);
        }
        let mut root = self.take_root(cx)?;
        self.append_below(cx, &mut root, &items)?;
        self.put_root(cx, root)
    }

    /// Replaces the value at a position.
    pub(crate) fn replace(
        &mut self,
        cx: &mut Context<'_>,
        position: u64,
        value: &[u8],
    ) -> Outcome<()> {
        self.expect(cx, position < self.len())?;
        let mut root = self.take_root(cx)?;
        self.write_below(cx, &mut root, position, None, value)?;
        self.put_root(cx, root)
    }

    /// Inserts or replaces the entry with a name.
    pub(crate) fn put(&mut self, cx: &mut Context<'_>, name: &[u8], value: &[u8]) -> Outcome<()> {
        let (position, found) = self.find(cx, name)?;
        match found.map(drop) {
            Some(()) => self.replace(cx, position, value),
            None => self.insert(cx, position, name, value),
        }
    }

    /// Removes the entry with a name. Returns whether there was one.
    pub(crate) fn delete(&mut self, cx: &mut Context<'_>, name: &[u8]) -> Outcome<bool> {
        let (position, found) = self.find(cx, name)?;
        let exists = found.map(drop).is_some();
        self.remove(cx, position..position + u64::from(exists))?;
        Ok(exists)
    }

    /// Removes a range of positions. Leaves inside it are read only if they have long parts.
    pub(crate) fn remove(&mut self, cx: &mut Context<'_>, range: Range<u64>) -> Outcome<()> {
        if range.is_empty() {
            return Ok(());
        }
        self.expect(cx, range.end <= self.len())?;
        if range == (0..self.len()) && !self.root.is_leaf() {
            self.discard(cx)?;
            *self = self.with_new_generation(cx, self.key);
            (self.root, self.next_page) = (Arc::default(), 0);
            return Ok(());
        }
        let mut root = self.take_root(cx)?;
        self.remove_below(cx, &mut root, range)?;
        self.put_root(cx, root)
    }

    /// Refuses the tree if it is too large, unless it is no larger than before.
    pub(crate) fn check_size(&self, before: u64) -> Outcome<()> {
        ensure(
            self.size() <= COLLECTION_BYTES_MAX.max(before),
            "the collection would exceed 4 GiB, the most allowed for one key",
        )
    }

    /// Gives up the tree's generation, without reading any page.
    pub(crate) fn discard(&self, cx: &mut Context<'_>) -> Outcome<()> {
        let mut numbers = cx.state.changed_pages(self.key, self.collection.generation);
        if self.stored_pages <= DISCARDED_PAGES_MAX {
            numbers.extend(0..self.stored_pages);
        }
        numbers
            .into_iter()
            .try_for_each(|number| self.free(cx, number))
    }

    /// Copies all pages into a new generation of `key`.
    pub(crate) fn copy_to(&self, cx: &mut Context<'_>, key: Key) -> Outcome<Tree> {
        let copy = self.with_new_generation(cx, key);
        self.copy_below(cx, &self.root, &copy)?;
        Ok(copy)
    }

    fn with_new_generation(&self, cx: &mut Context<'_>, key: Key) -> Tree {
        let mut tree = Tree {
            key,
            is_changed: true,
            stored_pages: 0,
            ..self.clone()
        };
        tree.collection.generation = Generation::from_random(cx.state.random.bits());
        tree
    }

    fn copy_below(&self, cx: &mut Context<'_>, node: &Node, copy: &Tree) -> Outcome<()> {
        for index in 0..node.len() {
            if !node.is_leaf() {
                let child = self.child(cx, node, index)?;
                self.copy_below(cx, &child, copy)?;
                copy.write(cx, node.link(index).page, Page::Node(child))?;
            } else if node.totals.long_parts > 0 {
                let entry = node.entry(index);
                for part in [entry.name, entry.value] {
                    if let Some((page, bytes)) = part.page.zip(self.long_part(cx, part)?) {
                        copy.write(cx, page, Page::LongPart(bytes))?;
                    }
                }
            }
        }
        Ok(())
    }

    fn append_below(&mut self, cx: &mut Context<'_>, node: &mut Node, items: &[u8]) -> Outcome<()> {
        let len = node.len();
        if node.is_leaf() {
            return self.require(cx, node.splice(len..len, items));
        }
        let mut child = self.take_child(cx, node, len - 1)?;
        self.append_below(cx, &mut child, items)?;
        self.put_child(cx, node, len - 1..len, child)
    }

    /// Inserts an entry if there is a name, and replaces a value otherwise.
    fn write_below(
        &mut self,
        cx: &mut Context<'_>,
        node: &mut Node,
        position: u64,
        name: Option<&[u8]>,
        value: &[u8],
    ) -> Outcome<()> {
        if node.is_leaf() {
            let (index, mut item) = (position as usize, Vec::with_capacity(128));
            if let Some(name) = name {
                self.new_part(cx, name, cx.state.page_bytes / 16)?
                    .put(&mut item);
            } else {
                let entry = node.entry(index);
                entry.name.put(&mut item);
                self.free_part(cx, entry.value)?;
            }
            self.new_part(cx, value, 0)?.put(&mut item);
            return self.require(
                cx,
                node.splice(index..index + usize::from(name.is_none()), &item),
            );
        }
        let (mut index, mut below) = node.locate(position);
        // Between two children, only the separator decides where a new name belongs.
        if below == 0
            && index > 0
            && name.is_some_and(|name| name < node.link(index).separator.bytes)
        {
            index -= 1;
            below = node.link(index).totals.count;
        }
        let mut child = self.take_child(cx, node, index)?;
        self.write_below(cx, &mut child, below, name, value)?;
        self.put_child(cx, node, index..index + 1, child)
    }

    fn remove_below(
        &mut self,
        cx: &mut Context<'_>,
        node: &mut Node,
        range: Range<u64>,
    ) -> Outcome<()> {
        if node.is_leaf() {
            let indexes = range.start as usize..range.end as usize;
            self.free_items(cx, node, indexes.clone())?;
            return self.require(cx, node.splice(indexes, &[]));
        }
        let ((first, start), (last, end)) = (node.locate(range.start), node.locate(range.end - 1));
        let mut needs_join = false;
        for index in (first..last + 1).rev() {
            let count = node.link(index).totals.count;
            let start = if index == first { start } else { 0 };
            let end = if index == last { end + 1 } else { count };
            if end - start == count {
                self.free_items(cx, node, index..index + 1)?;
                self.require(cx, node.splice(index..index + 1, &[]))?;
            } else {
                let mut child = self.take_child(cx, node, index)?;
                self.remove_below(cx, &mut child, start..end)?;
                needs_join |= is_underfull(&child, cx.state.page_bytes);
                self.put_child(cx, node, index..index + 1, child)?;
            }
        }
        if needs_join {
            if first < last {
                self.maybe_join(cx, node, first + 1)?;
            }
            self.maybe_join(cx, node, first)?;
        }
        Ok(())
    }

    /// Joins an underfull child with a neighbour. The result is split again if it is too large.
    fn maybe_join(&mut self, cx: &mut Context<'_>, node: &mut Node, index: usize) -> Outcome<()> {
        if index.max(1) >= node.len()
            || !is_underfull(&*self.child(cx, node, index)?, cx.state.page_bytes)
        {
            return Ok(());
        }
        let index = index.min(node.len() - 2);
        let mut left = self.take_child(cx, node, index)?;
        let right = self.child(cx, node, index + 1)?;
        let Link {
            separator, page, ..
        } = node.link(index + 1);
        let mut items = Vec::new();
        if !right.is_leaf() {
            Link {
                separator,
                ..right.link(0)
            }
            .put(&mut items);
        }
        items.extend_from_slice(right.items(usize::from(!right.is_leaf())..right.len()));
        self.require(cx, left.splice(left.len()..left.len(), &items))?;
        self.free(cx, page)?;
        self.put_child(cx, node, index..index + 2, left)
    }

    fn take_root(&mut self, cx: &mut Context<'_>) -> Outcome<Node> {
        cx.meter.spend(2 * NODE_WORK)?;
        self.is_changed = true;
        Ok(std::mem::take(Arc::make_mut(&mut self.root)))
    }

    /// Sets the root, and removes or adds levels as needed.
    fn put_root(&mut self, cx: &mut Context<'_>, mut root: Node) -> Outcome<()> {
        while !root.is_leaf() && root.len() == 1 {
            let child = self.take_child(cx, &root, 0)?;
            self.free(cx, root.link(0).page)?;
            root = child;
        }
        while split_point(&root, cx.state.page_bytes).is_some() {
            let (mut parent, mut links) = (Node::new(root.level + 1), Vec::new());
            let page = self.allocate();
            self.write_node(cx, root, Separator::default(), page, &mut links)?;
            self.require(cx, parent.splice(0..0, &links))?;
            root = parent;
        }
        *Arc::make_mut(&mut self.root) = root;
        Ok(())
    }

    /// Takes a child out of the workspace, so that a command copies it at most once.
    fn take_child(&self, cx: &mut Context<'_>, parent: &Node, index: usize) -> Outcome<Node> {
        let child = self.child(cx, parent, index)?;
        self.write(cx, parent.link(index).page, Page::Removed)?;
        Ok(Arc::unwrap_or_clone(child))
    }

    /// Writes a child in the place of some links.
    fn put_child(
        &mut self,
        cx: &mut Context<'_>,
        parent: &mut Node,
        indexes: Range<usize>,
        child: Node,
    ) -> Outcome<()> {
        let (link, mut links) = (parent.link(indexes.start), Vec::with_capacity(64));
        self.write_node(cx, child, link.separator, link.page, &mut links)?;
        self.require(cx, parent.splice(indexes, &links))
    }

    /// Writes a node to as many pages as it needs, and appends their links.
    fn write_node(
        &mut self,
        cx: &mut Context<'_>,
        node: Node,
        separator: Separator<'_>,
        page: u64,
        links: &mut Vec<u8>,
    ) -> Outcome<()> {
        let Some(at) = split_point(&node, cx.state.page_bytes) else {
            Link {
                separator,
                page,
                totals: node.totals,
            }
            .put(links);
            return self.write(cx, page, Page::Node(Arc::new(node)));
        };
        let middle = if node.is_leaf() {
            Separator::between(node.entry(at - 1).name, node.entry(at).name)
        } else {
            node.link(at).separator
        };
        for (indexes, separator, page) in [
            (0..at, separator, page),
            (at..node.len(), middle, self.allocate()),
        ] {
            let mut half = Node::new(node.level);
            self.require(cx, half.splice(0..0, node.items(indexes)))?;
            self.write_node(cx, half, separator, page, links)?;
        }
        Ok(())
    }

    /// Creates a part. A long one gets a page, and keeps at least `prefix` bytes inline.
    fn new_part<'a>(
        &mut self,
        cx: &mut Context<'_>,
        bytes: &'a [u8],
        prefix: usize,
    ) -> Outcome<Part<'a>> {
        let len = bytes.len();
        if len <= PREFIX_BYTES_MIN.max(cx.state.page_bytes / 4) {
            return Ok(Part {
                inline: bytes,
                len,
                page: None,
            });
        }
        ensure(
            len <= PART_BYTES_MAX,
            "the element would exceed 8 MiB, the most allowed",
        )?;
        cx.meter.charge_pass(len)?;
        let page = self.allocate();
        self.write(cx, page, Page::LongPart(Bytes::copy_from_slice(bytes)))?;
        Ok(Part {
            inline: &bytes[..prefix.max(PREFIX_BYTES_MIN)],
            len,
            page: Some(page),
        })
    }

    /// Frees all pages below some items of a node.
    fn free_items(&self, cx: &mut Context<'_>, node: &Node, indexes: Range<usize>) -> Outcome<()> {
        for index in indexes {
            if !node.is_leaf() {
                let link = node.link(index);
                if node.level > 1 || link.totals.long_parts > 0 {
                    let child = self.child(cx, node, index)?;
                    self.free_items(cx, &child, 0..child.len())?;
                }
                self.free(cx, link.page)?;
            } else if node.totals.long_parts > 0 {
                let entry = node.entry(index);
                self.free_part(cx, entry.name)?;
                self.free_part(cx, entry.value)?;
            }
        }
        Ok(())
    }

    fn free_part(&self, cx: &mut Context<'_>, part: Part<'_>) -> Outcome<()> {
        part.page.map_or(Ok(()), |page| self.free(cx, page))
    }

    fn free(&self, cx: &mut Context<'_>, number: u64) -> Outcome<()> {
        let change = (number < self.stored_pages).then_some(Page::Removed);
        cx.change_page(self.key, self.page_id(number), change)
    }

    fn write(&self, cx: &mut Context<'_>, number: u64, page: Page) -> Outcome<()> {
        cx.change_page(self.key, self.page_id(number), Some(page))
    }

    fn allocate(&mut self) -> u64 {
        self.next_page += 1;
        self.next_page - 1
    }
}

/// Returns the fewest items that a node should have. Two links keep the depth logarithmic.
fn items_min(node: &Node) -> usize {
    if node.is_leaf() { 1 } else { 2 }
}

fn is_underfull(node: &Node, page_bytes: usize) -> bool {
    node.encoded_len() < page_bytes / 4 || node.len() < items_min(node)
}

/// Returns the index at which to split a node, if it is too large and can be split.
fn split_point(node: &Node, page_bytes: usize) -> Option<usize> {
    let least = items_min(node);
    (node.encoded_len() > page_bytes && node.len() >= 2 * least)
        .then(|| node.middle().clamp(least, node.len() - least))
}
