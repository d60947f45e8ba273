//! The second phase of a transaction: commit, rollback and lock resolution.

use super::Decision;
use crate::Timestamp;
use crate::answer::{Answer, Refusal};
use crate::slot::{KeyOutcome, Slot};
use crate::write::Writes;

pub(super) fn commit(commit: Timestamp, slots: &[Slot]) -> Result<Decision, Refusal> {
    let mut writes = Writes::default();
    let mut told = None;
    for slot in slots {
        let committed = match (slot.prewrite_lock(), slot.outcome()) {
            (Some(_), _) => {
                commit_key(slot, commit, &mut writes)?;
                commit
            }
            (None, Some(KeyOutcome::Committed(commit))) => commit,
            (None, _) if slot.is_collected() => return Err(Refusal::Forgotten),
            // A pessimistic lock holds no change that could be committed.
            (None, _) => {
                let key = slot.key.clone();
                return Err(Refusal::LockNotFound { key });
            }
        };
        told.get_or_insert(committed);
    }
    let answer = Answer::Committed(told.unwrap_or(commit));
    Ok(Decision::new(answer, writes))
}

pub(super) fn roll_back(slots: &[Slot]) -> Result<Decision, Refusal> {
    let mut writes = Writes::default();
    for slot in slots {
        match slot.outcome() {
            Some(KeyOutcome::Committed(commit)) => return Err(Refusal::AlreadyCommitted(commit)),
            Some(KeyOutcome::RolledBack) => {}
            None if slot.is_collected() => {}
            None => writes.roll_back(slot),
        }
    }
    Ok(Decision::new(Answer::Done, writes))
}

pub(super) fn resolve(commit: Option<Timestamp>, slots: &[Slot]) -> Result<Decision, Refusal> {
    let mut writes = Writes::default();
    for slot in slots {
        match commit {
            _ if slot.prewrite_lock().is_none() => writes.unlock(slot),
            Some(commit) => commit_key(slot, commit, &mut writes)?,
            None => writes.roll_back(slot),
        }
    }
    Ok(Decision::new(Answer::Done, writes))
}

/// Commits a prewritten key. Fails if a reader or writer was promised a later commit timestamp.
fn commit_key(slot: &Slot, commit: Timestamp, writes: &mut Writes) -> Result<(), Refusal> {
    let Some(lock) = slot.prewrite_lock() else {
        return Ok(());
    };
    let last = slot.newest.last_commit();
    // `commit` may equal the newest commit timestamp. That happens if a leader chose the latter as
    // one above the last allocated timestamp, and this key was locked without being read.
    if commit < lock.min_commit || commit < last {
        return Err(Refusal::CommitTooEarly {
            key: slot.key.clone(),
            commit,
            min_commit: lock.min_commit.max(last.next()),
        });
    }
    writes.commit(slot, commit, &lock.intent);
    Ok(())
}
