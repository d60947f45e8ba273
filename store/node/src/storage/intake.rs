//! Limits the data that a node takes from other leaders, so that it always keeps the room to flush (D8).
//!
//! A full follower in the minority of a region keeps receiving writes. It may fall behind, but it must be
//! able to install the snapshots through which deletes reach it later, and each installation begins with a
//! flush. A flag that a periodic check sets cannot ensure that, because a burst between two checks may be
//! larger than the remaining space. Entries are therefore counted against an allowance, and a snapshot is
//! compared with the free space before each chunk.
//!
//! A follower cannot distinguish deletes from other entries, and another program may have filled its disk.
//! It therefore still takes a few entries when no space is spare. That *grace* is granted once for each
//! shortage, and fits into the slack that the engine keeps beyond its spare space.

use super::reserve::DiskState;

/// Between two checks, entries may take `1 / SPARE_DIVISOR` of the spare space. Each is written twice, to
/// the log and to a table, and the next check may not see it yet.
const SPARE_DIVISOR: u64 = 4;
/// One message after each check may exceed the spare space by `1 / GRACE_DIVISOR` of the grace.
const GRACE_DIVISOR: u64 = 4;
/// The space that a snapshot must leave spare, in bytes. The log may need it for a segment.
const SNAPSHOT_MARGIN_BYTES: u64 = 16 << 20;
/// The size of a snapshot that fits into the engine's slack, in bytes.
const SMALL_SNAPSHOT_BYTES: u64 = 1 << 20;

/// The entries that a node may still accept. It does no I/O.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Intake {
    /// The bytes that remain until the next check, or of the grace.
    allowance_bytes: u64,
    /// The size up to which the first message after a check passes. A large entry would otherwise wait
    /// although it fits.
    first_bytes_max: u64,
    /// Whether the last check found no spare space.
    is_in_grace: bool,
}

impl Default for Intake {
    /// Returns the state before the first check, which limits nothing.
    fn default() -> Intake {
        Intake {
            allowance_bytes: u64::MAX,
            first_bytes_max: 0,
            is_in_grace: false,
        }
    }
}

impl Intake {
    /// Renews the allowance after a check of the disk. `queued_bytes` are accepted, and wait for the log.
    pub(crate) fn on_check(&mut self, disk: DiskState, queued_bytes: u64) {
        if disk.reserve_bytes == 0 {
            *self = Intake::default();
        } else if disk.spare_bytes > 0 {
            let room = disk
                .spare_bytes
                .saturating_add(disk.grace_bytes / GRACE_DIVISOR);
            *self = Intake {
                allowance_bytes: disk.spare_bytes.saturating_sub(queued_bytes) / SPARE_DIVISOR,
                first_bytes_max: room.saturating_sub(queued_bytes),
                is_in_grace: false,
            };
        } else if !self.is_in_grace {
            *self = Intake {
                allowance_bytes: disk.grace_bytes,
                first_bytes_max: 0,
                is_in_grace: true,
            };
        }
    }

    /// Returns whether a message with `bytes` of entries is accepted, and counts it if so.
    pub(crate) fn admit(&mut self, bytes: u64) -> bool {
        let fits = bytes <= self.allowance_bytes.max(self.first_bytes_max);
        if fits {
            self.allowance_bytes = self.allowance_bytes.saturating_sub(bytes);
            self.first_bytes_max = 0;
        }
        fits
    }
}

/// A partly received snapshot, and the disk that it is written to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SnapshotRoom {
    /// The bytes that have arrived.
    pub(crate) received_bytes: u64,
    /// The size of the replica that it replaces, or `None` if there is none.
    pub(crate) replaced_bytes: Option<u64>,
    /// The spare space at present.
    pub(crate) spare_bytes: u64,
    /// Whether the disk has had no room for writes for some time.
    pub(crate) is_out_of_space: bool,
}

impl SnapshotRoom {
    /// Returns whether more of the snapshot is accepted. A full disk takes only replacements, which may be
    /// the only way in which deletes reach a replica. Without spare space, they must be small and free some.
    pub(crate) fn takes_more(self) -> bool {
        let fits = self.spare_bytes > SNAPSHOT_MARGIN_BYTES;
        match self.replaced_bytes {
            None => fits && !self.is_out_of_space,
            Some(replaced) => fits || self.received_bytes <= replaced.min(SMALL_SNAPSHOT_BYTES),
        }
    }
}

#[cfg(test)]
mod tests;
