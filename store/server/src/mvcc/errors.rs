//! Converts transactional refusals into key errors for clients. Clients act on the typed fields.
//! They show the text in `retryable` and `abort` to their users, and some search it for known
//! words.

use bytes::Bytes;
use tinykv_proto::kvrpcpb as pb;
use tinykv_transaction::Timestamp;
use tinykv_transaction::answer::{ConflictReason, Refusal};
use tinykv_transaction::command::Assertion;
use tinykv_transaction::record::{Change, Intent, Lock};

use crate::serve::lock_waits::LockWait;

/// Size of the locks after which a response lists no further one. The client resolves those that it gets, and
/// meets the others when it tries again. The response stays below the 4 MiB that gRPC clients accept by default.
const LISTED_BYTES_MAX: usize = 2 << 20;

/// Converts the leading refusals into key errors; at least the first.
pub(crate) fn to_key_errors(
    refusals: &[Refusal],
    start: Timestamp,
    primary: &Bytes,
) -> Vec<pb::KeyError> {
    let (mut errors, mut bytes) = (Vec::new(), 0);
    for refusal in refusals {
        errors.push(to_key_error(refusal, start, primary));
        if let Refusal::Locked { key, lock } = refusal {
            bytes += key.len() + lock.size();
        }
        if bytes > LISTED_BYTES_MAX {
            break;
        }
    }
    errors
}

/// Converts a refusal into a key error for the transaction that began at `start`.
pub(crate) fn to_key_error(refusal: &Refusal, start: Timestamp, primary: &Bytes) -> pb::KeyError {
    let mut error = pb::KeyError::default();
    let start_ts = start.0;
    match refusal {
        Refusal::Locked { key, lock } => return locked_error(key, lock),
        Refusal::Conflict {
            key,
            by,
            committed,
            reason,
        } => {
            error.retryable = refusal.to_string();
            error.conflict = Some(Box::new(pb::WriteConflict {
                start_ts,
                conflict_ts: by.0,
                key: key.clone(),
                primary: primary.clone(),
                conflict_commit_ts: committed.0,
                reason: conflict_reason(*reason).into(),
            }));
        }
        Refusal::AlreadyExists { key } => {
            error.already_exist = Some(Box::new(pb::AlreadyExist { key: key.clone() }));
        }
        Refusal::AssertionFailed {
            key,
            assertion,
            start,
            commit,
        } => {
            let assertion = match assertion {
                Assertion::Exists => pb::Assertion::Exist,
                Assertion::NotExists => pb::Assertion::NotExist,
            };
            error.assertion_failed = Some(Box::new(pb::AssertionFailed {
                start_ts,
                key: key.clone(),
                assertion: assertion.into(),
                existing_start_ts: start.0,
                existing_commit_ts: commit.0,
            }));
        }
        Refusal::CommitTooEarly {
            key,
            commit,
            min_commit,
        } => {
            error.commit_ts_expired = Some(Box::new(pb::CommitTsExpired {
                start_ts,
                attempted_commit_ts: commit.0,
                key: key.clone(),
                min_commit_ts: min_commit.0,
            }));
        }
        Refusal::LockNotFound { key } => {
            error.retryable = refusal.to_string();
            error.txn_lock_not_found = Some(Box::new(pb::TxnLockNotFound { key: key.clone() }));
        }
        Refusal::NotFound { primary } => {
            error.txn_not_found = Some(Box::new(pb::TxnNotFound {
                start_ts,
                primary_key: primary.clone(),
            }));
        }
        Refusal::PrimaryMismatch { key, lock } => {
            error.primary_mismatch = Some(Box::new(pb::PrimaryMismatch {
                lock_info: Some(lock_info(key, lock)),
            }));
        }
        Refusal::ReservationLost { .. }
        | Refusal::CannotReserve { .. }
        | Refusal::AlreadyCommitted(_)
        | Refusal::TooOld
        | Refusal::Forgotten
        | Refusal::Timestamps { .. } => error.abort = refusal.to_string(),
    }
    error
}

/// Builds the error for a deadlock cycle, whose first transaction must abort.
pub(crate) fn deadlock_error(waits: &[LockWait]) -> pb::KeyError {
    let first = waits.first();
    let wait_chain = waits.iter().map(|wait| pb::WaitForEntry {
        txn: wait.waiter.0,
        wait_for_txn: wait.holder.0,
        key: wait.key.clone(),
    });
    pb::KeyError {
        deadlock: Some(Box::new(pb::Deadlock {
            lock_ts: first.map_or(0, |wait| wait.holder.0),
            lock_key: first.map_or_else(Bytes::new, |wait| wait.key.clone()),
            wait_chain: wait_chain.collect(),
        })),
        ..pb::KeyError::default()
    }
}

/// Builds the error for a key that another transaction has locked.
pub(crate) fn locked_error(key: &Bytes, lock: &Lock) -> pb::KeyError {
    pb::KeyError {
        locked: Some(Box::new(lock_info(key, lock))),
        ..pb::KeyError::default()
    }
}

pub(crate) fn lock_info(key: &Bytes, lock: &Lock) -> pb::LockInfo {
    let kind = match &lock.intent {
        Intent::Change(Change::Put(_)) => pb::Op::Put,
        Intent::Change(Change::Delete) => pb::Op::Del,
        Intent::LockOnly => pb::Op::Lock,
        Intent::Pessimistic => pb::Op::PessimisticLock,
    };
    pb::LockInfo {
        primary_lock: lock.primary.clone(),
        lock_version: lock.start.0,
        key: key.clone(),
        lock_ttl: lock.ttl_ms,
        txn_size: lock.size,
        lock_type: kind.into(),
        lock_for_update_ts: lock.for_update.0,
        use_async_commit: lock.is_async,
        min_commit_ts: lock.min_commit.0,
        secondaries: lock.secondaries.clone(),
    }
}

fn conflict_reason(reason: ConflictReason) -> pb::write_conflict::Reason {
    match reason {
        ConflictReason::Optimistic => pb::write_conflict::Reason::Optimistic,
        ConflictReason::Lazy => pb::write_conflict::Reason::LazyUniquenessCheck,
        ConflictReason::Pessimistic => pb::write_conflict::Reason::PessimisticRetry,
        ConflictReason::SelfRolledBack => pb::write_conflict::Reason::SelfRolledBack,
    }
}
