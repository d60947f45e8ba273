//! Fenced writes: conditional writes that also expect the lock's value (K10).
//!
//! A write to another region locks the lock's key while it commits. A renewal waits behind all such writes that
//! the store has received, so most of them wait in the client instead. There they are also provably unsent.

use std::sync::Arc;
use std::time::Duration;

use tinykv_command::steps::Expected;
use tinykv_mutants::{Mutant, planted};
use tokio::sync::SemaphorePermit;

use super::LockError;
use super::lease::Lease;
use crate::routing::Point;
use crate::{Error, Expect, Reason, WriteBatch};

/// Maximum number of one lock's writes to other regions in flight.
pub(super) const WRITES_AT_ONCE: usize = 4;

/// The last `1 / WRITE_TIME_DIVISOR` of a call's time is reserved for the write itself.
const WRITE_TIME_DIVISOR: u32 = 4;

/// Makes one call of `Lock::write_if`.
pub(super) async fn write_if(
    lease: &Arc<Lease>,
    expected: Expect,
    batch: WriteBatch,
) -> Result<bool, LockError> {
    let (client, key) = (&lease.key.client, &lease.key.name);
    if batch.keys().any(|it| it == key) {
        return Err(Error::bad_request("a fenced write must not change the lock's key").into());
    }
    check_held(lease)?;
    let deadline = client.deadline();
    let route = client
        .driver
        .locate(Point::At(key.clone()), deadline)
        .await?;
    let is_local = (batch.keys().chain(expected.0.iter().map(|it| &it.key)))
        .all(|it| route.bounds().contains(it));
    if is_local {
        return Box::pin(send(lease, expected, batch, deadline)).await;
    }
    let lease = Arc::clone(lease);
    let queued = Box::pin(async move {
        let _turn = wait_for_turn(&lease, deadline).await?;
        send(&lease, expected, batch, deadline).await
    });
    let stopped = || Err(Error::undetermined("the runtime has stopped").into());
    client
        .driver
        .run_in_task(queued)
        .await
        .unwrap_or_else(stopped)
}

async fn wait_for_turn(lease: &Lease, deadline: Duration) -> Result<SemaphorePermit<'_>, Error> {
    let driver = &lease.key.client.driver;
    let reserved = deadline.saturating_sub(driver.now()) / WRITE_TIME_DIVISOR;
    tokio::select! {
        biased;
        turn = lease.turns.acquire() => Ok(turn.expect("the queue is never closed")),
        () = driver.sleep_until(deadline - reserved) => Err(Error::unsent(Reason::Busy {
            reason: "too many fenced writes to other regions wait for this lock's key".to_owned(),
        })),
    }
}

async fn send(
    lease: &Lease,
    mut expected: Expect,
    batch: WriteBatch,
    deadline: Duration,
) -> Result<bool, LockError> {
    check_held(lease)?;
    let (client, key) = (&lease.key.client, lease.key.name.clone());
    let (stored, has_others) = (lease.stored(), !expected.0.is_empty());
    let held = Expected {
        key: key.clone(),
        value: Some(stored.clone()),
    };
    let is_checked_earlier = planted(Mutant::FenceCheckedEarlier)
        && client
            .write_if(Expect(vec![held.clone()]), WriteBatch::new())
            .await?;
    expected.0.extend((!is_checked_earlier).then_some(held));
    if client.write_if_until(expected, batch, deadline).await? {
        return Ok(true);
    }
    // A lock's value never returns, so if the key still has it, another key has differed.
    if has_others && client.get(key.clone()).await? == Some(stored.payload) {
        return Ok(false);
    }
    lease.end();
    Err(LockError::Lost { key })
}

fn check_held(lease: &Lease) -> Result<(), LockError> {
    if lease.time_left().is_zero() {
        let key = lease.key.name.clone();
        return Err(LockError::Lost { key });
    }
    Ok(())
}
