//! Fenced locks and elections on raw keys.
//!
//! **Two programs can both believe that they hold a lock,** for example after a long pause.
//! [`Lock::lost`] makes that rare. Only fencing makes it harmless: write with [`Lock::write`], and let
//! other systems refuse a [`Token`] that is lower than one they have seen.
//!
//! ```no_run
//! # async fn work() {}
//! # async fn example(client: tinykv_client::RawClient) -> Result<(), Box<dyn std::error::Error>> {
//! use tinykv_client::{WriteBatch, lock::LockOptions};
//!
//! let lock = client.lock("billing/lock", LockOptions::new().label("host-3")).await?;
//! lock.write(WriteBatch::new().put("billing/cursor", "42")).await?;
//! tokio::select! { () = lock.lost() => {}, () = work() => {} }
//! lock.release().await?;
//! # Ok(())
//! # }
//! ```
//!
//! An **election** is a lock whose label is the leader's address, and [`RawClient::holders`] follows it.
//! **Membership** is one lock for each member, and [`RawClient::locks`] lists them.
//!
//! # Limits
//!
//! * Waiters poll at least five times a second. One that has seen the lock change hands reserves it, and the
//!   longest wait wins. The reservation is the lock's key with the suffix `\0next`; a dead waiter's lasts
//!   for two seconds.
//! * A lock is neither shared nor reentrant.
//! * An outage shorter than 0.45 TTL loses no lock. Without placement, locks are renewed but not acquired.
//! * A region's new leader may have a clock that is ahead, so a lock can end early. Fencing still holds.
//! * Fenced writes to other regions take turns on the lock's key. One whose turn does not come within three
//!   quarters of its deadline fails as busy. Keep a busy lock beside its data.
//! * An MVCC transaction cannot include the key. Store the token in a transactional key, and compare it
//!   after `get_for_update`.
//! * Any user who may write the key can break the lock.
//! * A restore leaves locks as they are. Another cluster's tokens exceed those from before the backup, and
//!   later ones once its clock is past the old cluster's.

mod acquire;
mod dropped;
mod fenced;
mod holder;
mod key;
mod lease;
mod record;
mod reservation;

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::oneshot;
use thiserror::Error as ThisError;

use crate::{Error, Expect, RawClient, WriteBatch};
use lease::Lease;

pub(crate) use dropped::DroppedLocks;
pub use holder::{Holder, Holders};

/// The interval at which [`Lock::lost`] reads the clock, because timers do not count suspension.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A fencing token. Each acquisition of a key has a higher one than all earlier acquisitions.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token(pub u64);

/// Options of [`RawClient::lock`].
#[derive(Clone, Debug)]
#[must_use]
pub struct LockOptions {
    ttl: Duration,
    label: String,
    wait: Duration,
}

/// A held lock. A task renews it every quarter of its TTL, so the runtime must not be blocked.
///
/// Dropping it releases the lock in the background, but before this client locks the key again. If the program
/// exits first, the lock expires.
#[derive(Debug)]
#[must_use = "dropping a lock releases it"]
pub struct Lock {
    lease: Arc<Lease>,
    /// Dropping this ends the task, which then releases the lock.
    _renewals: oneshot::Receiver<()>,
}

/// The error of a call on a lock.
#[derive(Clone, ThisError)]
#[non_exhaustive]
pub enum LockError {
    /// Another program held the lock until the wait ended.
    #[error("the lock `{}` is held{}", key.escape_ascii(), by(label))]
    Held {
        /// The lock's key.
        key: Bytes,
        /// The holder's label.
        label: String,
    },
    /// The lock may belong to another program by now. Nothing was written. [`Lock::loss`] has the cause.
    #[error("the lock `{}` was lost", key.escape_ascii())]
    Lost {
        /// The lock's key.
        key: Bytes,
    },
    /// The key has an ordinary value, which was not changed.
    #[error("`{}` has a value that is not a lock; choose another key, or delete it", key.escape_ascii())]
    NotALock {
        /// The key.
        key: Bytes,
    },
    /// A call failed.
    #[error(transparent)]
    Call(#[from] Error),
}

/// The reason a lock was lost.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Loss {
    /// Renewals failed until the time was up. This is the first one's error.
    RenewalFailed(Error),
    /// No renewal was sent or ended in time, because the program was paused or its runtime was blocked.
    Stalled,
    /// The key has expired, or another program has changed it.
    KeyChanged,
}

impl LockOptions {
    /// Creates options with a TTL of ten seconds, an empty label and no limit on the wait.
    pub fn new() -> LockOptions {
        LockOptions {
            ttl: Duration::from_secs(10),
            label: String::new(),
            wait: Duration::MAX,
        }
    }

    /// Sets the time after which a dead holder's lock is free: from two seconds to a year.
    pub fn ttl(self, ttl: Duration) -> LockOptions {
        LockOptions { ttl, ..self }
    }

    /// Sets a text of up to 64 KiB that other programs can read, such as this one's address.
    pub fn label(self, label: impl Into<String>) -> LockOptions {
        LockOptions {
            label: label.into(),
            ..self
        }
    }

    /// Limits the wait for another holder. Each call to the cluster still has the client's deadline.
    pub fn wait(self, wait: Duration) -> LockOptions {
        LockOptions { wait, ..self }
    }
}

impl RawClient {
    /// Waits until it holds a [lock](crate::lock). Dropping the future leaves the lock free.
    ///
    /// # Errors
    /// Returns [`LockError::Held`] after [`LockOptions::wait`]. An outage fails the call only if the key
    /// was never reached, or if the wait has ended.
    pub async fn lock(
        &self,
        key: impl Into<Bytes>,
        options: LockOptions,
    ) -> Result<Lock, LockError> {
        acquire::lock(self, key.into(), options).await
    }

    /// Like [`RawClient::lock`], but returns `None` instead of waiting for another holder.
    pub async fn try_lock(
        &self,
        key: impl Into<Bytes>,
        options: LockOptions,
    ) -> Result<Option<Lock>, LockError> {
        match self.lock(key, options.wait(Duration::ZERO)).await {
            Err(LockError::Held { .. }) => Ok(None),
            result => result.map(Some),
        }
    }
}

impl Lock {
    /// Returns the fencing token.
    pub fn token(&self) -> Token {
        self.lease.token
    }

    /// Like [`RawClient::write`], but the batch takes effect before any later acquisition, or never.
    /// That also holds if it is undetermined.
    ///
    /// # Errors
    /// Returns [`LockError::Lost`] if the lock is no longer held.
    pub async fn write(&self, batch: WriteBatch) -> Result<(), LockError> {
        self.write_if(Expect::new(), batch).await.map(drop)
    }

    /// Like [`RawClient::write_if`], but fenced as [`Lock::write`] is.
    ///
    /// # Errors
    /// Returns [`LockError::Lost`] if the lock is no longer held.
    pub async fn write_if(&self, expected: Expect, batch: WriteBatch) -> Result<bool, LockError> {
        fenced::write_if(&self.lease, expected, batch).await
    }

    /// Returns the time until the lock counts as [lost](Lock::lost), unless it is renewed.
    pub fn time_left(&self) -> Duration {
        self.lease.time_left()
    }

    /// Returns the cause if the lock may have been lost.
    pub fn loss(&self) -> Option<Loss> {
        self.lease.loss()
    }

    /// Returns whether the lock may have been lost. It is then never renewed again.
    pub fn is_lost(&self) -> bool {
        self.lease.time_left().is_zero()
    }

    /// Completes once the lock may have been lost: at the latest 0.7 TTL after the last acknowledged
    /// renewal was sent. The program has the rest of the TTL to stop its work.
    pub async fn lost(&self) {
        let driver = &self.lease.key.client.driver;
        while !self.is_lost() {
            driver
                .sleep_until(driver.now() + self.lease.time_left().min(CHECK_INTERVAL))
                .await;
        }
    }

    /// Releases the lock. It is no error if the lock was lost, and a later holder is not affected.
    ///
    /// # Errors
    /// After an error, the lock expires by itself.
    pub async fn release(self) -> Result<(), LockError> {
        self.release_once().await
    }

    pub(crate) async fn release_once(&self) -> Result<(), LockError> {
        Ok(self.lease.release().await?)
    }
}

impl Drop for Lock {
    fn drop(&mut self) {
        self.lease.on_dropped();
    }
}

impl Default for LockOptions {
    fn default() -> LockOptions {
        LockOptions::new()
    }
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Loss::RenewalFailed(error) => write!(f, "it could not be renewed: {}", error.summary()),
            Loss::Stalled => f.write_str("the program was paused or blocked, and did not renew it"),
            Loss::KeyChanged => {
                f.write_str("its key has expired, or was changed by another program")
            }
        }
    }
}

impl fmt::Display for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for LockError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns whether a raw key's value is that of a held lock, of a claim, or of a waiter's reservation.
///
/// Such a key belongs to a running program, and always has an expiry. A program that copies keys must neither
/// copy nor replace it: a copy would give a released lock back to its old holder, with its old token.
pub fn is_lock_value(value: &[u8]) -> bool {
    record::Record::decode(value).is_some()
}

fn by(label: &str) -> String {
    if label.is_empty() {
        String::new()
    } else {
        format!(" by {}", label.escape_debug())
    }
}
