//! Requests that wait for a locked raw key.
//!
//! The waiters on a key are woken in arrival order. A request for many keys may hit a new lock on
//! every attempt. From its second lock on, it therefore gets precedence: its region briefly grants
//! no new locks.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_command::locking::Blocker;
use tinykv_lsm::Cached;
use tinykv_raft::GroupId;
use tinykv_transaction::Timestamp;

use super::Calls;
use super::key_waits::KeyWaits;
use super::lock_waits::{LockWait, LockWaits, WaitTicket};
use super::routing::{RegionError, Target};

/// Interval at which a waiter polls the lock if it is not woken.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(25);

/// A waiter is refused this long before its deadline, because a write proposed later would end as
/// undetermined.
pub(crate) const RESPONSE_MARGIN: Duration = Duration::from_millis(100);

/// Maximum time for which new locks yield to a request with precedence, and the polling interval
/// meanwhile.
const YIELD_TIME_MAX: Duration = Duration::from_millis(250);
const YIELD_INTERVAL: Duration = Duration::from_millis(2);

pub(crate) const LOCKED: RegionError = RegionError::Busy {
    reason: "a transaction over several regions has locked the key",
    wait: POLL_INTERVAL,
};

/// The blocked requests of a store.
#[derive(Debug, Default)]
pub(crate) struct BlockedRequests {
    /// The wait queues, keyed by the engine key of the lock or record.
    pub(crate) waits: Arc<LockWaits>,
    /// The blocked Redis clients, and the units that wait for a lock.
    pub(crate) key_waits: KeyWaits,
    /// The requests that have precedence in a region share one token.
    precedence: Mutex<BTreeMap<GroupId, Weak<()>>>,
}

/// The waiting state of one request across all its attempts.
#[derive(Debug, Default)]
pub(crate) struct Waiter {
    ticket: Option<WaitTicket>,
    precedence: Option<Arc<()>>,
}

impl Waiter {
    /// Waits until an ordinary request should be retried.
    pub(crate) async fn wait(
        &mut self,
        calls: &Calls,
        target: &Target,
        blocker: &Blocker,
        deadline: Duration,
    ) -> Result<(), RegionError> {
        if self.ticket.is_some() && self.precedence.is_none() {
            let mut regions = calls.shared.blocked.precedence.lock();
            regions.retain(|_, token| token.strong_count() > 0);
            let token = regions.get(&target.region).and_then(Weak::upgrade);
            let token = self.precedence.insert(token.unwrap_or_default());
            regions.insert(target.region, Arc::downgrade(token));
        }
        self.wait_in_queue(calls, target, blocker, deadline).await
    }

    /// Like `wait`, but without precedence, for a request that acquires locks itself.
    pub(crate) async fn wait_in_queue(
        &mut self,
        calls: &Calls,
        target: &Target,
        blocker: &Blocker,
        deadline: Duration,
    ) -> Result<(), RegionError> {
        let (platform, key) = (&calls.shared.platform, &blocker.engine_key);
        self.ticket.take_if(|turn| turn.key() != key);
        let turn = self.ticket.get_or_insert_with(|| {
            let wait = LockWait {
                waiter: Timestamp::ZERO,
                holder: Timestamp::ZERO,
                key: key.clone(),
            };
            calls.shared.blocked.waits.enqueue(wait, platform.now())
        });
        loop {
            if platform.now() + RESPONSE_MARGIN >= deadline {
                return Err(LOCKED);
            }
            let found = platform.lsm().snapshot().get_cached(key);
            if matches!(found, Ok(Cached::Missing)) {
                return Ok(());
            }
            tokio::select! {
                biased;
                () = turn.wait() => {}
                () = platform.sleep(POLL_INTERVAL) => {}
            }
            calls.check_local_leader(target)?;
            match found {
                Ok(Cached::Found(stored))
                    if Blocker::decode(key, &stored).as_ref() == Ok(blocker) => {}
                _ => return Ok(()),
            }
        }
    }
}

impl Calls {
    /// Waits for a bounded time while a request has precedence in the region.
    pub(crate) async fn yield_to_waiters(&self, region: GroupId) {
        let platform = &self.shared.platform;
        let until = platform.now() + YIELD_TIME_MAX;
        let has_precedence = || {
            let regions = self.shared.blocked.precedence.lock();
            regions.get(&region).is_some_and(|it| it.strong_count() > 0)
        };
        while has_precedence() && platform.now() < until {
            platform.sleep(YIELD_INTERVAL).await;
        }
    }
}
