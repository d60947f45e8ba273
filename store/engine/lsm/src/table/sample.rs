//! Draws a sample of a table's entries.

use std::ops::Range;

use super::block::BlockIter;
use super::format::Handle;
use super::key_span::block_positions;
use super::reader::{ReadPolicy, Table};
use crate::LsmError;
use crate::values::Reference;

impl Table {
    /// Calls `each` with the internal key and the value of the entry at each of the ascending positions
    /// `offsets`. Returns the number of bytes read.
    pub(crate) fn sample(
        &self,
        offsets: impl Iterator<Item = u64>,
        mut each: impl FnMut(&[u8], &[u8]),
    ) -> Result<u64, LsmError> {
        let (mut offsets, mut bytes_read) = (offsets.peekable(), 0);
        for partition in self.partitions() {
            let handle = partition.index;
            if offsets
                .peek()
                .is_none_or(|next| *next >= partition.data_end())
            {
                continue;
            }
            bytes_read += u64::from(handle.len);
            let mut index = BlockIter::new(self.index(handle, ReadPolicy::ReadOnce)?, None);
            index.first().map_err(|m| self.corrupt(handle, m))?;
            while index.valid() {
                let data = self.data_handle(handle, &index)?;
                let positions = block_positions(&index).map_err(|m| self.corrupt(handle, m))?;
                let inside = Vec::from_iter(std::iter::from_fn(|| {
                    offsets.next_if(|it| *it < positions.end)
                }));
                if !inside.is_empty() {
                    bytes_read += u64::from(data.len);
                    self.sample_block(data, positions, &inside, &mut each)?;
                }
                index.next().map_err(|m| self.corrupt(handle, m))?;
            }
        }
        Ok(bytes_read)
    }

    /// Returns the position after the last data block.
    pub(crate) fn data_end(&self) -> u64 {
        self.partitions().last().map_or(0, |it| it.data_end())
    }

    /// Assumes that all entries of the block compress equally well.
    fn sample_block(
        &self,
        handle: Handle,
        positions: Range<u64>,
        offsets: &[u64],
        each: &mut impl FnMut(&[u8], &[u8]),
    ) -> Result<(), LsmError> {
        let corrupt = |m| self.corrupt(handle, m);
        let size = |entry: &BlockIter| {
            let (key, value) = (entry.key(), entry.value_slice());
            (key.len() + value.len()) as u64
                + Reference::of(key, value).map_or(0, |it| u64::from(it.stored))
        };
        let mut entry = BlockIter::new(
            self.block(handle, ReadPolicy::ReadOnce, None)?,
            self.sequence(),
        );
        let (mut total, mut passed) = (0, 0);
        entry.first().map_err(corrupt)?;
        while entry.valid() {
            total += size(&entry);
            entry.next().map_err(corrupt)?;
        }
        entry.first().map_err(corrupt)?;
        for offset in offsets {
            let target = offset.saturating_sub(positions.start).saturating_mul(total)
                / positions.end.saturating_sub(positions.start).max(1);
            while entry.valid() && passed + size(&entry) <= target {
                passed += size(&entry);
                entry.next().map_err(corrupt)?;
            }
            if entry.valid() {
                each(entry.key(), entry.value_slice());
            }
        }
        Ok(())
    }
}
