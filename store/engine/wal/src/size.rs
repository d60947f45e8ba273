//! The size at which the log is kept: that of its options, or a small one while it is idle or the disk is
//! short of space.

use std::time::Duration;

use crate::{Wal, WalError, WalOptions};

/// The target of a small log, in segments.
const SMALL_SEGMENTS_TARGET: u32 = 3;
/// The limit that maintenance assumes on a short disk, in segments. Writes may still exceed it.
const SMALL_SEGMENTS_MAX: u32 = 8;
/// The time without a new segment after which the log counts as idle.
const IDLE_AFTER: Duration = Duration::from_mins(2);

impl Wal {
    /// Sets whether the disk is short of space. [`Wal::maintain`] then keeps the log small, and returns the
    /// space of its other files.
    pub fn set_short_of_space(&mut self, is_short: bool) {
        self.is_short_of_space = is_short;
    }

    /// Returns the number of segments above which the oldest one is reclaimed.
    pub(crate) fn segments_target(&self) -> u32 {
        if self.is_small() {
            self.options.segments_target.min(SMALL_SEGMENTS_TARGET)
        } else {
            self.options.segments_target
        }
    }

    /// Returns the number of segments below which maintenance tries to keep the log at any cost.
    pub(crate) fn segments_limit(&self) -> u32 {
        if self.is_short_of_space {
            self.options.segments_max.min(SMALL_SEGMENTS_MAX)
        } else {
            self.options.segments_max
        }
    }

    /// Frees the space of one surplus file of a small log. One more file than necessary is kept, because
    /// the next segment would otherwise have to fill it again.
    pub(crate) fn trim(&mut self) -> Result<(), WalError> {
        if self.is_small() {
            self.pool.trim(self.options.segments_spare as usize + 1)?;
        }
        Ok(())
    }

    fn is_small(&self) -> bool {
        self.is_short_of_space || self.env.now() >= self.segment_entered_at + IDLE_AFTER
    }
}

impl WalOptions {
    /// Returns the space that a log normally takes at most, in bytes.
    pub fn usual_bytes(&self) -> u64 {
        u64::from(self.segments_target + self.segments_spare) * u64::from(self.segment_bytes)
    }

    /// Returns the space that a log normally takes at most on a [short](Wal::set_short_of_space) disk.
    pub fn small_bytes(&self) -> u64 {
        let segments = self.segments_max.min(SMALL_SEGMENTS_MAX) - 1;
        u64::from(segments) * u64::from(self.segment_bytes)
    }
}
