//! The moments that a store takes part in, and their limits.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_proto::backup::{MomentRange, Stamp};
use tinykv_raft::GroupId;
use tokio::sync::Notify;

use super::super::source::Source;
use super::busy;
use crate::serve::ServeError;
use crate::serve::routing::Target;

/// Time for which a moment is kept after its last step.
const SNAPSHOT_TTL: Duration = Duration::from_mins(1);

/// A further moment is refused as busy.
const MOMENTS_MAX: usize = 8;

/// The moments with a range. Any reader may ask for one, so they leave places for backups.
const RANGED_MOMENTS_MAX: usize = 4;

/// After the pause of a moment with a range, the next such moment waits this many times as long.
const RANGED_REST_FACTOR: u32 = 10;

/// The moments that a store takes part in.
#[derive(Debug, Default)]
pub(crate) struct MomentSnapshots {
    /// By their ids.
    pub(super) all: Mutex<BTreeMap<u64, MomentSnapshot>>,
    /// The time before which no moment with a range begins.
    ranged_rest_until: Mutex<Duration>,
    /// Wakes the upkeep, which sleeps while there is no moment.
    pub(super) inserted: Notify,
    pub(super) is_short_of_space: AtomicBool,
}

/// A store's part of one moment.
#[derive(Debug, Default)]
pub(super) struct MomentSnapshot {
    pub(super) expires_at: Duration,
    pub(super) range: Option<MomentRange>,
    /// A clone pauses transactions too, and links all tables of the store.
    pub(super) is_for_clone: bool,
    /// The regions that this store led before the pause. The capture takes them.
    pub(super) led: Option<Vec<(Target, Stamp)>>,
    /// The time at which the pause ends by itself, once it has begun.
    pub(super) pause_ends_at: Option<Duration>,
    /// The captured regions that the coordinator still needs.
    pub(super) sources: BTreeMap<GroupId, Source>,
    /// The size of the replaced files that `sources` keep on disk, as last measured.
    pub(super) pinned_bytes: u64,
    /// The regions that pin the most, largest first.
    pub(super) pinning_regions: Vec<GroupId>,
    /// Whether `sources` were dropped to free their space.
    pub(super) is_dropped: bool,
}

impl MomentSnapshots {
    /// Returns whether moments occupy so much of the free space that exports should not be throttled.
    pub(crate) fn is_short_of_space(&self) -> bool {
        self.is_short_of_space.load(Ordering::Relaxed)
    }

    /// Adds a moment. A late copy of the request leaves the moment as it is.
    pub(super) fn insert(
        &self,
        id: u64,
        moment: MomentSnapshot,
        now: Duration,
    ) -> Result<(), ServeError> {
        let rests = now < *self.ranged_rest_until.lock();
        let mut all = self.all.lock();
        let ranged = all.values().filter(|it| it.range.is_some()).count();
        if moment.range.is_some() && (rests || ranged >= RANGED_MOMENTS_MAX) {
            return Err(busy("too many exports are in progress"));
        }
        if all.len() >= MOMENTS_MAX {
            return Err(busy("too many backups and clones are in progress"));
        }
        all.entry(id).or_insert(MomentSnapshot {
            expires_at: now + SNAPSHOT_TTL,
            ..moment
        });
        self.inserted.notify_one();
        Ok(())
    }

    /// Renews a moment, and calls `change` with it.
    pub(super) fn with<T>(
        &self,
        id: u64,
        now: Duration,
        change: impl FnOnce(&mut MomentSnapshot) -> T,
    ) -> Result<T, ServeError> {
        let mut all = self.all.lock();
        let moment = all.get_mut(&id).ok_or_else(snapshot_lost_error)?;
        if moment.is_dropped {
            return Err(refused(
                "it has dropped its snapshot, because its disk is nearly full",
            ));
        }
        moment.expires_at = now + SNAPSHOT_TTL;
        Ok(change(moment))
    }

    /// Delays the next moment with a range, after a pause of `length` that ends at `end`.
    pub(super) fn on_ranged_pause(&self, end: Duration, length: Duration) {
        *self.ranged_rest_until.lock() = end + length * RANGED_REST_FACTOR;
    }
}

pub(super) fn snapshot_lost_error() -> ServeError {
    refused("it has lost its snapshot, possibly in a restart")
}

fn refused(reason: &str) -> ServeError {
    tinykv_backup::Error::Refused(reason.to_owned()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::ZERO;

    fn ranged() -> MomentSnapshot {
        MomentSnapshot {
            range: Some(MomentRange::default()),
            ..MomentSnapshot::default()
        }
    }

    #[test]
    fn exports_leave_places_for_backups() {
        let moments = MomentSnapshots::default();
        let exports = (0..20).filter(|id| moments.insert(*id, ranged(), NOW).is_ok());
        assert_eq!(exports.count(), RANGED_MOMENTS_MAX);
        let insert = |id| moments.insert(id, MomentSnapshot::default(), NOW);
        let backups = (20..40).filter(|id| insert(*id).is_ok());
        assert_eq!(backups.count(), MOMENTS_MAX - RANGED_MOMENTS_MAX);
    }

    #[test]
    fn only_exports_wait_after_the_pause_of_an_export() {
        let moments = MomentSnapshots::default();
        moments.on_ranged_pause(NOW, Duration::from_millis(300));
        let early = Duration::from_millis(2_999);
        assert!(moments.insert(1, ranged(), early).is_err());
        assert!(moments.insert(2, MomentSnapshot::default(), early).is_ok());
        assert!(moments.insert(3, ranged(), Duration::from_secs(3)).is_ok());
    }
}
