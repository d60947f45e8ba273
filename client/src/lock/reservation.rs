//! The reservation by which a waiter gets its turn.
//!
//! Waiters poll, so a holder that locks again at once would nearly always win. A waiter that has seen the lock
//! change hands therefore reserves it, in a second key. Callers that have waited less long then leave the lock
//! free. Safety does not depend on this.

use std::time::Duration;

use bytes::Bytes;
use tinykv_command::steps::When;

use super::LockError;
use super::key::{Entry, LockKey, POLL_INTERVAL};
use super::record::Record;
use crate::retry::Access;

/// The reservation's key is the lock's key with this suffix.
const KEY_SUFFIX: &[u8] = b"\0next";

/// The time for which a dead waiter keeps its reservation, unless the lock's TTL is shorter.
const TTL_MAX: Duration = Duration::from_secs(2);

/// The time for which the end of a wait is delayed to remove the reservation.
const REMOVAL_TIME_MAX: Duration = Duration::from_millis(500);

/// One waiter's access to a lock's reservation.
pub(super) struct Reservation {
    key: LockKey,
    ttl: Duration,
    /// See [`Record::owner`].
    owner: u64,
    /// The start of the wait.
    began: Duration,
    /// The value that this waiter has stored last.
    stored: Option<Bytes>,
}

impl Reservation {
    pub(super) fn new(lock: &LockKey, lock_ttl: Duration, owner: u64) -> Reservation {
        Reservation {
            key: LockKey {
                client: lock.client.clone(),
                name: [&lock.name, KEY_SUFFIX].concat().into(),
            },
            ttl: lock_ttl.min(TTL_MAX),
            owner,
            began: lock.client.driver.now(),
            stored: None,
        }
    }

    /// Returns whether another waiter comes before this one.
    pub(super) async fn is_taken(&self) -> Result<bool, LockError> {
        match self.key.read().await {
            Ok(entry) => Ok(entry.is_some_and(|it| self.yields_to(&it))),
            Err(LockError::Call(error)) if error.is_outage() => Err(error.into()),
            // The key is too long, or has a program's own value. That lock has no reservations.
            Err(_) => Ok(false),
        }
    }

    /// Takes or extends the reservation, and returns whether this waiter has it.
    pub(super) async fn take(&mut self) -> Result<bool, LockError> {
        let when = match self.key.read().await? {
            None => When::IfAbsent,
            Some(entry) if self.yields_to(&entry) => return Ok(false),
            Some(entry) if entry.record.owner == self.owner && entry.expires_in > self.ttl / 2 => {
                return Ok(true);
            }
            Some(entry) => When::IfIs(entry.stored.payload),
        };
        let record = Record {
            owner: self.owner,
            attempt: self.waited().as_millis() as u64,
            token: None,
            label: String::new(),
        };
        let (value, deadline) = (record.encode(), self.key.client.deadline());
        self.stored = Some(value.clone());
        let put = self.key.put(when, value, self.ttl, Access::Write, deadline);
        Ok(put.await?.0)
    }

    /// Removes the reservation if this waiter has it.
    pub(super) async fn remove(&mut self) {
        if let Some(value) = self.stored.take() {
            let deadline = self.key.client.driver.now() + REMOVAL_TIME_MAX;
            let _otherwise_it_expires = self.key.remove(value, deadline).await;
        }
    }

    /// Compares the lengths of two waits, which needs no common clock. The margin keeps two waiters of the
    /// same age from replacing each other.
    fn yields_to(&self, other: &Entry) -> bool {
        let since_stored = self.ttl.saturating_sub(other.expires_in);
        let other_waited = Duration::from_millis(other.record.attempt) + since_stored;
        other.record.owner != self.owner && other_waited + POLL_INTERVAL > self.waited()
    }

    fn waited(&self) -> Duration {
        self.key.client.driver.now().saturating_sub(self.began)
    }
}
