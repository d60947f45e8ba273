//! Pessimistic locks, which reserve keys for a transaction before it prewrites them.

use super::prewrite::{conflict, ttl_ms};
use super::{Decision, together};
use crate::Timestamp;
use crate::answer::{Answer, Reason, Refusal};
use crate::command::{Assertion, LockKeys};
use crate::record::{Intent, Lock};
use crate::slot::Slot;
use crate::write::Writes;

pub(super) fn lock(lock: &LockKeys, slots: &[Slot]) -> Result<Decision, Vec<Refusal>> {
    let pairs = || lock.keys.iter().zip(slots);
    together(pairs().map(|((_, assertion), slot)| check(lock, *assertion, slot)))?;
    let mut writes = Writes::default();
    for slot in slots {
        if lock.only_if_exists && slot.value().is_none() && slot.own_lock().is_none() {
            continue;
        }
        writes.lock(slot, &renewed(lock, slot.reserved()));
    }
    let values = slots.iter().map(|slot| slot.value().cloned());
    let answer = Answer::Reserved(values.collect());
    Ok(Decision::new(answer, writes))
}

fn check(lock: &LockKeys, assertion: Option<Assertion>, slot: &Slot) -> Result<(), Refusal> {
    let key = slot.key.clone();
    if slot.fate().is_some() || slot.prewritten().is_some() {
        return Err(Refusal::CannotReserve { key });
    }
    if slot.reserved().is_some() {
        return Ok(());
    }
    if slot.is_old {
        return Err(Refusal::TooOld);
    }
    if let Some(lock) = slot.foreign_lock() {
        let lock = Box::new(lock.clone());
        return Err(Refusal::Locked { key, lock });
    }
    if slot.newest.last() > lock.for_update {
        return Err(conflict(slot, Reason::Pessimistic));
    }
    match assertion == Some(Assertion::NotExists) && slot.value().is_some() {
        true => Err(Refusal::AlreadyExists { key }),
        false => Ok(()),
    }
}

/// Returns the pessimistic lock for a request, merged with the transaction's earlier lock on the
/// key, if any.
fn renewed(lock: &LockKeys, before: Option<&Lock>) -> Lock {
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
            .reserved()
            .is_some_and(|lock| lock.for_update <= for_update)
        {
            writes.unlock(slot);
        }
    }
    Decision::new(Answer::Done, writes)
}
