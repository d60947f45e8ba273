//! Checks the structure of a whole tree.

use std::collections::BTreeSet;

use bytes::Bytes;
use tinykv_command::effects::PageId;
use tinykv_command::value::CollectionKind;

use super::node::Separator;
use super::{Node, Tree};
use crate::context::Context;
use crate::failure::Outcome;

/// The state of a walk over all entries, in order.
#[derive(Default)]
struct Walk {
    pages: BTreeSet<PageId>,
    /// The name of the latest entry.
    name: Option<Bytes>,
}

impl Tree {
    /// Reads all pages, and checks totals, separators and the order of names. Returns the pages.
    pub(crate) fn check(&self, cx: &mut Context<'_>) -> Outcome<BTreeSet<PageId>> {
        let mut walk = Walk::default();
        self.check_node(cx, &self.root, &[], &mut walk)?;
        Ok(walk.pages)
    }

    /// Checks a node, in which no name may be below `lowest`.
    fn check_node(
        &self,
        cx: &mut Context<'_>,
        node: &Node,
        lowest: &[u8],
        walk: &mut Walk,
    ) -> Outcome<()> {
        if node.is_leaf() {
            return self.check_leaf(cx, node, lowest, walk);
        }
        for index in 0..node.len() {
            let link = node.link(index);
            let Separator { bytes, is_shared } = link.separator;
            let left = walk.name.as_deref().unwrap_or_default();
            self.expect(
                cx,
                index == 0 || left < bytes || (is_shared && left.starts_with(bytes)),
            )?;
            self.expect(cx, walk.pages.insert(self.page_id(link.page)))?;
            let child = self.child(cx, node, index)?;
            self.check_node(cx, &child, if index == 0 { lowest } else { bytes }, walk)?;
        }
        Ok(())
    }

    fn check_leaf(
        &self,
        cx: &mut Context<'_>,
        leaf: &Node,
        lowest: &[u8],
        walk: &mut Walk,
    ) -> Outcome<()> {
        for index in 0..leaf.len() {
            let entry = leaf.entry(index);
            for page in [entry.name.page, entry.value.page].into_iter().flatten() {
                self.expect(cx, walk.pages.insert(self.page_id(page)))?;
            }
            self.long_part(cx, entry.value)?;
            let name = self.read(cx, entry.name, 0)?;
            let is_ordered = match self.collection.kind {
                CollectionKind::List => name.is_empty(),
                _ => walk.name.as_ref() < Some(&name),
            };
            self.expect(cx, is_ordered && name >= lowest)?;
            walk.name = Some(name);
        }
        Ok(())
    }
}
