//! Frames, the atomic unit of writing: after a crash a frame is either complete or absent.
//!
//! ```text
//!  0  crc32c of the log's id and of everything from 4 on     32  end of the frame before this one
//!  4  magic                                                  40  durable_upto: the watermark
//!  8  format version, 10 sum                                 48  oldest segment in use
//! 12  bytes of payload                                       52  segment files in the directory
//! 16  own position: segment and offset                       56  damage known and recorded up to
//! 24  own number, one more than the frame before             64  payload: records
//! ```
//!
//! Frames start at multiples of [`FRAME_ALIGN`]. The first frame after a sync starts a new page
//! ([`SYNC_ALIGN`]), so that a torn write cannot damage synced data. A recycled file still contains
//! frames from its earlier uses; the checksummed segment number and offset distinguish them. The
//! log's id is covered by the checksum but not stored in the frame, so a client's value cannot be
//! mistaken for a frame.
//!
//! The sum adds the payload's words and the number of pages in the file. For a valid frame, it
//! therefore reveals the size that the file was made with. For a corrected one, it is a second checksum
//! (`flip`). Releases before 0.2.0 write zero there, and ignore the field.
//!
//! Everything that a header records about earlier frames was durable, or decided by a recovery,
//! *before* the frame was written. Any frame that survives a crash is therefore accurate, whether
//! or not its neighbours survived.

use crate::Position;

/// Alignment of frames, in bytes.
pub(crate) const FRAME_ALIGN: u32 = 64;
/// Size of a frame's header, in bytes.
pub(crate) const FRAME_HEADER_BYTES: u32 = 64;
/// Alignment of the first frame after a sync, in bytes. Disks write units of this size as a whole.
pub(crate) const SYNC_ALIGN: u32 = 4096;
/// The newest format this version reads, and the one it writes.
pub(crate) const FORMAT_VERSION: u16 = 1;

/// The number that marks the start of a frame.
pub(crate) const MAGIC: u32 = 0x4c57_4b54;
/// The modulus of a frame's sum. The stored value is one more, so that zero means no sum.
const SUM_MODULUS: u64 = u16::MAX as u64;

/// The header that precedes a frame's payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FrameHeader {
    /// The frame's position in the log.
    pub(crate) position: Position,
    /// The frame's sequence number. The first frame of a log is number 1.
    pub(crate) number: u64,
    /// The end of the previous frame. Any data between there and this frame is a torn tail that a
    /// recovery discarded, and is not part of the log.
    pub(crate) previous_end: Position,
    /// The end of the last frame known to be fsynced when this one was written (D5).
    pub(crate) durable_upto: Position,
    /// The oldest segment in use. Lower segments are dead.
    pub(crate) oldest: u32,
    /// The number of segment files that existed. If recovery finds fewer, a file was lost.
    pub(crate) files: u32,
    /// Damage before this position was found by an earlier recovery, which marked the affected
    /// groups.
    pub(crate) damage_known_upto: Position,
    /// Size of the payload, in bytes.
    pub(crate) payload_len: u32,
}

/// The reason that bytes could not be read as a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FrameError {
    /// There is no valid frame of this log at this offset.
    Absent,
    /// A frame with a format that this version does not know.
    Newer(u16),
}

impl FrameHeader {
    /// Returns the aligned position at which the frame ends.
    pub(crate) fn end(&self) -> Position {
        let bytes = align(FRAME_HEADER_BYTES + self.payload_len, FRAME_ALIGN);
        Position(self.position.0 + u64::from(bytes))
    }

    /// Writes the header and checksum to the start of `frame`, which already contains the payload.
    /// `file_bytes` is the size of the segment's file.
    pub(crate) fn seal(&self, log_id: u64, file_bytes: u32, frame: &mut [u8]) {
        assert_eq!(
            frame.len(),
            (FRAME_HEADER_BYTES + self.payload_len) as usize,
            "the frame at {} has another payload than its header says",
            self.position
        );
        assert!(
            self.previous_end <= self.position && self.durable_upto <= self.position,
            "the frame at {} speaks of the future",
            self.position
        );
        frame[4..8].copy_from_slice(&MAGIC.to_le_bytes());
        frame[8..10].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
        let sum = sum(
            &frame[FRAME_HEADER_BYTES as usize..],
            u64::from(file_bytes / SYNC_ALIGN),
        );
        frame[10..12].copy_from_slice(&sum.to_le_bytes());
        frame[12..16].copy_from_slice(&self.payload_len.to_le_bytes());
        frame[16..24].copy_from_slice(&self.position.0.to_le_bytes());
        frame[24..32].copy_from_slice(&self.number.to_le_bytes());
        frame[32..40].copy_from_slice(&self.previous_end.0.to_le_bytes());
        frame[40..48].copy_from_slice(&self.durable_upto.0.to_le_bytes());
        frame[48..52].copy_from_slice(&self.oldest.to_le_bytes());
        frame[52..56].copy_from_slice(&self.files.to_le_bytes());
        frame[56..64].copy_from_slice(&self.damage_known_upto.0.to_le_bytes());
        let crc = checksum(log_id, &frame[4..]);
        frame[..4].copy_from_slice(&crc.to_le_bytes());
    }

    /// Reads and verifies the frame that begins at `offset` of a segment file's contents.
    pub(crate) fn open(
        log_id: u64,
        contents: &[u8],
        offset: u32,
    ) -> Result<FrameHeader, FrameError> {
        let bytes = contents.get(offset as usize..).ok_or(FrameError::Absent)?;
        if !looks_like_frame(bytes) {
            return Err(FrameError::Absent);
        }
        let header = FrameHeader {
            position: Position(u64_at(bytes, 16)?),
            number: u64_at(bytes, 24)?,
            previous_end: Position(u64_at(bytes, 32)?),
            durable_upto: Position(u64_at(bytes, 40)?),
            oldest: u32_at(bytes, 48)?,
            files: u32_at(bytes, 52)?,
            damage_known_upto: Position(u64_at(bytes, 56)?),
            payload_len: u32_at(bytes, 12)?,
        };
        if header.position.offset() != offset {
            return Err(FrameError::Absent);
        }
        let len = (FRAME_HEADER_BYTES as usize).checked_add(header.payload_len as usize);
        let frame = len
            .and_then(|len| bytes.get(4..len))
            .ok_or(FrameError::Absent)?;
        if checksum(log_id, frame) != u32_at(bytes, 0)? {
            return Err(FrameError::Absent);
        }
        let version = u16::from_le_bytes([bytes[8], bytes[9]]);
        if version > FORMAT_VERSION {
            return Err(FrameError::Newer(version));
        }
        let truthful = header.number > 0
            && header.position.segment() >= header.oldest.max(1)
            && header.previous_end <= header.position
            && header.durable_upto <= header.position;
        if truthful {
            Ok(header)
        } else {
            Err(FrameError::Absent)
        }
    }

    /// Returns whether the sum of this valid frame fits its payload and `contents`, its whole file.
    pub(crate) fn has_right_sum(&self, contents: &[u8]) -> bool {
        let pages = contents.len() as u64 / u64::from(SYNC_ALIGN);
        self.recorded_pages(contents) == Some(pages % SUM_MODULUS)
    }

    /// Returns whether `contents`, the whole file of this valid frame, is shorter than it was when the
    /// frame was written. A cut that leaves more than 256 MiB is not noticed.
    pub(crate) fn is_file_cut(&self, contents: &[u8]) -> bool {
        let pages = contents.len() as u64 / u64::from(SYNC_ALIGN);
        self.recorded_pages(contents)
            .is_some_and(|recorded| pages < recorded)
    }

    /// Returns the file's pages that the sum includes, modulo [`SUM_MODULUS`], if there is a sum.
    fn recorded_pages(&self, contents: &[u8]) -> Option<u64> {
        let frame = contents.get(self.position.offset() as usize..)?;
        let (header, rest) = frame.split_first_chunk::<{ FRAME_HEADER_BYTES as usize }>()?;
        let stored = u16::from_le_bytes([header[10], header[11]]);
        let of_payload = sum(rest.get(..self.payload_len as usize)?, 0);
        (stored > 0)
            .then(|| (u64::from(stored) + SUM_MODULUS - u64::from(of_payload)) % SUM_MODULUS)
    }
}

/// Computes the sum of a frame in a file of `pages` pages. It is never zero.
fn sum(payload: &[u8], pages: u64) -> u16 {
    let (words, rest) = payload.as_chunks::<8>();
    let mut total = rest
        .iter()
        .fold(0, |word, byte| word << 8 | u64::from(*byte));
    for word in words {
        total = total.wrapping_add(u64::from_le_bytes(*word));
    }
    ((total % SUM_MODULUS + pages) % SUM_MODULUS) as u16 + 1
}

/// Returns whether the bytes carry a frame's magic number. Nothing else is verified.
pub(crate) fn looks_like_frame(bytes: &[u8]) -> bool {
    bytes.get(4..8) == Some(&MAGIC.to_le_bytes()[..])
}

/// Computes the checksum of a frame or record. It covers the log's id, which clients cannot know.
pub(crate) fn checksum(log_id: u64, bytes: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&log_id.to_le_bytes()), bytes)
}

/// Rounds `offset` up to a multiple of `to`, which must be a power of two.
pub(crate) fn align(offset: u32, to: u32) -> u32 {
    debug_assert!(to.is_power_of_two());
    (offset + to - 1) & !(to - 1)
}

fn u64_at(bytes: &[u8], at: usize) -> Result<u64, FrameError> {
    bytes
        .get(at..at + 8)
        .and_then(|b| b.try_into().ok())
        .map(u64::from_le_bytes)
        .ok_or(FrameError::Absent)
}

/// Reads the little-endian number at offset `at`.
pub(crate) fn u32_at(bytes: &[u8], at: usize) -> Result<u32, FrameError> {
    bytes
        .get(at..at + 4)
        .and_then(|b| b.try_into().ok())
        .map(u32::from_le_bytes)
        .ok_or(FrameError::Absent)
}
