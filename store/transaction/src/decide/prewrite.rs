//! The first half of a commit, or all of it.

use tinykv_mutants::{Mutant, planted};

use super::{Decision, one, together};
use crate::Timestamp;
use crate::answer::{Answer, Reason, Refusal};
use crate::command::{Action, Assertion, Check, Mutation, Prewrite};
use crate::record::{Change, Intent, Lock, Value};
use crate::slot::{Fate, Slot};
use crate::write::Writes;

pub(super) fn decide(prewrite: &Prewrite, slots: &[Slot]) -> Result<Decision, Vec<Refusal>> {
    // The transaction is committed: whatever a late copy of the request asks for has come to pass.
    let committed = slots.iter().find_map(|slot| match slot.fate() {
        Some(Fate::Committed(commit)) => Some(commit),
        _ => None,
    });
    if let Some(commit) = committed {
        return Ok(Decision::new(Answer::Committed(commit), Writes::default()));
    }
    let pairs = || prewrite.mutations.iter().zip(slots);
    together(pairs().map(|(mutation, slot)| check(prewrite, mutation, slot)))?;

    let todo = || pairs().filter(|(_, slot)| slot.prewritten().is_none());
    // A reader that was told that the transaction commits later than it reads has to be right.
    let reserved = todo().filter_map(|(_, slot)| slot.reserved());
    let floor = reserved.map(|lock| lock.min_commit).max();
    let floor = floor.unwrap_or_default();
    let chosen = prewrite.chosen.max(floor);
    let is_timed = prewrite.chosen != Timestamp::ZERO
        && (prewrite.max_commit == Timestamp::ZERO || chosen <= prewrite.max_commit);
    if is_timed {
        // Only possible where the key was written blindly.
        let overtaken = todo().find(|(_, slot)| chosen <= slot.newest.last());
        if let Some((_, slot)) = overtaken {
            return Err(one(conflict(slot, Reason::Lazy)));
        }
    }
    let mut writes = Writes::default();
    if is_timed && prewrite.is_one_phase && todo().count() == slots.len() {
        for (mutation, slot) in todo() {
            let intent = intent(mutation, slot, &mut writes);
            writes.commit(slot, chosen, &intent);
        }
        return Ok(Decision::new(Answer::Committed(chosen), writes));
    }
    // Keys that an earlier copy of the request has locked stay as they are: others may have read their
    // locks and know when the transaction commits.
    let earlier: Vec<&Lock> = slots.iter().filter_map(Slot::prewritten).collect();
    let can_be_async = prewrite.is_async && earlier.iter().all(|lock| lock.is_async);
    let is_async = can_be_async && (is_timed || todo().next().is_none());
    let own = match is_async {
        true => chosen,
        false => prewrite.min_commit.max(floor),
    };
    for (mutation, slot) in todo() {
        if mutation.action == Action::CheckNotExists && planted(Mutant::CheckLeavesNoLock) {
            continue;
        }
        let lock = Lock {
            intent: intent(mutation, slot, &mut writes),
            start: prewrite.start,
            ttl_ms: ttl_ms(prewrite.ttl_ms, slot.reserved()),
            for_update: prewrite.for_update,
            min_commit: own,
            size: prewrite.size,
            primary: prewrite.primary.clone(),
            is_async,
            secondaries: match is_async && slot.key == prewrite.primary {
                true => prewrite.secondaries.clone(),
                false => Vec::new(),
            },
        };
        writes.lock(slot, &lock);
    }
    let min_commits = earlier.iter().map(|lock| lock.min_commit);
    let new = todo().next().map(|_| own);
    let min_commit = match is_async {
        true => min_commits.chain(new).max().unwrap_or_default(),
        false => Timestamp::ZERO,
    };
    Ok(Decision::new(Answer::Prewritten { min_commit }, writes))
}

/// Whether the transaction may lock a key, or has done so already.
fn check(prewrite: &Prewrite, mutation: &Mutation, slot: &Slot) -> Result<(), Refusal> {
    if slot.fate() == Some(Fate::RolledBack) {
        return Err(Refusal::Conflict {
            key: slot.key.clone(),
            by: slot.start,
            committed: slot.start,
            reason: Reason::SelfRolledBack,
        });
    }
    if slot.prewritten().is_some() {
        return Ok(());
    }
    if slot.is_collected() {
        return Err(Refusal::TooOld);
    }
    if slot.reserved().is_none() {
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

/// Whether the transaction may lock a key that it has not reserved.
fn check_unreserved(prewrite: &Prewrite, mutation: &Mutation, slot: &Slot) -> Result<(), Refusal> {
    let key = slot.key.clone();
    let is_optimistic = prewrite.for_update == Timestamp::ZERO;
    match (mutation.check, slot.foreign_lock()) {
        // The lock was lost, and somebody may have written since. If nobody has, the transaction can go on
        // as an optimistic one.
        (Check::Locked, Some(_)) => return Err(Refusal::ReservationLost { key }),
        (Check::Locked, None) if slot.newest.last() >= slot.start => {
            return Err(Refusal::ReservationLost { key });
        }
        (Check::Conflicts | Check::Nothing, Some(lock)) => {
            let lock = Box::new(lock.clone());
            return Err(Refusal::Locked { key, lock });
        }
        (Check::Conflicts, None) if slot.newest.last() > slot.start => {
            return Err(match is_optimistic {
                true => conflict(slot, Reason::Optimistic),
                false => conflict(slot, Reason::Lazy),
            });
        }
        _ => {}
    }
    let must_be_new = matches!(mutation.action, Action::Insert(_) | Action::CheckNotExists);
    match must_be_new && slot.value().is_some() {
        true => Err(Refusal::AlreadyExists { key }),
        false => Ok(()),
    }
}

/// What the lock of a mutation is for; a long value is written beside it.
fn intent(mutation: &Mutation, slot: &Slot, writes: &mut Writes) -> Intent {
    match &mutation.action {
        Action::Put(value) | Action::Insert(value) => {
            let (value, body) = Value::split(value);
            if let Some(body) = body {
                writes.body(slot, body);
            }
            Intent::Change(Change::Put(value))
        }
        Action::Delete => Intent::Change(Change::Delete),
        // A check leaves a lock, too: clients name such keys among those of their transaction, even as the
        // primary, and whoever finds one missing rolls the transaction back.
        Action::Lock | Action::CheckNotExists => Intent::LockOnly,
    }
}

/// The life of a lock; zero would mean that there is none.
pub(super) fn ttl_ms(asked: u64, reserved: Option<&Lock>) -> u64 {
    let before = reserved.map_or(1, |lock| lock.ttl_ms);
    asked.max(before)
}

/// The newest commit is in the way.
pub(super) fn conflict(slot: &Slot, reason: Reason) -> Refusal {
    let version = slot.newest.version.as_ref();
    Refusal::Conflict {
        key: slot.key.clone(),
        by: version.map_or(Timestamp::ZERO, |version| version.start),
        committed: slot.newest.last(),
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
