//! Waits for a key to change or to be unlocked.
//!
//! A wait is only a hint: nothing is popped for a waiter, so a new leader needs no state. Waiters read the
//! local replica without confirming its leadership, which lets an idle region hibernate.

use std::time::Duration;

use bytes::Bytes;
use tinykv_command::effects::Check;
use tinykv_command::locking::Blocker;
use tinykv_command::value::StoredValue;
use tinykv_lsm::Cached;
use tinykv_machine::raw::read::ViewError;
use tinykv_machine::space::Space;
use tinykv_mutants::{Mutant, planted};
use tinykv_types::call::{Response, Wait};

use super::UnitService;
use crate::serve::ServeError;
use crate::serve::blocked::{LOCKED, RESPONSE_MARGIN};
use crate::serve::call::Destination;
use crate::serve::key_waits::WakeMode;

/// Maximum duration of one wait request.
const WAIT_MAX: Duration = Duration::from_secs(5);

/// Interval at which a waiter checks its keys and the leadership without being woken. It bounds the
/// delay when the client that was woken has left.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

impl UnitService {
    pub(super) async fn wait(&self, to: &Destination, wait: Wait) -> Result<Response, ServeError> {
        let platform = &self.shared.platform;
        let Wait {
            keys: mut seen,
            is_exclusive,
            since,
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
        let until = (platform.now() + WAIT_MAX).min(to.deadline.saturating_sub(RESPONSE_MARGIN));
        while !self.has_changed(&seen).await? {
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

    /// Returns whether any key differs from what was seen. A string counts as no value, because it
    /// does not end a wait in Redis.
    async fn has_changed(&self, seen: &[Check]) -> Result<bool, ViewError> {
        for check in seen {
            let value = self.local_value(&check.key).await?;
            let head = value.filter(|value| value.collection.is_some());
            if head.map(|head| head.digest()) != check.digest {
                return Ok(true);
            }
        }
        Ok(false)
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
