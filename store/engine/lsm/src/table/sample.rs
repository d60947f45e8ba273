//! Draws a sample of a table's entries.

use super::block::BlockIter;
use super::format::Handle;
use super::reader::{ReadPolicy, Table};
use crate::LsmError;

impl Table {
    /// Calls `each` with the internal key and the value of the entry at each of the ascending file
    /// `offsets`. Returns the number of bytes read.
    pub(crate) fn sample(
        &self,
        offsets: impl Iterator<Item = u64>,
        mut each: impl FnMut(&[u8], &[u8]),
    ) -> Result<u64, LsmError> {
        let (mut offsets, mut bytes_read) = (offsets.peekable(), 0);
        for handle in self.partitions().iter().map(|it| it.index) {
            if offsets.peek().is_none_or(|next| *next >= handle.offset) {
                continue;
            }
            bytes_read += u64::from(handle.len);
            let mut index = BlockIter::new(self.index(handle, ReadPolicy::ReadOnce)?, None);
            index.first().map_err(|m| self.corrupt(handle, m))?;
            while index.valid() {
                let data = self.data_handle(handle, &index)?;
                let end = data.offset.saturating_add(u64::from(data.len));
                let inside = Vec::from_iter(std::iter::from_fn(|| offsets.next_if(|it| *it < end)));
                if !inside.is_empty() {
                    bytes_read += u64::from(data.len);
                    self.sample_block(data, &inside, &mut each)?;
                }
                index.next().map_err(|m| self.corrupt(handle, m))?;
            }
        }
        Ok(bytes_read)
    }

    /// Returns the file offset after the last data block.
    pub(crate) fn data_end(&self) -> u64 {
        let last = self.partitions().last();
        last.map_or(0, |it| {
            if it.filter.is_none() {
                it.index.offset
            } else {
                it.filter.offset
            }
        })
    }

    /// Assumes that all entries of the block compress equally well.
    fn sample_block(
        &self,
        handle: Handle,
        offsets: &[u64],
        each: &mut impl FnMut(&[u8], &[u8]),
    ) -> Result<(), LsmError> {
        let corrupt = |m| self.corrupt(handle, m);
        let size = |entry: &BlockIter| (entry.key().len() + entry.value_slice().len()) as u64;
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
            let target = offset.saturating_sub(handle.offset).saturating_mul(total)
                / u64::from(handle.len.max(1));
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
