//! An in-memory copy of the frames that are not yet known to be durable.
//!
//! A write goes to the page cache, so a lack of space may be detected only at writeback. Segments
//! are zero-filled in advance, so a frame never needs new blocks on ext4, xfs or tmpfs. btrfs,
//! however, writes every page to a new location and counts it against quotas, so writes and syncs
//! of the log can fail with `ENOSPC` or `EDQUOT`. The kernel then forgets the dirty pages, and a
//! second sync would succeed without writing them (`tinykv_env::classify`).
//!
//! Frames are therefore kept here until a sync covers them. After a sync that ran out of space,
//! they are all rewritten with the same bytes at the same offsets. Pages of earlier syncs are not
//! touched, because each sync ends at a page boundary. None of these frames was acknowledged as
//! durable, so nothing is lost, and the log continues once space is available.
//!
//! A write that enters a new page is padded with zeros to the end of that page. The kernel would
//! otherwise read the rest of the page from the disk, if it has evicted it. The padding lies after the
//! end of the log, in a page that no sync has covered.

use std::io;
use std::ops::Range;
use std::sync::Arc;

use crate::Position;
use crate::frame::{SYNC_ALIGN, align};
use crate::segment::Segment;

/// Capacity of a new buffer, in bytes. Small frames share one.
const BUFFER_BYTES: usize = 64 << 10;
/// The room that a buffer needs after its last frame, in bytes.
pub(crate) const PADDING_BYTES_MAX: usize = SYNC_ALIGN as usize;
/// Maximum total capacity of the buffers kept after a sync, in bytes. The others are freed.
pub(crate) const KEPT_BYTES_MAX: usize = 1 << 20;

/// The frames that no sync has covered, oldest first. A sync is forced when they exceed the size
/// of two segments.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    frames: Vec<UnsyncedFrame>,
    /// The buffers that hold the frames.
    buffers: Vec<Vec<u8>>,
    /// Buffers of frames that are durable, for reuse.
    spare: Vec<Vec<u8>>,
    /// The number of leading frames that have been passed to the operating system.
    written: usize,
    /// Total size of the frames, in bytes.
    pub(crate) bytes: u64,
}

#[derive(Debug)]
struct UnsyncedFrame {
    segment: Arc<Segment>,
    offset: u32,
    /// The frame's buffer, as a position in [`Tail::buffers`].
    buffer: usize,
    /// The frame's bytes in that buffer.
    bytes: Range<usize>,
}

impl UnsyncedFrame {
    /// Returns the number of zeros that complete the frame's last page, unless an earlier frame is in it.
    fn padding(&self) -> usize {
        let end = self.offset + self.bytes.len() as u32;
        let page_end = align(end, SYNC_ALIGN);
        if page_end > align(self.offset, SYNC_ALIGN) {
            (page_end - end) as usize
        } else {
            0
        }
    }
}

impl Tail {
    pub(crate) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Returns whether all frames have been passed to the operating system.
    pub(crate) fn is_written(&self) -> bool {
        self.written == self.frames.len()
    }

    /// Adds the frame in `frame`, which is left with unspecified contents. The frame is copied if it
    /// fits behind the previous one. Otherwise its buffer is exchanged for a spare one.
    pub(crate) fn push(&mut self, segment: Arc<Segment>, offset: u32, frame: &mut Vec<u8>) {
        let len = frame.len();
        let start = match self.buffers.last_mut() {
            Some(buffer) if buffer.capacity() - buffer.len() >= len + PADDING_BYTES_MAX => {
                buffer.extend_from_slice(frame);
                buffer.len() - len
            }
            _ => {
                let spare = self.spare.pop();
                let spare = spare.unwrap_or_else(|| Vec::with_capacity(BUFFER_BYTES));
                self.buffers.push(std::mem::replace(frame, spare));
                0
            }
        };
        self.bytes += len as u64;
        self.frames.push(UnsyncedFrame {
            segment,
            offset,
            buffer: self.buffers.len() - 1,
            bytes: start..start + len,
        });
    }

    /// Removes the newest frame after its write failed, and zeroes its start on disk. A partly
    /// written frame could otherwise be valid, if the unwritten rest is all zeros like the file.
    pub(crate) fn roll_back_last(&mut self) {
        let Some(frame) = self.frames.pop() else {
            return;
        };
        self.bytes -= frame.bytes.len() as u64;
        match frame.bytes.start {
            0 => self.buffers.truncate(frame.buffer),
            start => self.buffers[frame.buffer].truncate(start),
        }
        // Best effort: the frame was never acknowledged, and the next frame overwrites it.
        let void = [0; 8];
        let _ = frame.segment.file.write_at(&void, u64::from(frame.offset));
    }

    /// Writes the frames that have not been passed to the operating system yet.
    pub(crate) fn write(&mut self) -> io::Result<()> {
        while let Some(frame) = self.frames.get(self.written) {
            // Only the last frame is padded, because the zeros would overwrite the next one.
            let is_last = self.written + 1 == self.frames.len();
            let padding = if is_last { frame.padding() } else { 0 };
            let buffer = &mut self.buffers[frame.buffer];
            let len = buffer.len();
            buffer.resize(len + padding, 0);
            let bytes = &buffer[frame.bytes.start..frame.bytes.end + padding];
            let (file, offset) = (&frame.segment.file, u64::from(frame.offset));
            let written = file.write_padded_at(bytes, frame.bytes.len(), offset);
            buffer.truncate(len);
            written?;
            self.written += 1;
        }
        Ok(())
    }

    /// Returns the segments that hold the frames.
    pub(crate) fn segments(&self) -> impl Iterator<Item = &Arc<Segment>> {
        // Frames are in order, so those of one segment are adjacent.
        let same_segment =
            |one: &UnsyncedFrame, next: &UnsyncedFrame| one.segment.number == next.segment.number;
        self.frames.chunk_by(same_segment).map(|it| &it[0].segment)
    }

    /// Makes all frames count as unwritten, after a failed sync.
    pub(crate) fn mark_unwritten(&mut self) {
        self.written = 0;
    }

    /// Drops the frames before `durable`.
    pub(crate) fn release(&mut self, durable: Position) {
        let is_durable = |it: &UnsyncedFrame| Position::new(it.segment.number, it.offset) < durable;
        let count = self.frames.partition_point(is_durable);
        for frame in self.frames.drain(..count) {
            self.bytes -= frame.bytes.len() as u64;
        }
        self.written = self.written.saturating_sub(count);
        let unused = self
            .frames
            .first()
            .map_or(self.buffers.len(), |it| it.buffer);
        self.frames.iter_mut().for_each(|it| it.buffer -= unused);
        let mut kept: usize = self.spare.iter().map(Vec::capacity).sum();
        for buffer in self.buffers.drain(..unused) {
            if kept + buffer.capacity() <= KEPT_BYTES_MAX {
                kept += buffer.capacity();
                self.spare.push(buffer);
            }
        }
    }
}
