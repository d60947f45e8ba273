//! Limits the threads that heavy calls occupy, so that light calls and the shards always find one.
//!
//! Each kind of heavy call has a lane with a few slots. Calls wait for a slot in the order of their arrival,
//! before they take a snapshot or a lock. A call that gets none in time is refused and has cost nothing.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::serve::Calls;
use crate::serve::admission::{Overload, Wait};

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
    count: usize,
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
            count,
            free: Arc::new(Semaphore::new(count)),
            waiting: Arc::default(),
        }))
    }

    /// Returns the number of a lane's slots.
    pub(crate) fn slots(&self, lane: Lane) -> usize {
        self.0[lane as usize].count
    }

    /// Waits for a slot until `timeout` resolves, which it does when the call is late.
    async fn acquire(
        &self,
        lane: Lane,
        mut wait: Wait,
        timeout: impl Future<Output = ()>,
    ) -> Result<Slot, Overload> {
        let slots = &self.0[lane as usize];
        let waiting = Arc::clone(&slots.waiting);
        let others = || Arc::strong_count(&waiting) - 2;
        wait.observe(0, others());
        tokio::select! {
            biased;
            slot = Arc::clone(&slots.free).acquire_owned() => Ok(slot.expect("a lane is never closed")),
            () = timeout => {
                wait.observe(0, others());
                Err(if wait.is_overload(wait.start_by) { Overload::Backlog } else { Overload::NoSlot })
            }
        }
    }
}

impl Calls {
    /// Waits for a slot up to the time `until`.
    pub(crate) async fn acquire_slot(&self, lane: Lane, until: Duration) -> Result<Slot, Overload> {
        let platform = &self.shared.platform;
        let timeout = async { platform.sleep(until.saturating_sub(platform.now())).await };
        let admission = &self.shared.admission;
        admission
            .lanes
            .acquire(lane, admission.backlog.wait_until(until), timeout)
            .await
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt;
    use tokio::sync::oneshot;

    use super::*;
    use crate::serve::admission::BacklogRule;

    #[test]
    fn a_call_is_refused_as_overload_only_if_it_met_a_backlog() {
        let (lanes, (expire, expired)) = (Lanes::new(1), oneshot::channel::<()>());
        let wait = BacklogRule::STANDARD.wait_until(Duration::ZERO);
        let _slot = lanes.acquire(Lane::Scans, wait, pending()).now_or_never();
        let mut backlog = Vec::from_iter(
            (0..BacklogRule::STANDARD.0)
                .map(|_| lanes.acquire(Lane::Scans, wait, pending()).boxed()),
        );
        backlog.push(lanes.acquire(Lane::Scans, wait, expired.map(drop)).boxed());
        assert!(backlog.iter_mut().all(|it| it.now_or_never().is_none()));

        let last = backlog.pop().expect("it was pushed");
        drop((backlog, expire));
        assert_eq!(
            last.now_or_never().and_then(Result::err),
            Some(Overload::Backlog)
        );
        let alone = lanes.acquire(Lane::Scans, wait, ready(()));
        assert_eq!(
            alone.now_or_never().and_then(Result::err),
            Some(Overload::NoSlot)
        );
    }
}
