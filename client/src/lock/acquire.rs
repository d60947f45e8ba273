//! Acquires a lock in three steps:
//!
//! 1. Store a claim if the key is absent, and no earlier waiter has the [`Reservation`].
//! 2. Get a timestamp from placement. It is the token.
//! 3. Replace the claim with the same record and the token.
//!
//! The key had the claim throughout step 2, so any later holder gets a later timestamp (K9). No counter has
//! to outlive the lock.
//!
//! Each attempt continues from the state in which it finds the key. An undetermined step therefore needs
//! no special case, and a late claim of the same call is used rather than awaited.

use std::ops::RangeInclusive;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::channel::oneshot;
use parking_lot::Mutex;
use tinykv_command::steps::When;
use tinykv_mutants::{Mutant, planted};

use super::key::{Entry, LockKey};
use super::lease::Lease;
use super::record::Record;
use super::reservation::Reservation;
use super::{Lock, LockError, LockOptions, Token};
use crate::retry::Access;
use crate::{Error, RawClient};

/// The valid TTLs. A shorter one would not outlast an election.
const TTLS: RangeInclusive<Duration> = Duration::from_secs(2)..=Duration::from_hours(366 * 24);
const LABEL_BYTES_MAX: usize = 64 << 10;

/// The time for which an acquired lock first waits for its caller to be polled.
const OFFER_TIME_FIRST: Duration = Duration::from_millis(500);

/// An acquired lock on its way to the caller. The task takes it back if the caller is not polled, because
/// other callers would wait for it without end (K14).
type Offer = Arc<Mutex<Option<Lock>>>;

type Reply = oneshot::Sender<Result<Offer, LockError>>;

/// One call of `lock`.
struct Acquisition {
    key: LockKey,
    ttl: Duration,
    /// The last claim that was sent.
    claim: Record,
    /// The end of the wait for another holder.
    wait_until: Duration,
    /// Whether a store has answered, or may have stored a claim.
    has_reached_key: bool,
    reservation: Reservation,
    /// The other owner that the key had last.
    holder: Option<u64>,
    /// Whether the key has had several other owners.
    is_passed_over: bool,
}

/// Makes one call of `lock`.
pub(super) async fn lock(
    client: &RawClient,
    name: Bytes,
    mut options: LockOptions,
) -> Result<Lock, LockError> {
    let wait_until = client.driver.now().saturating_add(options.wait);
    let mut offer_time = OFFER_TIME_FIRST;
    loop {
        let offered = start(client, name.clone(), options.clone(), offer_time)?.await;
        let offer = offered.map_err(|_| Error::bad_request("the runtime has stopped"))??;
        if let Some(lock) = offer.lock().take() {
            return Ok(lock);
        }
        // The time doubles, so that even a caller that is always slow gets the lock.
        offer_time *= 2;
        options.wait = wait_until.saturating_sub(client.driver.now());
    }
}

/// Starts the task that acquires, renews and releases a lock. A cancelled caller interrupts no step, so it
/// leaves no claim behind.
fn start(
    client: &RawClient,
    name: Bytes,
    options: LockOptions,
    offer_time: Duration,
) -> Result<oneshot::Receiver<Result<Offer, LockError>>, Error> {
    let (driver, LockOptions { ttl, label, wait }) = (&client.driver, options);
    tinykv_keys::check_key(&name)?;
    // A simulated run lasts only a few seconds.
    if !TTLS.contains(&ttl) && driver.host.is_none() {
        return Err(Error::bad_request(
            "a lock's time to live must be between 2 seconds and a year",
        ));
    }
    if label.len() > LABEL_BYTES_MAX {
        return Err(Error::bad_request(
            "a lock's label must not be longer than 64 KiB",
        ));
    }
    let key = LockKey {
        client: client.clone(),
        name,
    };
    let owner = driver.random();
    let acquisition = Acquisition {
        reservation: Reservation::new(&key, ttl, owner),
        key,
        ttl,
        claim: Record {
            owner,
            attempt: 0,
            token: None,
            label,
        },
        wait_until: driver.now().saturating_add(wait),
        has_reached_key: false,
        holder: None,
        is_passed_over: false,
    };
    let (reply, result) = oneshot::channel();
    driver.spawn_detached(Box::pin(acquisition.run(reply, offer_time)));
    Ok(result)
}

impl Acquisition {
    async fn run(mut self, reply: Reply, offer_time: Duration) {
        let acquired = Box::pin(self.acquire(&reply)).await;
        Box::pin(self.reservation.remove()).await;
        match acquired {
            Ok(lease) => Box::pin(hold(lease, reply, offer_time)).await,
            Err(error) => {
                let may_own_key = self.has_reached_key && !matches!(error, LockError::Held { .. });
                let _the_caller_may_have_left = reply.send(Err(error));
                if may_own_key
                    && let Ok(Some(entry)) = self.key.read().await
                    && entry.record.owner == self.claim.owner
                {
                    let _otherwise_it_expires = self
                        .key
                        .remove(entry.stored.payload, self.key.client.deadline())
                        .await;
                }
            }
        }
    }

    async fn acquire(&mut self, reply: &Reply) -> Result<Lease, LockError> {
        let driver = Arc::clone(&self.key.client.driver);
        if let Some(value) = driver.dropped_locks.get(&self.key.name) {
            self.key.remove(value, self.key.client.deadline()).await?;
        }
        let (mut backoff, retry_until) = (
            driver.backoff(),
            self.wait_until.max(self.key.client.deadline()),
        );
        loop {
            let earlier_holder = self.holder;
            let error = match self.attempt().await {
                Ok(lease) => return Ok(lease),
                Err(error) => error,
            };
            self.has_reached_key |= matches!(&error, LockError::Call(it) if it.is_undetermined());
            let end = match &error {
                LockError::Held { .. } => self.wait_until,
                LockError::Lost { .. } => retry_until,
                LockError::Call(cause) if cause.is_outage() && self.has_reached_key => retry_until,
                _ => return Err(error),
            };
            if driver.now() >= end {
                return Err(error);
            }
            let has_changed_hands = earlier_holder.is_some_and(|it| Some(it) != self.holder);
            self.is_passed_over |= has_changed_hands;
            if self.is_passed_over && matches!(error, LockError::Held { .. }) {
                // The next poll repeats a reservation that has failed.
                let is_next = matches!(self.reservation.take().await, Ok(true));
                // The lock stays free until this waiter polls, and short jobs may be about to end.
                if is_next && has_changed_hands {
                    backoff = driver.backoff();
                }
            }
            driver
                .sleep_until(end.min(driver.now() + backoff.next_wait()))
                .await;
            if reply.is_canceled() {
                return Err(error);
            }
        }
    }

    async fn attempt(&mut self) -> Result<Lease, LockError> {
        let early = if planted(Mutant::TokenBeforeClaim) {
            Some(self.new_token().await?)
        } else {
            None
        };
        let found = self.claim_if_absent().await?;
        self.has_reached_key = true;
        let (client, key) = (&self.key.client, self.key.name.clone());
        let Some(Entry {
            mut record, stored, ..
        }) = found
        else {
            return Err(LockError::Lost { key });
        };
        if record.owner != self.claim.owner {
            self.holder = Some(record.owner);
            return Err(LockError::Held {
                key,
                label: record.label,
            });
        }
        // After an undetermined step 3, the record may have its token. This attempt then renews it.
        let token = match record.token.or(early) {
            Some(token) => token,
            None => self.new_token().await?,
        };
        record.token = Some(token);
        let when = if planted(Mutant::TokenStoredUnconditionally) {
            When::Always
        } else {
            When::IfIs(stored.payload)
        };
        let sent_at = client.driver.uptime();
        let (is_stored, entry) = self
            .key
            .put(
                when,
                record.encode(),
                self.ttl,
                Access::Write,
                client.deadline(),
            )
            .await?;
        entry
            .filter(|_| is_stored)
            .map(|it| Lease::new(self.key.clone(), token, self.ttl, it.stored, sent_at))
            .filter(|it| !it.time_left().is_zero())
            .ok_or(LockError::Lost { key })
    }

    /// Returns the key's state after step 1. A waiter reads first, which needs no entry in the log.
    async fn claim_if_absent(&mut self) -> Result<Option<Entry>, LockError> {
        if self.has_reached_key
            && let Some(entry) = self.key.read().await?
        {
            return Ok(Some(entry));
        }
        if self.reservation.is_taken().await? {
            self.has_reached_key = true;
            // If the lock is free, it is about to pass to that waiter.
            let entry = self.key.read().await?;
            self.is_passed_over |= entry.is_none();
            return entry.map(Some).ok_or_else(|| LockError::Held {
                key: self.key.name.clone(),
                label: String::new(),
            });
        }
        self.claim.attempt += u64::from(!planted(Mutant::ClaimReused));
        let claimed = self.key.put(
            When::IfAbsent,
            self.claim.encode(),
            self.ttl,
            Access::Write,
            self.key.client.deadline(),
        );
        Ok(claimed.await?.1)
    }

    async fn new_token(&self) -> Result<Token, Error> {
        let client = &self.key.client;
        Ok(Token(client.driver.timestamp(client.deadline()).await?.0))
    }
}

/// Offers a lock to its caller, and keeps it until its handle is dropped.
async fn hold(lease: Lease, reply: Reply, offer_time: Duration) {
    let (lease, (handle, _renewals)) = (Arc::new(lease), oneshot::channel());
    let offer = Arc::new(Mutex::new(Some(Lock {
        lease: Arc::clone(&lease),
        _renewals,
    })));
    let (offered, driver) = (Arc::downgrade(&offer), &lease.key.client.driver);
    // If the caller has left, this drops the lock.
    drop(reply.send(Ok(offer)));
    let mut kept = pin!(lease.keep(handle));
    tokio::select! {
        biased;
        () = &mut kept => return,
        () = driver.sleep_until(driver.now() + offer_time) => {}
    }
    drop(offered.upgrade().and_then(|it| it.lock().take()));
    kept.await;
}
