//! Iterates over a table through its partitions, index blocks and data blocks.

use std::sync::Arc;

use bytes::Bytes;

use super::block::{Block, BlockIter};
use super::format::Handle;
use super::read_ahead::ReadAhead;
use super::reader::{ReadPolicy, Table};
use crate::LsmError;

/// An iterator over one block of a table, with the block's handle for error messages.
#[derive(Debug)]
struct Cursor {
    handle: Handle,
    iter: BlockIter,
}

/// A bidirectional iterator over a table. It is invalid initially, and after moving past either
/// end.
#[derive(Debug)]
pub(crate) struct TableIter {
    table: Arc<Table>,
    fetch: ReadPolicy,
    /// The partition of the index cursor.
    partition: usize,
    index: Option<Cursor>,
    data: Option<Cursor>,
    ahead: Box<ReadAhead>,
    /// The offsets of the data and index blocks that count as empty, in ascending order.
    skipped: Box<[u64]>,
    /// Whether the cursors are at such a block.
    is_in_gap: bool,
}

impl TableIter {
    pub(crate) fn new(table: Arc<Table>, fetch: ReadPolicy) -> TableIter {
        TableIter {
            table,
            fetch,
            partition: 0,
            index: None,
            data: None,
            ahead: Box::default(),
            skipped: Box::default(),
            is_in_gap: false,
        }
    }

    /// Makes the iterator pass over the blocks at these ascending offsets without reading them.
    pub(crate) fn skipping(self, skipped: Box<[u64]>) -> TableIter {
        TableIter { skipped, ..self }
    }

    /// Returns the number of file reads for data blocks.
    #[cfg(test)]
    pub(super) fn reads(&self) -> usize {
        self.ahead.reads()
    }

    pub(crate) fn valid(&self) -> bool {
        self.data.as_ref().is_some_and(|data| data.iter.valid())
    }

    pub(crate) fn key(&self) -> &[u8] {
        self.data.as_ref().map_or(&[], |data| data.iter.key())
    }

    pub(crate) fn value(&self) -> Bytes {
        let data = self.data.as_ref();
        data.map_or_else(Bytes::new, |data| data.iter.value())
    }

    /// Returns the current block if this is its first entry and it can be copied.
    pub(crate) fn entered_block(&self) -> Option<&Arc<Block>> {
        self.data.as_ref()?.iter.entered_block()
    }

    pub(crate) fn seek(&mut self, target: &[u8]) -> Result<(), LsmError> {
        let target = self.table.stored_target(target);
        self.enter_partition(self.table.partition_at(&target))?;
        self.move_index(|index| index.seek(&target))?;
        self.enter_block()?;
        self.move_data(|data| data.seek(&target))?;
        self.skip_forward()
    }

    /// Moves to the last entry before `target`.
    pub(crate) fn seek_before(&mut self, target: &[u8]) -> Result<(), LsmError> {
        self.seek(target)?;
        if self.valid() {
            self.prev()
        } else {
            self.last()
        }
    }

    pub(crate) fn first(&mut self) -> Result<(), LsmError> {
        self.enter_partition(0)?;
        self.move_index(BlockIter::first)?;
        self.enter_block()?;
        self.move_data(BlockIter::first)?;
        self.skip_forward()
    }

    pub(crate) fn last(&mut self) -> Result<(), LsmError> {
        let Some(partition) = self.table.partitions().len().checked_sub(1) else {
            self.data = None;
            return Ok(());
        };
        self.enter_partition(partition)?;
        self.move_index(BlockIter::last)?;
        self.enter_block()?;
        self.move_data(BlockIter::last)?;
        self.skip_backward()
    }

    pub(crate) fn next(&mut self) -> Result<(), LsmError> {
        self.move_data(BlockIter::next)?;
        self.skip_forward()
    }

    pub(crate) fn prev(&mut self) -> Result<(), LsmError> {
        self.move_data(BlockIter::prev)?;
        self.skip_backward()
    }

    /// Moves to the previous block if the current one is exhausted.
    fn skip_backward(&mut self) -> Result<(), LsmError> {
        while self.is_block_exhausted() {
            self.move_index(BlockIter::prev)?;
            if !self.index_valid() {
                let Some(partition) = self.partition.checked_sub(1) else {
                    (self.data, self.is_in_gap) = (None, false);
                    return Ok(());
                };
                self.enter_partition(partition)?;
                self.move_index(BlockIter::last)?;
            }
            self.enter_block()?;
            self.move_data(BlockIter::last)?;
        }
        Ok(())
    }

    /// Advances to the next block if the current one is exhausted.
    fn skip_forward(&mut self) -> Result<(), LsmError> {
        while self.is_block_exhausted() {
            self.move_index(BlockIter::next)?;
            if !self.index_valid() {
                self.enter_partition(self.partition + 1)?;
                self.move_index(BlockIter::first)?;
            }
            self.enter_block()?;
            self.move_data(BlockIter::first)?;
        }
        Ok(())
    }

    fn is_block_exhausted(&self) -> bool {
        self.data
            .as_ref()
            .map_or(self.is_in_gap, |data| !data.iter.valid())
    }

    fn skips(&self, handle: Handle) -> bool {
        self.skipped.binary_search(&handle.offset).is_ok()
    }

    fn index_valid(&self) -> bool {
        self.index.as_ref().is_some_and(|index| index.iter.valid())
    }

    /// Loads the index of a partition, or clears the index cursor after the last partition.
    fn enter_partition(&mut self, partition: usize) -> Result<(), LsmError> {
        if self.index.is_some() && self.partition == partition {
            return Ok(());
        }
        (self.partition, self.index) = (partition, None);
        self.index = match self.table.partitions().get(partition) {
            None => None,
            Some(entry) if self.skips(entry.index) => None,
            Some(entry) => Some(Cursor {
                handle: entry.index,
                iter: BlockIter::new(self.table.index(entry.index, self.fetch)?, None),
            }),
        };
        Ok(())
    }

    /// Loads the data block at the index cursor, or clears the data cursor if the index cursor is
    /// invalid.
    fn enter_block(&mut self) -> Result<(), LsmError> {
        let Some(index) = self.index.as_ref().filter(|index| index.iter.valid()) else {
            self.is_in_gap = self.index.is_none() && self.partition < self.table.partition_count();
            self.data = None;
            return Ok(());
        };
        let handle = self.table.data_handle(index.handle, &index.iter)?;
        if self.skips(handle) {
            (self.data, self.is_in_gap) = (None, true);
            return Ok(());
        }
        if self.data.as_ref().is_some_and(|data| data.handle == handle) {
            return Ok(());
        }
        let block = self
            .table
            .block(handle, self.fetch, Some(&mut self.ahead))?;
        self.data = Some(Cursor {
            handle,
            iter: BlockIter::new(block, self.table.sequence()),
        });
        Ok(())
    }

    fn move_index(
        &mut self,
        step: impl FnOnce(&mut BlockIter) -> Result<(), crate::codec::Malformed>,
    ) -> Result<(), LsmError> {
        move_cursor(&self.table, self.index.as_mut(), step)
    }

    fn move_data(
        &mut self,
        step: impl FnOnce(&mut BlockIter) -> Result<(), crate::codec::Malformed>,
    ) -> Result<(), LsmError> {
        move_cursor(&self.table, self.data.as_mut(), step)
    }
}

fn move_cursor(
    table: &Table,
    cursor: Option<&mut Cursor>,
    step: impl FnOnce(&mut BlockIter) -> Result<(), crate::codec::Malformed>,
) -> Result<(), LsmError> {
    match cursor {
        None => Ok(()),
        Some(cursor) => {
            let moved = step(&mut cursor.iter);
            moved.map_err(|malformed| table.corrupt(cursor.handle, malformed))
        }
    }
}
