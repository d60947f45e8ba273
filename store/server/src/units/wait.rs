//! Waits for a key to change or to be unlocked.
//!
//! A wait is only a hint: nothing is popped for a waiter, so a new leader needs no state. Waiters read the
//! local replica without confirming its leadership, which lets an idle region hibernate.

use std::time::Duration;

use bytes::Bytes;
use tinykv_command::effects::Check;
use tinykv_command::locking::Blocker;
use tinykv_command::value::{Digest, StoredValue};
use tinykv_lsm::Cached;
use tinykv_machine::probe;
use tinykv_machine::raw::read::ViewError;
use tinykv_machine::space::Space;
use tinykv_mutants::{Mutant, planted};
use tinykv_types::call::{Call, Response, Wait};
use tinykv_types::commands::consumer_group;
use tinykv_types::unit::Ending;

use super::UnitService;
use super::waiters::RETURN_TIME_MAX;
use crate::serve::ServeError;
use crate::serve::blocked::{LOCKED, RESPONSE_MARGIN};
use crate::serve::call::Destination;
use crate::serve::key_waits::WakeMode;

/// Maximum duration of one wait request.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Interval at which a waiter checks its keys and the leadership without being woken. It bounds the
/// delay when the client that was woken has left.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// The first pause of a unit that yields to blocked clients. Each further one is half as long again.
const YIELD_PAUSE_MIN: Duration = Duration::from_micros(500);

impl UnitService {
    pub(super) async fn wait(&self, to: &Destination, wait: Wait) -> Result<Response, ServeError> {
        let platform = &self.shared.platform;
        let Wait {
            keys: mut seen,
            is_exclusive,
            since,
            waiter: client,
        } = wait;
        let keys: Vec<Bytes> = seen.iter().map(|check| check.key.clone()).collect();
        if !self.contains_all(to, keys.iter())? {
            return Ok(Response::Woken(true));
        }
        if planted(Mutant::WaitIgnoresSeen) {
            for check in &mut seen {
                check.digest = self.local_value(&check.key).await?.map(|it| it.digest());
            }
        }
        let rank = if is_exclusive {
            WakeMode::Exclusive(since)
        } else {
            WakeMode::Shared
        };
        let waiter = self.shared.blocked.key_waits.register(keys, rank);
        let arrived = platform.now();
        let until = (arrived + WAIT_MAX).min(to.deadline.saturating_sub(RESPONSE_MARGIN));
        while !self.has_changed(&seen).await? {
            if let Some(client) = client {
                self.state
                    .waiters
                    .renew(client, &seen, arrived, platform.now());
            }
            let left = until.saturating_sub(platform.now());
            if left.is_zero() || self.shared.stop.is_requested() {
                return Ok(Response::Woken(false));
            }
            waiter
                .wait_until(platform.sleep(left.min(POLL_INTERVAL)))
                .await;
            self.check_local_leader(&to.target)?;
        }
        Ok(Response::Woken(true))
    }

    /// Records whether a blocking command keeps waiting after this response.
    pub(super) fn record_attempt(&self, call: &Call, response: &Bytes) {
        let Some(mut client) = call.waiter else {
            return;
        };
        // A group's consumers may queue at their own store instead of sending a wait.
        if let Ok(Response::Ran(results)) = Response::decode(response)
            && let Some(Ending::Blocked(blocked)) = results.first().map(|it| &it.ending)
            && consumer_group(&blocked.retry).is_none()
        {
            let now = self.shared.platform.now();
            client.left_ms = client
                .left_ms
                .or(Some(blocked.timeout_ms).filter(|ms| *ms > 0));
            self.state.waiters.renew(client, &blocked.keys, now, now);
        } else {
            self.state
                .waiters
                .remove(client.id, call.units[0].declared_keys());
        }
    }

    /// Waits until the clients that are blocked on a key have tried again, or have nothing to find.
    pub(super) async fn yield_to_waiters(
        &self,
        to: &Destination,
        key: &Bytes,
    ) -> Result<(), ViewError> {
        let (platform, waiters) = (&self.shared.platform, &self.state.waiters);
        let until =
            platform.now() + RETURN_TIME_MAX.min(to.deadline.saturating_sub(platform.now()) / 2);
        let mut pending = waiters.outdated(key, self.head_digest(key).await?, platform.now());
        let mut pause = YIELD_PAUSE_MIN;
        while !pending.is_empty() && platform.now() < until {
            probe::hit("unit_yielded_to_waiter");
            platform
                .sleep(pause.min(until.saturating_sub(platform.now())))
                .await;
            pause += pause / 2;
            let outdated = waiters.outdated(key, self.head_digest(key).await?, platform.now());
            pending.retain(|it| outdated.binary_search(it).is_ok());
        }
        Ok(())
    }

    /// Waits until a lock is gone. All calls that wait for it then share a turn.
    pub(super) async fn wait_for_release(
        &self,
        to: &Destination,
        blocker: &Blocker,
    ) -> Result<(), ServeError> {
        let (platform, at) = (&self.shared.platform, &blocker.engine_key);
        let waiter = self
            .shared
            .blocked
            .key_waits
            .register(vec![at.slice(1..)], WakeMode::Shared);
        while let Some(lock) = self.local_record(at.clone()).await?
            && Blocker::decode(at, &lock).as_ref() == Ok(blocker)
        {
            let left = to.deadline.saturating_sub(platform.now() + RESPONSE_MARGIN);
            if left.is_zero() {
                return Err(LOCKED.into());
            }
            waiter
                .wait_until(platform.sleep(left.min(POLL_INTERVAL)))
                .await;
            self.check_local_leader(&to.target)?;
        }
        Ok(())
    }

    /// Returns whether any key differs from what was seen.
    async fn has_changed(&self, seen: &[Check]) -> Result<bool, ViewError> {
        for check in seen {
            if self.head_digest(&check.key).await? != check.digest {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the digest of a collection's head. A string has none, because it does not end a wait in Redis.
    async fn head_digest(&self, key: &[u8]) -> Result<Option<Digest>, ViewError> {
        let value = self.local_value(key).await?;
        Ok(value
            .filter(|it| it.collection.is_some())
            .map(|it| it.digest()))
    }

    async fn local_value(&self, key: &[u8]) -> Result<Option<StoredValue>, ViewError> {
        let stored = self.local_record(Space::Plain.engine_key(key)).await?;
        let value = stored.as_ref().map(StoredValue::decode).transpose()?;
        Ok(value.filter(|value| !value.expired_at(self.time())))
    }

    async fn local_record(&self, engine_key: Bytes) -> Result<Option<Bytes>, ViewError> {
        let platform = &self.shared.platform;
        let snapshot = platform.lsm().snapshot();
        Ok(match snapshot.try_get(&engine_key)? {
            Cached::Found(record) => Some(record),
            Cached::Missing => None,
            Cached::NeedsRead => {
                let read = platform.on_pool(move || snapshot.get(&engine_key)).await;
                read.map_err(|_| ViewError::ShuttingDown)??
            }
        })
    }
}
