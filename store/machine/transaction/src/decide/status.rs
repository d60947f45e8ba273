//! Transaction heartbeats, and status checks for clients that encounter a transaction's locks.

use tinykv_mutants::{Mutant, planted};

use super::Decision;
use crate::Timestamp;
use crate::answer::{Answer, Refusal, RollbackReason, Secondaries, Status};
use crate::command::CheckStatus;
use crate::record::{Intent, Lock};
use crate::slot::{KeyOutcome, Slot};
use crate::write::Writes;

pub(super) fn heartbeat(ttl_ms: u64, slot: &Slot) -> Result<Decision, Refusal> {
    let Some(lock) = slot.own_lock() else {
        let primary = slot.key.clone();
        return Err(Refusal::NotFound { primary });
    };
    let mut writes = Writes::default();
    let lives = lock.ttl_ms.max(ttl_ms);
    if lives > lock.ttl_ms {
        let lock = lock.clone();
        writes.lock(
            slot,
            &Lock {
                ttl_ms: lives,
                ..lock
            },
        );
    }
    Ok(Decision::new(Answer::Lives(lives), writes))
}

pub(super) fn check(check: &CheckStatus, slot: &Slot) -> Result<Decision, Refusal> {
    match slot.own_lock() {
        Some(lock) if lock.primary != slot.key => on_primary_mismatch(check, slot, lock),
        Some(lock) => Ok(check_locked(check, slot, lock)),
        None => check_unlocked(check, slot),
    }
}

/// Handles a status check on a key whose lock names a different primary. Only the primary may
/// decide the outcome: rolling this lock back on expiry could lose part of a committed transaction.
fn on_primary_mismatch(check: &CheckStatus, slot: &Slot, lock: &Lock) -> Result<Decision, Refusal> {
    let is_stale = lock.intent == Intent::Pessimistic && !check.is_about_pessimistic;
    if is_stale && check.rolls_back_missing {
        let mut writes = Writes::default();
        writes.roll_back(slot);
        return Ok(rolled_back(RollbackReason::Missing, writes));
    }
    if is_stale {
        let primary = slot.key.clone();
        return Err(Refusal::NotFound { primary });
    }
    if check.verifies_primary {
        Err(Refusal::PrimaryMismatch {
            key: slot.key.clone(),
            lock: Box::new(lock.clone()),
        })
    } else {
        Ok(rolled_back(RollbackReason::NoTrace, Writes::default()))
    }
}

fn check_locked(check: &CheckStatus, slot: &Slot, lock: &Lock) -> Decision {
    let open = |lock: Lock, is_pushed, writes| {
        let status = Status::Open { lock, is_pushed };
        Decision::new(Answer::Status(status), writes)
    };

    // An asynchronous commit may already be committed without any record of that on this key. Only all
    // its locks together decide it, so this test must precede the expiry (X3).
    if lock.is_async && !check.is_forced_sync {
        return open(lock.clone(), false, Writes::default());
    }

    // End an expired transaction. This is the primary key, so its rollback record decides all keys, and
    // makes a late prewrite or commit fail. If the caller has met only a pessimistic lock and the
    // primary has one too, no record is needed: that lock holds no change.
    let mut writes = Writes::default();
    if lock.is_expired(check.now) {
        if lock.intent == Intent::Pessimistic && check.is_about_pessimistic {
            writes.unlock(slot);
            return rolled_back(RollbackReason::Unlocked, writes);
        }
        writes.roll_back(slot);
        return rolled_back(RollbackReason::Expired, writes);
    }

    // The transaction is alive. Push its commit past the caller's timestamp, so that the caller can
    // read the old version without waiting (T4). A commit below the new minimum is refused. A lock
    // without a minimum is not pushed, because its client has not allowed that.
    let mut lock = lock.clone();
    let can_push = !lock.is_async && lock.min_commit != Timestamp::ZERO;
    if can_push && check.caller != Timestamp::MAX && check.caller >= lock.min_commit {
        lock.min_commit = check.caller.next().max(check.now);
        writes.lock(slot, &lock);
    }

    // An earlier push may suffice too. A read of the newest version needs none: it is ordered before
    // the commit, which cannot have been acknowledged while the primary is locked.
    let is_later = check.caller != Timestamp::ZERO && lock.min_commit > check.caller;
    let is_pushed = !lock.is_async && (is_later || check.caller == Timestamp::MAX);
    open(lock, is_pushed, writes)
}

fn check_unlocked(check: &CheckStatus, slot: &Slot) -> Result<Decision, Refusal> {
    let mut writes = Writes::default();
    let how = match slot.outcome() {
        Some(KeyOutcome::Committed(commit)) => {
            let status = Status::Committed(commit);
            return Ok(Decision::new(Answer::Status(status), writes));
        }
        Some(KeyOutcome::RolledBack) => RollbackReason::Earlier,
        None if slot.is_old => RollbackReason::Forgotten,
        None if !check.rolls_back_missing => {
            let primary = slot.key.clone();
            return Err(Refusal::NotFound { primary });
        }
        None if check.is_about_pessimistic => RollbackReason::NoTrace,
        None => {
            writes.roll_back(slot);
            RollbackReason::Missing
        }
    };
    Ok(rolled_back(how, writes))
}

fn rolled_back(how: RollbackReason, writes: Writes) -> Decision {
    Decision::new(Answer::Status(Status::RolledBack(how)), writes)
}

pub(super) fn check_secondaries(slots: &[Slot]) -> Decision {
    let mut writes = Writes::default();
    let mut locks = Vec::new();
    for slot in slots {
        if let Some(lock) = slot.prewrite_lock() {
            locks.push((slot.key.clone(), lock.clone()));
            continue;
        }
        let found = match slot.outcome() {
            Some(KeyOutcome::Committed(commit)) => Secondaries::Committed(commit),
            fate => {
                if fate.is_none()
                    && !slot.is_collected()
                    && !(slot.is_old && planted(Mutant::OldReservationStays))
                {
                    writes.roll_back(slot);
                }
                Secondaries::RolledBack
            }
        };
        return Decision::new(Answer::Secondaries(found), writes);
    }
    let found = Secondaries::Locked(locks);
    Decision::new(Answer::Secondaries(found), writes)
}
