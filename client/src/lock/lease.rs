//! The time for which a holder relies on its lock, and the renewals that extend it.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::channel::oneshot;
use parking_lot::Mutex;
use tinykv_command::steps::When;
use tinykv_command::value::StoredValue;
use tinykv_mutants::{Mutant, planted};
use tokio::sync::Semaphore;
use tracing::warn;

use super::fenced::WRITES_AT_ONCE;
use super::key::LockKey;
use super::{LockError, Loss, Token};
use crate::Error;
use crate::retry::Access;
use crate::routing::Point;

/// The lease lasts for this part of the TTL (K13). The rest allows for clock drift, and for the program to
/// stop its work.
const LEASE_PERCENT: u32 = 70;
/// A renewal is due after this part of the TTL.
const RENEWAL_PERCENT: u32 = 25;
/// The first attempt of a renewal may take this part of the remaining lease.
const FIRST_ATTEMPT_PERCENT: u32 = 80;
/// The interval at which a holder looks up the replicas of its region.
const REPLICAS_INTERVAL: Duration = Duration::from_secs(5);

/// The state that a lock's handle and its task share.
#[derive(Debug)]
pub(super) struct Lease {
    pub(super) key: LockKey,
    pub(super) token: Token,
    ttl: Duration,
    renewal: Mutex<Renewal>,
    is_released: AtomicBool,
    /// The queue of [fenced](super::fenced) writes to other regions.
    pub(super) turns: Semaphore,
}

/// The last acknowledged renewal.
#[derive(Debug)]
struct Renewal {
    stored: StoredValue,
    /// The end of the lease, as an uptime. It is never extended after it has passed.
    valid_until: Duration,
    /// The cause that applies once the lease has ended.
    loss: Loss,
}

impl Lease {
    pub(super) fn new(
        key: LockKey,
        token: Token,
        ttl: Duration,
        stored: StoredValue,
        sent_at: Duration,
    ) -> Lease {
        let valid_until = sent_at + ttl * LEASE_PERCENT / 100;
        Lease {
            key,
            token,
            ttl,
            renewal: Mutex::new(Renewal {
                stored,
                valid_until,
                loss: Loss::Stalled,
            }),
            is_released: AtomicBool::new(false),
            turns: Semaphore::new(WRITES_AT_ONCE),
        }
    }

    /// Returns the key's value, with its last known expiry.
    pub(super) fn stored(&self) -> StoredValue {
        self.renewal.lock().stored.clone()
    }

    pub(super) fn time_left(&self) -> Duration {
        let renewal = self.renewal.lock();
        renewal
            .valid_until
            .saturating_sub(self.key.client.driver.uptime())
    }

    pub(super) fn loss(&self) -> Option<Loss> {
        let is_lost = self.time_left().is_zero();
        is_lost.then(|| self.renewal.lock().loss.clone())
    }

    /// Ends the lease because its key has changed. An earlier end keeps its cause.
    pub(super) fn end(&self) {
        if !self.time_left().is_zero() {
            let mut renewal = self.renewal.lock();
            (renewal.valid_until, renewal.loss) = (Duration::ZERO, Loss::KeyChanged);
        }
    }

    /// Renews the lock until its handle is dropped, and then releases it. A lost lock is not released
    /// earlier, because the program may still be stopping its work.
    pub(super) async fn keep(&self, mut handle: oneshot::Sender<()>) {
        tokio::select! {
            biased;
            () = handle.cancellation() => {}
            () = self.renew_until_lost() => {}
            never = self.follow_replicas() => match never {},
        }
        if let Some(cause) = self
            .loss()
            .filter(|_| !self.is_released.load(Ordering::Relaxed))
        {
            warn!(token = %self.token, %cause, "a lock was lost");
        }
        handle.cancellation().await;
        let _otherwise_it_expires = self.release().await;
        let dropped = &self.key.client.driver.dropped_locks;
        dropped.remove(&self.key.name, &self.stored().payload);
    }

    /// Records that the handle is being dropped. [`Lease::keep`] notices that afterwards.
    pub(super) fn on_dropped(&self) {
        if !self.is_released.load(Ordering::Relaxed) {
            let dropped = &self.key.client.driver.dropped_locks;
            dropped.insert(self.key.name.clone(), self.stored().payload);
        }
    }

    pub(super) async fn release(&self) -> Result<(), Error> {
        if self.is_released.load(Ordering::Relaxed) {
            return Ok(());
        }
        let client = &self.key.client;
        let deadline = client.deadline().min(client.driver.now() + self.ttl);
        let removed = self.key.remove(self.stored().payload, deadline).await;
        self.is_released.store(true, Ordering::Relaxed);
        removed
    }

    async fn renew_until_lost(&self) {
        let driver = &self.key.client.driver;
        let (mut backoff, margin) = (
            driver.backoff(),
            self.ttl * (LEASE_PERCENT - RENEWAL_PERCENT) / 100,
        );
        loop {
            driver
                .sleep_until(driver.now() + self.time_left().saturating_sub(margin))
                .await;
            let time_left = self.time_left();
            if time_left.is_zero() {
                return;
            }
            // The first failure is the cause of a loss, so it has to be known before the lease ends.
            let has_failed = matches!(self.renewal.lock().loss, Loss::RenewalFailed(_));
            let limit = if has_failed {
                time_left
            } else {
                time_left * FIRST_ATTEMPT_PERCENT / 100
            };
            match self.renew(driver.now() + limit).await {
                Ok(true) => backoff = driver.backoff(),
                Err(LockError::Call(error)) => {
                    warn!(token = %self.token, cause = %error.summary(), "the renewal of a lock failed");
                    if !has_failed && !self.time_left().is_zero() {
                        self.renewal.lock().loss = Loss::RenewalFailed(error);
                    }
                    driver.sleep_until(driver.now() + backoff.next_wait()).await
                }
                Ok(false) | Err(_) => self.end(),
            }
        }
    }

    /// Keeps the client's list of the region's replicas current, for the day when placement is lost too.
    async fn follow_replicas(&self) -> ! {
        let (driver, point) = (&self.key.client.driver, Point::At(self.key.name.clone()));
        loop {
            driver.sleep_until(driver.now() + REPLICAS_INTERVAL).await;
            Box::pin(driver.refresh_replicas(&point)).await;
        }
    }

    /// Returns whether the lease was extended.
    async fn renew(&self, deadline: Duration) -> Result<bool, LockError> {
        let (driver, value) = (&self.key.client.driver, self.stored().payload);
        let when = if planted(Mutant::RenewalUnconditional) {
            When::Always
        } else {
            When::IfIs(value.clone())
        };
        let sent_at = driver.uptime();
        // A renewal is safe to resend, so it leaves a silent store as early as a read does.
        let renewed = self.key.put(when, value, self.ttl, Access::Read, deadline);
        let (true, Some(entry)) = renewed.await? else {
            return Ok(false);
        };
        let (mut renewal, now) = (self.renewal.lock(), driver.uptime());
        let is_in_time = now < renewal.valid_until;
        if is_in_time {
            let from = if planted(Mutant::LockTimedFromReply) {
                now
            } else {
                sent_at
            };
            *renewal = Renewal {
                stored: entry.stored,
                valid_until: from + self.ttl * LEASE_PERCENT / 100,
                loss: Loss::Stalled,
            };
        }
        Ok(is_in_time)
    }
}
