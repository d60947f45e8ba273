//! Merges sorted sources into one sequence of internal keys.
//!
//! The merge uses a binary heap of source indexes, ordered by the sources' current keys: smallest
//! first when iterating forward, and largest first when iterating backward. No two sources hold the
//! same internal key, because every change has its own sequence number.

use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;

use super::source::{LevelIter, Source, Step};
use crate::LsmError;
use crate::key::{self, Kind};
use crate::version::TableFile;

/// A merging iterator over several sources. It is initially unpositioned.
#[derive(Debug)]
pub(crate) struct Merge {
    sources: Vec<Source>,
    /// Indexes of the sources that are positioned at an entry.
    heap: Vec<usize>,
    forward: bool,
}

impl Merge {
    pub(crate) fn new(sources: Vec<Source>) -> Merge {
        Merge {
            heap: Vec::with_capacity(sources.len()),
            sources,
            forward: true,
        }
    }

    pub(crate) fn valid(&self) -> bool {
        !self.heap.is_empty()
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.heap
            .first()
            .map_or(&[], |&top| self.sources[top].key())
    }

    pub(crate) fn value(&self) -> Bytes {
        let top = self.heap.first();
        top.map_or_else(Bytes::new, |&top| self.sources[top].value())
    }

    /// Returns the source of the current entry, unless that is in memory.
    pub(crate) fn level(&self) -> Option<&LevelIter> {
        match &self.sources[*self.heap.first()?] {
            Source::Level(iter) => Some(iter),
            _ => None,
        }
    }

    /// Returns the current entry's table if the entry is a reference.
    pub(crate) fn referring_table(&self) -> Option<&Arc<TableFile>> {
        self.level()?
            .file()
            .filter(|it| !it.values.is_empty() && key::kind(self.key()) == Some(Kind::Reference))
    }

    pub(crate) fn first(&mut self) -> Result<(), LsmError> {
        self.rebuild(true, Step::First)
    }

    pub(crate) fn last(&mut self) -> Result<(), LsmError> {
        self.rebuild(false, Step::Last)
    }

    /// Moves to the first entry at or after `target`, and sets the direction to forward.
    pub(crate) fn seek(&mut self, target: &[u8]) -> Result<(), LsmError> {
        self.rebuild(true, Step::Seek(target))
    }

    /// Moves to the last entry before `target`, and sets the direction to backward.
    pub(crate) fn seek_before(&mut self, target: &[u8]) -> Result<(), LsmError> {
        self.rebuild(false, Step::SeekBefore(target))
    }

    /// Moves one entry in the current direction.
    pub(crate) fn step(&mut self) -> Result<(), LsmError> {
        self.move_top(if self.forward { Step::Next } else { Step::Prev })
    }

    /// Moves one entry forward, possibly skipping older versions of the current key.
    pub(crate) fn step_over_versions(&mut self) -> Result<(), LsmError> {
        self.move_top(Step::OverVersions)
    }

    fn move_top(&mut self, step: Step<'_>) -> Result<(), LsmError> {
        let Some(&top) = self.heap.first() else {
            return Ok(());
        };
        if let Err(error) = self.sources[top].apply(step) {
            self.heap.clear();
            return Err(error);
        }
        if !self.sources[top].valid() {
            self.heap.swap_remove(0);
        }
        self.sift_down(0);
        Ok(())
    }

    fn rebuild(&mut self, forward: bool, step: Step<'_>) -> Result<(), LsmError> {
        self.heap.clear();
        self.forward = forward;
        for source in &mut self.sources {
            source.apply(step)?;
        }
        let standing = self.sources.iter().enumerate();
        self.heap
            .extend(standing.filter(|(_, s)| s.valid()).map(|(index, _)| index));
        for index in (0..self.heap.len() / 2).rev() {
            self.sift_down(index);
        }
        Ok(())
    }

    fn precedes(&self, a: usize, b: usize) -> bool {
        let order = key::compare(
            self.sources[self.heap[a]].key(),
            self.sources[self.heap[b]].key(),
        );
        order
            == if self.forward {
                Ordering::Less
            } else {
                Ordering::Greater
            }
    }

    fn sift_down(&mut self, mut index: usize) {
        loop {
            let (left, right) = (2 * index + 1, 2 * index + 2);
            let mut first = index;
            if left < self.heap.len() && self.precedes(left, first) {
                first = left;
            }
            if right < self.heap.len() && self.precedes(right, first) {
                first = right;
            }
            if first == index {
                return;
            }
            self.heap.swap(index, first);
            index = first;
        }
    }
}
