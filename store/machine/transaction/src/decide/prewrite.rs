//! Prewrite: the first phase of a commit, or all of a one-phase commit.

use tinykv_mutants::{Mutant, planted};

use super::{Decision, combine_outcomes, single_refusal};
use crate::Timestamp;
use crate::answer::{Answer, ConflictReason, Refusal};
use crate::command::{Action, Assertion, Check, Mutation, Prewrite};
use crate::record::{Change, Intent, Lock, Value};
use crate::slot::{KeyOutcome, Slot};
use crate::write::Writes;

pub(super) fn decide(prewrite: &Prewrite, slots: &[Slot]) -> Result<Decision, Vec<Refusal>> {
    // If the transaction is already committed, this is a late duplicate and has nothing left to do.
    // This test comes first, because the checks below would take its own commit for a conflict.
    let committed = slots.iter().find_map(|slot| match slot.outcome() {
        Some(KeyOutcome::Committed(commit)) => Some(commit),
        _ => None,
    });
    if let Some(commit) = committed {
        return Ok(Decision::new(Answer::Committed(commit), Writes::default()));
    }

    // Check every key before writing any, so that the request locks all its keys or none.
    let pairs = || prewrite.mutations.iter().zip(slots);
    combine_outcomes(pairs().map(|(mutation, slot)| check(prewrite, mutation, slot)))?;

    // Settle the commit timestamp for the keys that no earlier copy of the request has locked. If the
    // leader chose none, or it exceeds the client's limit, the transaction takes two phases.
    let todo = || pairs().filter(|(_, slot)| slot.prewrite_lock().is_none());
    // Keep the promise made to readers that this transaction commits after their read timestamps.
    let reserved = todo().filter_map(|(_, slot)| slot.pessimistic_lock());
    let floor = reserved.map(|lock| lock.min_commit).max();
    let floor = floor.unwrap_or_default();
    let chosen = prewrite.chosen.max(floor);
    let is_timed = prewrite.chosen != Timestamp::ZERO
        && (prewrite.max_commit == Timestamp::ZERO || chosen <= prewrite.max_commit);
    if is_timed {
        // A key's commits must stay in timestamp order (X2). Only a blind write can be overtaken here.
        let overtaken = todo().find(|(_, slot)| chosen <= slot.newest.last_commit());
        if let Some((_, slot)) = overtaken {
            return Err(single_refusal(conflict(slot, ConflictReason::Lazy)));
        }
    }

    // Commit in one phase, without locks. That is ruled out once an earlier copy has locked a key,
    // because other clients may be resolving that lock.
    let mut writes = Writes::default();
    if is_timed && prewrite.is_one_phase && todo().count() == slots.len() {
        for (mutation, slot) in todo() {
            let intent = intent(mutation, slot, &mut writes);
            writes.commit(slot, chosen, &intent);
        }
        return Ok(Decision::new(Answer::Committed(chosen), writes));
    }

    // Otherwise lock the keys. Locks written by an earlier copy of the request stay unchanged, because
    // other clients may have derived the commit timestamp from them.
    let earlier: Vec<&Lock> = slots.iter().filter_map(Slot::prewrite_lock).collect();
    let can_be_async = prewrite.is_async && earlier.iter().all(|lock| lock.is_async);
    let is_async = can_be_async && (is_timed || todo().next().is_none());
    let own = if is_async {
        chosen
    } else {
        prewrite.min_commit.max(floor)
    };
    for (mutation, slot) in todo() {
        if mutation.action == Action::CheckNotExists && planted(Mutant::CheckLeavesNoLock) {
            continue;
        }
        let lock = Lock {
            intent: intent(mutation, slot, &mut writes),
            start: prewrite.start,
            ttl_ms: ttl_ms(prewrite.ttl_ms, slot.pessimistic_lock()),
            for_update: prewrite.for_update,
            min_commit: own,
            size: prewrite.size,
            primary: prewrite.primary.clone(),
            is_async,
            secondaries: if is_async && slot.key == prewrite.primary {
                prewrite.secondaries.clone()
            } else {
                Vec::new()
            },
        };
        writes.lock(slot, &lock);
    }

    // Report the highest minimum of all these locks, old and new. The client and a resolver that reads
    // the locks then derive the same commit timestamp (X3). Zero asks for a second phase.
    let min_commits = earlier.iter().map(|lock| lock.min_commit);
    let new = todo().next().map(|_| own);
    let min_commit = if is_async {
        min_commits.chain(new).max().unwrap_or_default()
    } else {
        Timestamp::ZERO
    };
    Ok(Decision::new(Answer::Prewritten { min_commit }, writes))
}

/// Checks that the transaction may prewrite a key, or has already done so.
fn check(prewrite: &Prewrite, mutation: &Mutation, slot: &Slot) -> Result<(), Refusal> {
    if slot.outcome() == Some(KeyOutcome::RolledBack) {
        return Err(Refusal::Conflict {
            key: slot.key.clone(),
            by: slot.start,
            committed: slot.start,
            reason: ConflictReason::SelfRolledBack,
        });
    }
    if slot.prewrite_lock().is_some() {
        return Ok(());
    }
    if slot.is_collected() {
        return Err(Refusal::TooOld);
    }
    if slot.pessimistic_lock().is_none() {
        check_unreserved(prewrite, mutation, slot)?;
    }
    match mutation.assertion {
        Some(Assertion::Exists) if slot.value().is_none() => {
            Err(assertion_failed(slot, Assertion::Exists))
        }
        Some(Assertion::NotExists) if slot.value().is_some() => {
            Err(assertion_failed(slot, Assertion::NotExists))
        }
        _ => Ok(()),
    }
}

/// Checks that the transaction may prewrite a key on which it holds no pessimistic lock.
fn check_unreserved(prewrite: &Prewrite, mutation: &Mutation, slot: &Slot) -> Result<(), Refusal> {
    let key = slot.key.clone();
    let is_optimistic = prewrite.for_update == Timestamp::ZERO;
    match (mutation.check, slot.foreign_lock()) {
        // The pessimistic lock was lost, so another transaction may have written the key. If none
        // has, this transaction can continue optimistically.
        (Check::Locked, Some(_)) => return Err(Refusal::ReservationLost { key }),
        (Check::Locked, None) if slot.newest.last_commit() >= slot.start => {
            return Err(Refusal::ReservationLost { key });
        }
        (Check::Conflicts | Check::Nothing, Some(lock)) => {
            let lock = Box::new(lock.clone());
            return Err(Refusal::Locked { key, lock });
        }
        (Check::Conflicts, None) if slot.newest.last_commit() > slot.start => {
            return Err(if is_optimistic {
                conflict(slot, ConflictReason::Optimistic)
            } else {
                conflict(slot, ConflictReason::Lazy)
            });
        }
        _ => {}
    }
    let must_be_new = matches!(mutation.action, Action::Insert(_) | Action::CheckNotExists);
    if must_be_new && slot.value().is_some() {
        Err(Refusal::AlreadyExists { key })
    } else {
        Ok(())
    }
}

/// Returns the intent of a mutation's lock. A long value is added to `writes` as a separate body.
fn intent(mutation: &Mutation, slot: &Slot, writes: &mut Writes) -> Intent {
    match &mutation.action {
        Action::Put(value) | Action::Insert(value) => {
            let (value, body) = Value::split(value);
            if let Some(body) = body {
                writes.put_body(slot, body);
            }
            Intent::Change(Change::Put(value))
        }
        Action::Delete => Intent::Change(Change::Delete),
        // An existence check also leaves a lock. Clients list such keys among the transaction's
        // keys, even as the primary, and a resolver that finds a lock missing rolls the transaction
        // back.
        Action::Lock | Action::CheckNotExists => Intent::LockOnly,
    }
}

/// Returns a lock's TTL, which never shrinks. It is at least 1, because zero would mean that there
/// is no lock.
pub(super) fn ttl_ms(asked: u64, reserved: Option<&Lock>) -> u64 {
    let before = reserved.map_or(1, |lock| lock.ttl_ms);
    asked.max(before)
}

/// Returns a write conflict with the key's newest commit.
pub(super) fn conflict(slot: &Slot, reason: ConflictReason) -> Refusal {
    let version = slot.newest.version.as_ref();
    Refusal::Conflict {
        key: slot.key.clone(),
        by: version.map_or(Timestamp::ZERO, |version| version.start),
        committed: slot.newest.last_commit(),
        reason,
    }
}

fn assertion_failed(slot: &Slot, assertion: Assertion) -> Refusal {
    let version = slot.newest.version.as_ref();
    Refusal::AssertionFailed {
        key: slot.key.clone(),
        assertion,
        start: version.map_or(Timestamp::ZERO, |version| version.start),
        commit: version.map_or(Timestamp::ZERO, |version| version.commit),
    }
}
