//! Pessimistic locks, which reserve keys for a transaction before it prewrites them.

use super::prewrite::{conflict, ttl_ms};
use super::{Decision, combine_outcomes};
use crate::Timestamp;
use crate::answer::{Answer, ConflictReason, Refusal};
use crate::command::{Assertion, LockKeys};
use crate::record::{Intent, Lock};
use crate::slot::Slot;
use crate::write::Writes;

pub(super) fn lock(lock: &LockKeys, slots: &[Slot]) -> Result<Decision, Vec<Refusal>> {
    let pairs = || lock.keys.iter().zip(slots);
    combine_outcomes(pairs().map(|((_, assertion), slot)| check(lock, *assertion, slot)))?;
    let mut writes = Writes::default();
    for slot in slots {
        if lock.only_if_exists && slot.value().is_none() && slot.own_lock().is_none() {
            continue;
        }
        writes.lock(slot, &merged_lock(lock, slot.pessimistic_lock()));
    }
    let values = slots.iter().map(|slot| slot.value().cloned());
    let answer = Answer::Reserved(values.collect());
    Ok(Decision::new(answer, writes))
}

fn check(lock: &LockKeys, assertion: Option<Assertion>, slot: &Slot) -> Result<(), Refusal> {
    let key = slot.key.clone();
    if slot.outcome().is_some() || slot.prewrite_lock().is_some() {
        return Err(Refusal::CannotReserve { key });
    }
    if slot.pessimistic_lock().is_some() {
        return Ok(());
    }
    if slot.is_old {
        return Err(Refusal::TooOld);
    }
    if let Some(lock) = slot.foreign_lock() {
        let lock = Box::new(lock.clone());
        return Err(Refusal::Locked { key, lock });
    }
    if slot.newest.last_commit() > lock.for_update {
        return Err(conflict(slot, ConflictReason::Pessimistic));
    }
    if assertion == Some(Assertion::NotExists) && slot.value().is_some() {
        Err(Refusal::AlreadyExists { key })
    } else {
        Ok(())
    }
}

/// Returns the pessimistic lock for a request, merged with the transaction's earlier lock on the
/// key, if any.
fn merged_lock(lock: &LockKeys, before: Option<&Lock>) -> Lock {
    // Requests may arrive in any order. A client chooses another primary if its first lock request
    // failed, so the request with the later `for_update` names the correct one.
    let primary = match before {
        Some(before) if before.for_update > lock.for_update => &before.primary,
        _ => &lock.primary,
    };
    Lock {
        intent: Intent::Pessimistic,
        start: lock.start,
        ttl_ms: ttl_ms(lock.ttl_ms, before),
        for_update: before.map_or(lock.for_update, |it| it.for_update.max(lock.for_update)),
        min_commit: before.map_or(lock.min_commit, |it| it.min_commit.max(lock.min_commit)),
        size: 0,
        primary: primary.clone(),
        is_async: false,
        secondaries: Vec::new(),
    }
}

pub(super) fn unlock(for_update: Timestamp, slots: &[Slot]) -> Decision {
    let mut writes = Writes::default();
    for slot in slots {
        if slot
            .pessimistic_lock()
            .is_some_and(|lock| lock.for_update <= for_update)
        {
            writes.unlock(slot);
        }
    }
    Decision::new(Answer::Done, writes)
}
