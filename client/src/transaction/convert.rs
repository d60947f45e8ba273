//! Conversions between the stores' transaction messages and the core types.

use tinykv_proto::kvrpcpb::{self, write_conflict};

use super::Timestamp;
use super::commit::Refusal;
use super::lock_status::{Fate, Lock};
use super::writes::{Mutation, Write};
use crate::wire::{LOCK_LOST, TOO_OLD};

pub(crate) fn lock_from_proto(info: kvrpcpb::LockInfo) -> Lock {
    Lock {
        key: info.key,
        primary: info.primary_lock,
        start: Timestamp(info.lock_version),
        ttl_ms: info.lock_ttl,
        is_pessimistic: info.lock_type == kvrpcpb::Op::PessimisticLock as i32,
    }
}

pub(crate) fn refusal_from_proto(error: kvrpcpb::KeyError) -> Refusal {
    const ROLLED_BACK: i32 = write_conflict::Reason::SelfRolledBack as i32;
    if let Some(info) = error.locked {
        return Refusal::Locked(lock_from_proto(*info));
    }
    if let Some(conflict) = error.conflict {
        return match conflict.reason {
            ROLLED_BACK => Refusal::RolledBack,
            _ => Refusal::Conflict(conflict.key),
        };
    }
    if let Some(existing) = error.already_exist {
        return Refusal::AlreadyExists(existing.key);
    }
    if error.commit_ts_expired.is_some() {
        return Refusal::TooEarly;
    }
    if let Some(deadlock) = error.deadlock {
        return Refusal::Deadlock(deadlock.lock_key);
    }
    if error.abort.starts_with(LOCK_LOST) {
        return Refusal::RolledBack;
    }
    if error.abort.contains(TOO_OLD) {
        return Refusal::TooOld;
    }
    Refusal::Other(match (error.abort, error.retryable) {
        (abort, _) if !abort.is_empty() => abort,
        (_, retryable) if !retryable.is_empty() => retryable,
        _ => "no reason was given".to_owned(),
    })
}

/// Converts the response to a status check into the transaction's status or an error.
pub(crate) fn transaction_status(status: kvrpcpb::CheckTxnStatusResponse) -> Result<Fate, Refusal> {
    match status.error {
        Some(error) if error.txn_not_found.is_some() => return Ok(Fate::Missing),
        Some(error) => return Err(refusal_from_proto(error)),
        None => {}
    }
    Ok(if status.commit_version != 0 {
        Fate::Committed(Timestamp(status.commit_version))
    } else if status.lock_ttl != 0 {
        let is_later = status.action == kvrpcpb::Action::MinCommitTsPushed as i32;
        Fate::Open { is_later }
    } else if status.forgotten {
        Fate::Forgotten
    } else {
        Fate::RolledBack
    })
}

pub(crate) fn mutation_to_proto(mutation: &Mutation) -> kvrpcpb::Mutation {
    let (op, value) = match &mutation.write {
        Write::Put(value) => (kvrpcpb::Op::Put, Some(value)),
        Write::Insert(value) => (kvrpcpb::Op::Insert, Some(value)),
        Write::Lock(_) => (kvrpcpb::Op::Lock, None),
        Write::Delete => (kvrpcpb::Op::Del, None),
        Write::CheckMissing => (kvrpcpb::Op::CheckNotExists, None),
    };
    kvrpcpb::Mutation {
        op: op.into(),
        key: mutation.key.clone(),
        value: value.cloned().unwrap_or_default(),
        ..kvrpcpb::Mutation::default()
    }
}
