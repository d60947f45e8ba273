//! A teller's pessimistic locks.

use bytes::Bytes;
use tinykv_proto::kvrpcpb as pb;

use super::net::CallFailed;
use super::teller::{TRIES_MAX, Teller};
use super::text;
use tinykv_isolation::jobs::Job;

/// The TTL of a lock that names a former primary key. All other locks have longer TTLs.
pub(super) const STALE_TTL_MS: u64 = 150;

impl Teller {
    /// Locks a key pessimistically. Returns its value and the timestamp at which it was read.
    pub(super) async fn lock_pessimistically(
        &self,
        key: &str,
        primary: &str,
        start: u64,
    ) -> Result<(Option<String>, u64), CallFailed> {
        let mut for_update = start;
        for _ in 0..TRIES_MAX {
            let request = pb::PessimisticLockRequest {
                lock_ttl: 200 + self.net.random_below(2_000),
                for_update_ts: for_update,
                wait_timeout: self.net.random_below(1_500) as i64 - 100,
                return_values: true,
                ..lock_request(key, primary, start)
            };
            let mut answer = self.net.call(key, request).await?;
            match answer.errors.pop() {
                None => {
                    let value = (!answer.not_founds[0]).then(|| text(&answer.values[0]));
                    // The lock prevents overwrites, so an ordinary read must return the same value.
                    let read = self.read(key, for_update).await?;
                    assert_eq!(value, read, "of {key} at {for_update}");
                    self.history.probe("key_reserved");
                    return Ok((value, for_update));
                }
                Some(error) if error.conflict.is_some() => {
                    self.history.probe("key_reserved_again");
                    for_update = self.net.timestamp().await;
                }
                Some(pb::KeyError {
                    deadlock: Some(deadlock),
                    ..
                }) => {
                    assert!(is_wait_cycle(&deadlock.wait_chain, start), "{deadlock:?}");
                    self.history.probe("deadlock_ended");
                    return Err(CallFailed);
                }
                Some(error) => {
                    self.resolve_lock(*error.locked.ok_or(CallFailed)?, 0)
                        .await?;
                }
            }
        }
        Err(CallFailed)
    }

    /// Leaves a lock that names a secondary key as its primary. A real client does this when it
    /// chooses a new primary key after a failed statement.
    pub(super) async fn leave_stale_lock(&self, job: &Job, start: u64) -> Result<(), CallFailed> {
        let unused = self.accounts.iter().find(|it| !job.keys.contains(it));
        if let Some((key, former_primary)) = unused.zip(job.keys.get(1)) {
            let request = pb::PessimisticLockRequest {
                lock_ttl: STALE_TTL_MS,
                for_update_ts: start,
                wait_timeout: -1,
                ..lock_request(key, former_primary, start)
            };
            self.net.call(key, request).await?;
        }
        Ok(())
    }
}

pub(super) fn lock_request(key: &str, primary: &str, start: u64) -> pb::PessimisticLockRequest {
    pb::PessimisticLockRequest {
        mutations: vec![pb::Mutation {
            op: pb::Op::PessimisticLock.into(),
            key: Bytes::from(key.to_owned()),
            ..pb::Mutation::default()
        }],
        primary_lock: Bytes::from(primary.to_owned()),
        start_version: start,
        ..pb::PessimisticLockRequest::default()
    }
}

/// Returns whether the waits form a cycle that begins with `start`, its youngest transaction.
fn is_wait_cycle(waits: &[pb::WaitForEntry], start: u64) -> bool {
    let next = waits.iter().cycle().skip(1);
    let is_closed = waits
        .iter()
        .zip(next)
        .all(|(wait, next)| wait.wait_for_txn == next.txn);
    let first = waits.first().map(|wait| wait.txn);
    is_closed && first == Some(start) && waits.iter().all(|wait| wait.txn <= start)
}
