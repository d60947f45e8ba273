//! Finds a frame that differs from its written form in one bit.
//!
//! After a power cut, nothing proves that the last sync had finished. A flipped bit in its frames also
//! looks exactly like a torn write over old bytes that differed in that bit alone. Neither discarding
//! the frame nor reporting damage is right in both cases, but correcting the bit is.
//!
//! The checksum locates the bit. A torn frame of `n` bits points to one of them by chance, with a
//! probability of `n / 2^32`, so the frame's independent sum must confirm the result. That divides the
//! probability by 65,535. Frames of releases before 0.2.0 have no sum, and are never corrected.

use std::ops::Range;

use crate::frame::{FRAME_HEADER_BYTES, FrameHeader, MAGIC, SYNC_ALIGN, align, checksum, u32_at};

/// The polynomial of CRC-32C, with its bits in the order of processing.
const POLYNOMIAL: u32 = 0x82f6_3b78;
/// The bits of a frame that hold the size of its payload.
const PAYLOAD_LEN_BITS: Range<usize> = 12 * 8..16 * 8;

/// A frame that becomes valid when one byte of its file is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Flip {
    /// The header of the corrected frame.
    pub(crate) frame: FrameHeader,
    /// The byte's offset in the file.
    pub(crate) offset: u64,
    /// The byte as it was written.
    pub(crate) byte: u8,
}

/// Returns the frames with one flipped bit that begin a file, or follow one of its `valid` frames.
/// `contents` is the whole file, and is left unchanged.
pub(crate) fn find_flips(log_id: u64, contents: &mut [u8], valid: &[FrameHeader]) -> Vec<Flip> {
    let gap_starts = [0]
        .into_iter()
        .chain(valid.iter().map(|it| it.end().offset()));
    let gap_ends = valid.iter().map(|it| it.position.offset());
    let mut flips = Vec::new();
    for (start, end) in gap_starts.zip(gap_ends.chain([contents.len() as u32])) {
        // The first frame after a sync starts a new page.
        let page = Some(align(start, SYNC_ALIGN)).filter(|page| *page > start);
        let offsets = [start].into_iter().chain(page).filter(|it| *it < end);
        flips.extend(offsets.filter_map(|offset| find_flip(log_id, contents, offset)));
    }
    flips
}

fn find_flip(log_id: u64, contents: &mut [u8], offset: u32) -> Option<Flip> {
    let bytes = &contents[offset as usize..];
    let magic_errors = (u32_at(bytes, 4).ok()? ^ MAGIC).count_ones();
    let offset_errors = (u32_at(bytes, 16).ok()? ^ offset).count_ones();
    if magic_errors + offset_errors > 1 {
        return None;
    }
    // A wrong size changes the range of the checksum, which then locates nothing.
    let mut bits = locate(log_id, bytes).into_iter().chain(PAYLOAD_LEN_BITS);
    bits.find_map(|bit| {
        let (at, mask) = (offset as usize + bit / 8, 1 << (bit % 8));
        contents[at] ^= mask;
        let frame = FrameHeader::open(log_id, contents, offset).ok();
        let flip = frame
            .filter(|it| it.has_right_sum(contents))
            .map(|frame| Flip {
                frame,
                offset: at as u64,
                byte: contents[at],
            });
        contents[at] ^= mask;
        flip
    })
}

/// Returns the number of the bit whose flip explains the checksum of the frame that begins `bytes`.
fn locate(log_id: u64, bytes: &[u8]) -> Option<usize> {
    let len = FRAME_HEADER_BYTES as usize + u32_at(bytes, 12).ok()? as usize;
    let difference = checksum(log_id, bytes.get(4..len)?) ^ u32_at(bytes, 0).ok()?;
    if difference.is_power_of_two() {
        return Some(difference.trailing_zeros() as usize);
    }
    // A CRC is linear, so the effect of a bit depends only on the number of bits after it.
    let mut effect = POLYNOMIAL;
    for bit in (4 * 8..len * 8).rev() {
        if effect == difference {
            return Some(bit);
        }
        effect = (effect >> 1) ^ ((effect & 1) * POLYNOMIAL);
    }
    None
}
