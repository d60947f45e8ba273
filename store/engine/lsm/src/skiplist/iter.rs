//! Iteration over a skip list.

use std::sync::Arc;

use bytes::Bytes;

use super::entries::NodePtr;
use super::{HEIGHT_MAX, SkipList};
use crate::key;

/// A bidirectional iterator over a skip list.
#[derive(Debug)]
pub(crate) struct Iter {
    list: Arc<SkipList>,
    /// The current entry, if any.
    at: Option<NodePtr>,
}

impl Iter {
    pub(crate) fn new(list: Arc<SkipList>) -> Iter {
        Iter { list, at: None }
    }

    pub(crate) fn valid(&self) -> bool {
        self.at.is_some()
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.at.map_or(&[], NodePtr::key)
    }

    pub(crate) fn value(&self) -> Bytes {
        self.at.map_or_else(Bytes::new, NodePtr::value)
    }

    pub(crate) fn first(&mut self) {
        self.at = self.list.head.next(0);
    }

    pub(crate) fn last(&mut self) {
        self.at = self.list.last();
    }

    /// Moves to the first entry at or after an internal key.
    pub(crate) fn seek(&mut self, internal: &[u8]) {
        self.at = self.list.seek(internal).map(|entry| entry.place);
    }

    /// Moves to the last entry before an internal key.
    pub(crate) fn seek_before(&mut self, internal: &[u8]) {
        let before = self.list.find(internal, |_, _| ());
        self.at = (before != self.list.head).then_some(before);
    }

    pub(crate) fn next(&mut self) {
        self.at = self.at.and_then(|at| at.next(0));
        self.at.inspect(|at| at.prefetch_next(0));
    }

    /// Moves past the older versions of the current key, using the upper levels to skip most of
    /// them.
    pub(crate) fn next_key(&mut self) {
        let Some(mut at) = self.at else { return };
        let user = key::user_key(at.key());
        let is_version = |next: &NodePtr| key::user_key(next.key()) == user;
        let mut levels = HEIGHT_MAX;
        while let Some(level) = levels.min(at.height()).checked_sub(1) {
            match at.next(level).filter(is_version) {
                Some(version) => at = version,
                None => levels = level,
            }
        }
        self.at = Some(at);
        self.next();
    }

    pub(crate) fn prev(&mut self) {
        self.at = self.at.and_then(|at| self.list.previous(at));
        self.at.inspect(|at| at.prefetch_previous());
    }
}
