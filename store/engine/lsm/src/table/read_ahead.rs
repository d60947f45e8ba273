//! Read-ahead for forward iteration.
//!
//! The data blocks of a partition are contiguous. Once an iterator reads two consecutive blocks,
//! each read fetches several blocks, doubling in size up to a limit. Each block is verified when it
//! is used. Cached blocks are not read.

use bytes::Bytes;

use super::format::{BLOCK_TRAILER_BYTES, Handle};
use super::reader::Table;
use crate::LsmError;

/// Size of the first read-ahead, in bytes.
const BYTES_MIN: usize = 16 << 10;
/// Maximum size of a read, in bytes, unless a single block is larger.
const BYTES_MAX: usize = 256 << 10;
/// Maximum gap between blocks that count as consecutive. A partition's filter and index may
/// separate two data blocks.
const GAP_MAX: u64 = 128 << 10;

/// The read-ahead state of one iterator over one table.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    /// The buffered bytes of the file.
    window: Vec<u8>,
    /// The file offset of the buffer.
    offset: u64,
    /// The end offset of the last block read, or 0 before the first.
    expected: u64,
    /// Size of the last read-ahead, in bytes. The next one doubles it.
    bytes: usize,
    #[cfg(test)]
    reads: usize,
}

impl ReadAhead {
    #[cfg(test)]
    pub(super) fn reads(&self) -> usize {
        self.reads
    }

    /// Returns the framed, unverified block. The handle must be within the file.
    pub(super) fn read(&mut self, table: &Table, handle: Handle) -> Result<Bytes, LsmError> {
        let len = handle.len as usize + BLOCK_TRAILER_BYTES;
        let gap = handle.offset.checked_sub(self.expected);
        #[cfg(test)]
        {
            self.reads += 1;
        }
        let in_a_row = self.expected > 0 && gap.is_some_and(|gap| gap <= GAP_MAX);
        self.expected = handle.offset + len as u64;
        if !in_a_row {
            self.window.clear();
            self.bytes = 0;
            return table.read_bytes(handle.offset, len).map(Bytes::from);
        }
        if let Some(framed) = self.buffered_block(handle.offset, len) {
            #[cfg(test)]
            {
                self.reads -= 1;
            }
            return Ok(framed);
        }
        self.bytes = (self.bytes * 2).clamp(BYTES_MIN, BYTES_MAX);
        let rest = usize::try_from(table.size() - handle.offset).unwrap_or(usize::MAX);
        let wanted = self.bytes.max(len).min(rest);
        // The data after the block may be unreadable, which must not fail a read of this block.
        match table.read_bytes(handle.offset, wanted) {
            Ok(window) => self.window = window,
            Err(_) => return table.read_bytes(handle.offset, len).map(Bytes::from),
        }
        self.offset = handle.offset;
        Ok(Bytes::copy_from_slice(&self.window[..len]))
    }

    /// Returns a copy of a buffered block, so that a cached block does not keep its neighbours
    /// alive.
    fn buffered_block(&self, offset: u64, len: usize) -> Option<Bytes> {
        let start = usize::try_from(offset.checked_sub(self.offset)?).ok()?;
        let framed = self.window.get(start..)?.get(..len)?;
        Some(Bytes::copy_from_slice(framed))
    }
}
