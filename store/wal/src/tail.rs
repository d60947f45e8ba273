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

use std::io;
use std::sync::Arc;

use crate::segment::Segment;

/// The frames written since the last sync, oldest first. A sync is forced when they exceed the size
/// of two segments.
#[derive(Debug, Default)]
pub(crate) struct Tail {
    frames: Vec<Unsynced>,
    /// The number of leading frames that have been passed to the operating system.
    written: usize,
    /// Total size of the frames, in bytes.
    pub(crate) bytes: u64,
}

#[derive(Debug)]
struct Unsynced {
    segment: Arc<Segment>,
    offset: u32,
    bytes: Vec<u8>,
}

impl Tail {
    pub(crate) fn is_empty(&self) -> bool {
        self.frames.is_empty()
    }

    /// Returns whether all frames have been passed to the operating system.
    pub(crate) fn is_written(&self) -> bool {
        self.written == self.frames.len()
    }

    pub(crate) fn push(&mut self, segment: Arc<Segment>, offset: u32, bytes: Vec<u8>) {
        self.bytes += bytes.len() as u64;
        self.frames.push(Unsynced {
            segment,
            offset,
            bytes,
        });
    }

    /// Removes the newest frame after its write failed, and zeroes its start on disk. A partly
    /// written frame could otherwise be valid, if the unwritten rest is all zeros like the file.
    pub(crate) fn take_back(&mut self) {
        let Some(frame) = self.frames.pop() else {
            return;
        };
        self.bytes -= frame.bytes.len() as u64;
        // Best effort: the frame was never acknowledged, and the next frame overwrites it.
        let void = [0; 8];
        let _ = frame.segment.file.write_at(&void, u64::from(frame.offset));
    }

    /// Writes the frames that have not been passed to the operating system yet.
    pub(crate) fn write(&mut self) -> io::Result<()> {
        while let Some(frame) = self.frames.get(self.written) {
            let offset = u64::from(frame.offset);
            frame.segment.file.write_at(&frame.bytes, offset)?;
            self.written += 1;
        }
        Ok(())
    }

    /// Syncs the files of all frames. After an error all frames count as unwritten.
    pub(crate) fn sync(&mut self) -> io::Result<()> {
        let mut synced = None;
        for frame in &self.frames {
            // Frames are in order, so those of one segment are adjacent.
            if synced == Some(frame.segment.number) {
                continue;
            }
            if let Err(error) = frame.segment.file.sync_data() {
                self.written = 0;
                return Err(error);
            }
            synced = Some(frame.segment.number);
        }
        Ok(())
    }

    /// Drops all frames once they are durable. Returns a buffer to reuse for the next frame.
    pub(crate) fn clear(&mut self) -> Vec<u8> {
        let newest = self.frames.pop();
        self.frames.clear();
        self.written = 0;
        self.bytes = 0;
        newest.map_or_else(Vec::new, |frame| frame.bytes)
    }
}
