//! Pessimistic transactions, which lock keys before writing them and wait for the locks of other
//! transactions.

use std::time::Duration;

use bytes::Bytes;
use tinykv_machine::limits::{self, RequestError};
use tinykv_machine::mvcc::{KeyRange, KeyRead, PageLimit};
use tinykv_proto::kvrpcpb as pb;
use tinykv_transaction::answer::{Answer, Refusal};
use tinykv_transaction::command::{Assertion, LockKeys};
use tinykv_transaction::record::{Change, Intent, Lock, Value, Version};
use tinykv_transaction::{Command, Reader, Timestamp};

use super::MvccService;
use super::commands::Outcome;
use super::commits::ReadKeys;
use super::errors::{deadlock_error, to_key_error, to_key_errors};
use crate::serve::ServeError;
use crate::serve::call::{Call, Destination};
use crate::serve::lock_waits::{LockWait, WaitTicket};

/// Maximum wait for a locked key, as in TiKV. Clients resolve the lock of a dead transaction only
/// after the store has responded, and retry if they want to wait longer.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Minimum remaining time that is worth waiting for.
const WAIT_MIN: Duration = Duration::from_millis(2);

/// A waiter gets its response this long before its client's deadline.
const RESPONSE_MARGIN: Duration = Duration::from_millis(200);

/// Interval at which a waiter retries the key if it is not woken.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The outcome of a pessimistic lock request.
enum LockOutcome {
    /// The region granted or refused the locks.
    Decided(Outcome),
    /// The transaction is deadlocked in this cycle of waits.
    Deadlock(Vec<LockWait>),
}

impl MvccService {
    /// Acquires pessimistic locks for a transaction, waiting up to `patience` for keys that another
    /// transaction holds.
    async fn lock_keys(
        &self,
        to: &Destination,
        lock: LockKeys,
        patience: Duration,
    ) -> Result<LockOutcome, ServeError> {
        let platform = &self.shared.platform;
        let until = (platform.now() + patience).min(to.deadline.saturating_sub(RESPONSE_MARGIN));
        let keys = lock.keys.iter().map(|(key, _)| key.clone()).collect();
        // The response reveals the keys' values, so wait for open commits as a reader does.
        self.await_commits(to, lock.for_update, &ReadKeys::Keys(keys))
            .await?;
        let mut turn: Option<WaitTicket> = None;
        loop {
            let outcome = self
                .propose_if_needed(to, Command::LockKeys(lock.clone()))
                .await?;
            let locked = match &outcome {
                Err(refusals) => refusals.iter().find_map(|refusal| match refusal {
                    Refusal::Locked { key, lock } => Some((key.clone(), lock.start)),
                    _ => None,
                }),
                Ok(_) => None,
            };
            let now = platform.now();
            let Some((key, holder)) = locked.filter(|_| now + WAIT_MIN < until) else {
                return Ok(LockOutcome::Decided(outcome));
            };
            let waits = &self.state.lock_waits;
            let place = match turn.take().filter(|turn| *turn.key() == key) {
                Some(place) => {
                    place.on_held(holder, now);
                    place
                }
                None => {
                    let waiter = lock.start;
                    waits.enqueue(
                        LockWait {
                            waiter,
                            holder,
                            key,
                        },
                        now,
                    )
                }
            };
            tokio::select! {
                biased;
                () = place.wait() => {}
                () = platform.sleep(RETRY_INTERVAL.min(until - now)) => {}
            }
            let deadlock = place.deadlock();
            if !deadlock.is_empty() {
                return Ok(LockOutcome::Deadlock(deadlock));
            }
            turn = Some(place);
        }
    }

    /// Returns the newest values of keys that a transaction has locked, which therefore cannot
    /// change.
    async fn locked_values(
        &self,
        to: &Destination,
        lock: &LockKeys,
        newest: Vec<Option<Version>>,
    ) -> Result<Vec<Option<Bytes>>, ServeError> {
        let lengths = newest.iter().flatten().map(|version| match version.change {
            Change::Put(Value::Body { len }) => len as usize,
            _ => 0,
        });
        let (bytes, capacity) = (
            lengths.sum::<usize>(),
            self.shared.admission.pool().capacity(),
        );
        if bytes > limits::ANSWER_BYTES_MAX {
            return Err(RequestError::AnswerTooLong.into());
        }
        if bytes > capacity {
            return Err(RequestError::ExceedsMemory(capacity).into());
        }
        let mut values = Vec::new();
        for ((key, _), version) in lock.keys.iter().zip(newest) {
            values.push(match version.map(|version| version.change) {
                Some(Change::Put(Value::Inline(value))) => Some(value),
                // A long value is stored separately and needs its own read.
                Some(Change::Put(Value::Body { .. })) => {
                    let reader = Reader {
                        version: lock.for_update,
                        ..Reader::default()
                    };
                    match self.read_key(to, reader, key.clone()).await? {
                        KeyRead::Value(value, _) => Some(value),
                        KeyRead::Nothing | KeyRead::Locked(_) => None,
                    }
                }
                Some(Change::Delete) | None => None,
            });
        }
        Ok(values)
    }
}

impl Call for pb::PessimisticLockRequest {
    type Service = MvccService;

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::PessimisticLockResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        let patience = match self.wait_timeout {
            ..0 => Duration::ZERO,
            0 => WAIT_MAX,
            ms => Duration::from_millis(ms.unsigned_abs()).min(WAIT_MAX),
        };
        let lock = lock_keys_command(&self)?;
        let is_forced = self.wake_up_mode() == pb::PessimisticLockWakeUpMode::WakeUpModeForceLock;
        let mut response = pb::PessimisticLockResponse::default();
        let mut result = pb::PessimisticLockKeyResult::default();
        match calls.lock_keys(&to, lock.clone(), patience).await? {
            LockOutcome::Decided(Ok(Answer::Reserved(newest))) => {
                let values = if self.return_values {
                    calls.locked_values(&to, &lock, newest).await?
                } else {
                    newest.into_iter().map(existence_marker).collect()
                };
                result.existence = values.first().is_some_and(Option::is_some);
                if self.return_values || self.check_existence {
                    response.not_founds = values.iter().map(Option::is_none).collect();
                }
                if self.return_values {
                    let values = values.into_iter().map(Option::unwrap_or_default);
                    response.values = values.collect();
                    result.value = response.values.first().cloned().unwrap_or_default();
                }
            }
            LockOutcome::Decided(Ok(other)) => unreachable!("keys are reserved, not {other:?}"),
            LockOutcome::Deadlock(waits) => {
                response.errors = vec![deadlock_error(&waits)];
                result.set_type(pb::PessimisticLockKeyResultType::LockResultFailed);
            }
            LockOutcome::Decided(Err(refusals)) => {
                response.errors = to_key_errors(&refusals, lock.start, &lock.primary);
                result.set_type(pb::PessimisticLockKeyResultType::LockResultFailed);
            }
        }
        // Only force-lock clients get `results`: others fail on that field, and these expect
        // nothing else.
        if is_forced {
            response.results.push(result);
            response.values.clear();
            response.not_founds.clear();
        }
        Ok(response)
    }
}

impl Call for pb::PessimisticRollbackRequest {
    type Service = MvccService;

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::PessimisticRollbackResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        let start = Timestamp(self.start_version);
        let for_update = Timestamp(self.for_update_ts);
        let keys = if self.keys.is_empty() {
            let is_own =
                move |lock: &Lock| lock.start == start && lock.intent == Intent::Pessimistic;
            let all = calls.locks(&to, KeyRange::ALL, PageLimit::NONE, is_own);
            let keys = all.await?.0.into_iter().map(|(key, _)| key);
            keys.filter(|key| calls.has_access(tinykv_access::Level::Write, key))
                .collect()
        } else {
            self.keys
        };
        let unlock = |keys| Command::UnlockKeys {
            start,
            for_update,
            keys,
        };
        let refused = calls.propose_in_parts(&to, &keys, unlock).await?;
        let errors = refused.map(|refusal| to_key_error(&refusal, start, &Bytes::new()));
        Ok(pb::PessimisticRollbackResponse {
            errors: errors.into_iter().collect(),
            ..pb::PessimisticRollbackResponse::default()
        })
    }
}

/// Converts a pessimistic lock request into a command.
fn lock_keys_command(request: &pb::PessimisticLockRequest) -> Result<LockKeys, RequestError> {
    if request.mutations.len() > limits::LOCKS_MAX {
        return Err(RequestError::TooManyLocks(request.mutations.len()));
    }
    let key = |it: &pb::Mutation| {
        let assertion = match it.assertion() {
            pb::Assertion::None => None,
            pb::Assertion::Exist => Some(Assertion::Exists),
            pb::Assertion::NotExist => Some(Assertion::NotExists),
        };
        (it.key.clone(), assertion)
    };
    Ok(LockKeys {
        start: Timestamp(request.start_version),
        primary: request.primary_lock.clone(),
        ttl_ms: request.lock_ttl,
        for_update: Timestamp(request.for_update_ts),
        min_commit: Timestamp(request.min_commit_ts),
        only_if_exists: request.lock_only_if_exists,
        keys: request.mutations.iter().map(key).collect(),
    })
}

/// Returns an empty placeholder if the key has a value, for requests that only check existence.
fn existence_marker(version: Option<Version>) -> Option<Bytes> {
    match version?.change {
        Change::Put(_) => Some(Bytes::new()),
        Change::Delete => None,
    }
}
