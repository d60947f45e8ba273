//! Limits the threads that heavy calls occupy, so that light calls and the shards always find one.
//!
//! Each kind of heavy call has a lane with a few slots. Calls wait for a slot in the order of their arrival,
//! before they take a snapshot or a lock. A call that gets none in time is refused and has cost nothing.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::Calls;
use super::routing::RegionError;

/// Number of calls that must be waiting, or must have gone first, for a wait to count as overload and not
/// as a stall.
pub(crate) const BACKLOG_MIN: usize = 16;

/// The refusal of a call that has waited behind many others.
pub(crate) const OVERLOADED: RegionError = RegionError::Busy {
    reason: "the store is overloaded with calls of this kind",
    wait: Duration::from_millis(500),
};

const NO_SLOT: RegionError = RegionError::Busy {
    reason: "the store is running other long calls",
    wait: Duration::from_millis(50),
};

/// A kind of heavy call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lane {
    /// Long scans, counts and checksums.
    Scans,
    /// Redis commands that read for some milliseconds.
    UnitReads,
    /// Redis commands and scripts that may run for seconds.
    LongUnits,
}

/// The permission to run one call of a lane.
pub(crate) type Slot = OwnedSemaphorePermit;

/// The slots of each [`Lane`].
pub(crate) struct Lanes([Slots; 3]);

struct Slots {
    free: Arc<Semaphore>,
    /// Each waiting call holds a clone.
    waiting: Arc<()>,
}

impl Lanes {
    /// Creates lanes that together have fewer slots than the node's pool has threads.
    pub(crate) fn new(processors: usize) -> Lanes {
        // With two slots, one endless script does not stop all other long calls.
        let counts = [processors, (processors / 2).max(1), (processors / 2).max(2)];
        Lanes(counts.map(|count| Slots {
            free: Arc::new(Semaphore::new(count)),
            waiting: Arc::default(),
        }))
    }
}

impl Calls {
    /// Waits for a slot up to the time `until`.
    pub(crate) async fn acquire_slot(
        &self,
        lane: Lane,
        until: Duration,
    ) -> Result<Slot, RegionError> {
        let (platform, slots) = (&self.shared.platform, &self.shared.lanes.0[lane as usize]);
        let waiting = Arc::clone(&slots.waiting);
        tokio::select! {
            biased;
            slot = Arc::clone(&slots.free).acquire_owned() => Ok(slot.expect("a lane is never closed")),
            () = async { platform.sleep(until.saturating_sub(platform.now())).await } => {
                Err(if Arc::strong_count(&waiting) > BACKLOG_MIN { OVERLOADED } else { NO_SLOT })
            }
        }
    }
}
