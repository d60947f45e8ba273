//! Block compression.
//!
//! A compressed block starts with its uncompressed length (u32). That length is trusted only up to
//! [`RATIO_MAX`] times the compressed length, so that a damaged file cannot cause a huge
//! allocation. A block that would shrink by more is stored as LZ4, which cannot exceed that ratio.

use std::cell::RefCell;
use std::fmt;

use zstd::bulk;

use crate::Compression;
use crate::codec::{Malformed, Reader};

/// Maximum ratio of a block's size to its compressed size. LZ4's own limit is 255.
const RATIO_MAX: usize = 256;
/// The zstd level. Slower levels gain little on blocks of a few KiB.
const ZSTD_LEVEL: i32 = 3;
/// Compression must save at least `1 / SAVINGS_DIVISOR` of a block, because every read pays for
/// decompression.
const SAVINGS_DIVISOR: usize = 8;
/// After this many consecutive uncompressed blocks, compression is attempted for only one in
/// `RETRY_INTERVAL_BLOCKS` blocks.
const RETRY_INTERVAL_BLOCKS: usize = 8;

/// The encoding of a block, stored in its trailer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Codec {
    /// Uncompressed.
    Stored = 0,
    Lz4 = 1,
    Zstd = 2,
}

impl Codec {
    pub(super) fn from_byte(byte: u8) -> Result<Codec, Malformed> {
        match byte {
            0 => Ok(Codec::Stored),
            1 => Ok(Codec::Lz4),
            2 => Ok(Codec::Zstd),
            _ => Err(Malformed("an unknown compression")),
        }
    }
}

/// A compressor for the blocks of one table. It reuses its zstd context between blocks.
#[derive(Default)]
pub(super) struct Compressor {
    zstd: Option<bulk::Compressor<'static>>,
    /// Blocks since the last one that was compressed.
    stored: usize,
}

impl fmt::Debug for Compressor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Compressor").finish_non_exhaustive()
    }
}

impl Compressor {
    /// Returns the compressed block, or `None` if it should be stored uncompressed.
    pub(super) fn compress(
        &mut self,
        block: &[u8],
        compression: Compression,
    ) -> Option<(Codec, Vec<u8>)> {
        let compressed = match compression {
            Compression::None => return None,
            _ if self.stored > RETRY_INTERVAL_BLOCKS
                && !self.stored.is_multiple_of(RETRY_INTERVAL_BLOCKS) =>
            {
                None
            }
            Compression::Lz4 => lz4(block),
            Compression::Zstd => self
                .zstd(block)
                .map(|compressed| (Codec::Zstd, compressed))
                .filter(|(_, compressed)| block.len() <= compressed.len() * RATIO_MAX)
                .or_else(|| lz4(block)),
        };
        let len_max = block.len() - block.len() / SAVINGS_DIVISOR;
        let compressed = compressed.filter(|(_, compressed)| compressed.len() < len_max);
        self.stored = compressed.as_ref().map_or(self.stored + 1, |_| 0);
        compressed
    }

    /// Compresses a block with zstd. Returns `None` if it would not shrink.
    fn zstd(&mut self, block: &[u8]) -> Option<Vec<u8>> {
        let len = u32::try_from(block.len()).ok()?;
        if self.zstd.is_none() {
            self.zstd = bulk::Compressor::new(ZSTD_LEVEL).ok();
        }
        let compressor = self.zstd.as_mut()?;
        // Limit the output to the block's size, so that the compressor stops early if the block
        // does not shrink.
        let mut body = Vec::with_capacity(block.len());
        compressor.compress_to_buffer(block, &mut body).ok()?;
        let mut compressed = Vec::with_capacity(4 + body.len());
        compressed.extend_from_slice(&len.to_le_bytes());
        compressed.extend_from_slice(&body);
        Some(compressed)
    }
}

fn lz4(block: &[u8]) -> Option<(Codec, Vec<u8>)> {
    Some((Codec::Lz4, lz4_flex::block::compress_prepend_size(block)))
}

/// Decompresses the output of [`Compressor::compress`].
pub(super) fn uncompress(codec: Codec, bytes: &[u8]) -> Result<Vec<u8>, Malformed> {
    let mut reader = Reader::new(bytes);
    let len = reader.u32()? as usize;
    let body = reader.take(reader.remaining())?;
    if len > bytes.len().saturating_mul(RATIO_MAX) {
        return Err(Malformed("a block claims to be too large"));
    }
    let block = match codec {
        Codec::Stored => Some(body.to_vec()),
        Codec::Lz4 => lz4_flex::block::decompress(body, len).ok(),
        Codec::Zstd => decompress_zstd(body, len),
    };
    let block = block.ok_or(Malformed("a block does not uncompress"))?;
    if block.len() != len {
        return Err(Malformed("a block's size differs from the recorded one"));
    }
    Ok(block)
}

thread_local! {
    /// One decompressor per thread, because creating one costs more than reading a block.
    static ZSTD: RefCell<Option<bulk::Decompressor<'static>>> = const { RefCell::new(None) };
}

fn decompress_zstd(body: &[u8], len: usize) -> Option<Vec<u8>> {
    ZSTD.with_borrow_mut(|zstd| {
        if zstd.is_none() {
            *zstd = bulk::Decompressor::new().ok();
        }
        let mut block = Vec::with_capacity(len);
        zstd.as_mut()?.decompress_to_buffer(body, &mut block).ok()?;
        Some(block)
    })
}

#[cfg(test)]
mod tests;
