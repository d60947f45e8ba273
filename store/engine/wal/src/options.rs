//! Size limits of the log.

use crate::WalError;
use crate::frame::{FRAME_HEADER_BYTES, SYNC_ALIGN};

/// Sizes and limits of the log. Disk space is always reserved before it is used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// Size of a segment file, in bytes: a multiple of 4096 and at least 16 KiB. Each record (one
    /// entry or one payload) must fit in a segment; see [`crate::Wal::record_bytes_max`]. A change
    /// applies to new files.
    pub segment_bytes: u32,
    /// Target number of segments in use. Above it, [`crate::Wal::maintain`] copies the oldest
    /// segment's live records forward, and reports the groups that have too many entries to copy.
    pub segments_target: u32,
    /// Maximum number of files for new data. When all but two are in use, `append` returns
    /// [`WalError::Full`] until the log is truncated. Truncations, tombstones, maintenance and
    /// opening the log may still start a segment. A log within its target accepts a batch of any
    /// size.
    pub segments_max: u32,
    /// Number of files prepared in advance, so that a full disk is detected before a write needs
    /// the space. [`crate::Wal::append`] then returns [`WalError::DiskFull`] without writing
    /// anything.
    pub segments_spare: u32,
}

impl Default for WalOptions {
    fn default() -> WalOptions {
        WalOptions {
            segment_bytes: 16 << 20,
            segments_target: 16,
            segments_max: 64,
            segments_spare: 1,
        }
    }
}

impl WalOptions {
    /// Checks that the options are consistent. The error describes the problem in one sentence.
    pub fn validate(&self) -> Result<(), WalError> {
        let refuse = |sentence: String| Err(WalError::InvalidOptions(sentence));
        if !self.segment_bytes.is_multiple_of(SYNC_ALIGN)
            || self.segment_bytes < 4 * SYNC_ALIGN
            || self.segment_bytes > 1 << 30
        {
            return refuse(format!(
                "segment_bytes is {}, but must be a multiple of {SYNC_ALIGN} from 16 KiB to 1 GiB",
                self.segment_bytes
            ));
        }
        if self.segments_target < 2 {
            return refuse("segments_target must be at least 2".to_owned());
        }
        if self.segments_max < self.segments_target + 2 + self.segments_spare {
            return refuse(format!(
                "segments_max is {}, but must be at least segments_target ({}) + \
                 segments_spare ({}) + 2",
                self.segments_max, self.segments_target, self.segments_spare
            ));
        }
        Ok(())
    }

    /// Returns the maximum payload of a frame in a segment of this size, in bytes.
    pub(crate) fn payload_max(segment_bytes: u32) -> usize {
        (segment_bytes - FRAME_HEADER_BYTES) as usize
    }
}
