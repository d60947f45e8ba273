//! The steps of a commit.
//!
//! If all keys are in one region, its leader commits them in one phase and returns the commit
//! timestamp. Otherwise every key is first locked together with its new value. A small transaction
//! is committed as soon as all its locks are written, at the latest of the timestamps that its
//! leaders chose. A large one allocates a commit timestamp and commits its primary key. That
//! decides the transaction, and the other keys follow.
//!
//! If the response to a commit is lost, the client checks the transaction's status. The check is
//! decisive: a primary key that is not committed by then never will be. A program therefore learns
//! the outcome unless the primary key's region is unreachable.

use std::time::Duration;

use bytes::Bytes;
use tinykv_mutants::{Mutant, planted};

use super::lock_status::{Fate, Lock};
use super::{Timestamp, TransactionError};
use crate::attempts::AttemptLog;
use crate::error::{Doubt, Error, Reason};

/// Maximum number of keys in a one-phase commit. The region looks up each key when it applies the
/// commit.
const KEYS_AT_ONCE_MAX: usize = 1_024;

/// Returns whether a request with `keys` of a transaction's `all` keys can commit it in one phase.
pub(crate) fn fits_one_phase(keys: usize, all: usize) -> bool {
    keys == all && keys <= KEYS_AT_ONCE_MAX
}

/// Returns whether a transaction with these keys uses async commit. Its primary lock must list them
/// all.
pub(crate) fn fits_async_commit(keys: &[Bytes]) -> bool {
    keys.len() <= 256 && keys.iter().map(Bytes::len).sum::<usize>() <= 4 << 10
}

/// The reason a store rejected a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Another transaction has locked the key.
    Locked(Lock),
    /// Another transaction has committed the key since this one started.
    Conflict(Bytes),
    /// The transaction was rolled back.
    RolledBack,
    /// The key already has a value.
    AlreadyExists(Bytes),
    /// The commit timestamp is below the minimum that a reader has set.
    TooEarly,
    /// The transaction began before the safe point.
    TooOld,
    /// Waiting for this key would cause a deadlock.
    Deadlock(Bytes),
    /// Any other error, as a human-readable message.
    Other(String),
}

/// The next action of a commit. Each variant names the method that receives its result.
#[derive(Clone, Debug, Default)]
pub enum Step {
    /// Lock the keys that are not locked yet, then call [`Commit::on_locked`].
    #[default]
    Lock,
    /// Resolve these locks or wait for them, then call [`Commit::on_settled`].
    Settle(Vec<Lock>),
    /// Allocate a timestamp and validate any reads at it, then call [`Commit::on_drawn`].
    Draw,
    /// Commit the primary key at this timestamp, then call [`Commit::on_answer`].
    Commit(Timestamp),
    /// Check the transaction's status and roll it back if it is open, then call
    /// [`Commit::on_fate`].
    Ask,
    /// The transaction is committed at this timestamp. The secondary keys can be committed.
    Committed(Timestamp),
    /// The transaction failed. Its locks can be removed, unless the error is undetermined.
    Failed(TransactionError),
}

/// The state machine of a commit.
#[derive(Debug, Default)]
pub struct Commit {
    step: Step,
    /// The error to return if the transaction turns out not to be committed.
    doubt: Option<TransactionError>,
    /// Whether locking the keys may have committed them.
    is_tried_at_once: bool,
    /// Whether locking has been retried.
    is_repeated: bool,
}

impl Commit {
    /// Returns the next action.
    pub fn step(&self) -> Step {
        self.step.clone()
    }

    /// Handles the stores' responses to locking. Keys without a refusal are locked.
    pub fn on_locked(&mut self, refusals: Vec<Refusal>) {
        let mut locks = Vec::new();
        for refusal in refusals {
            match refusal {
                Refusal::Locked(lock) => locks.push(lock),
                Refusal::RolledBack | Refusal::TooOld => return self.on_failure(refusal.into()),
                refusal => {
                    self.step = Step::Failed(refusal.into());
                    return;
                }
            }
        }
        self.step = if locks.is_empty() {
            Step::Draw
        } else {
            Step::Settle(locks)
        };
    }

    /// Records that the next lock request may itself commit the transaction.
    pub fn on_tried_at_once(&mut self) {
        self.is_tried_at_once = true;
    }

    /// Records that locking the keys has committed the transaction.
    pub fn on_committed(&mut self, commit: Timestamp) {
        self.step = Step::Committed(commit);
    }

    /// Retries locking, because the conflicting locks may be gone.
    pub fn on_settled(&mut self) {
        self.is_repeated = true;
        self.step = Step::Lock;
    }

    /// Handles the commit timestamp that placement allocated.
    pub fn on_drawn(&mut self, timestamp: Timestamp) {
        self.step = if planted(Mutant::SecondariesFirst) {
            Step::Committed(timestamp)
        } else {
            Step::Commit(timestamp)
        };
    }

    /// Handles the response to the commit of the primary key.
    pub fn on_answer(&mut self, answer: Result<Timestamp, Refusal>) {
        self.step = match answer {
            Ok(commit) => Step::Committed(commit),
            Err(Refusal::TooEarly) => Step::Draw,
            // The lock is gone: a reader found it expired, or the store has discarded the
            // transaction's records.
            Err(_) => Step::Ask,
        };
    }

    /// Handles the status reported by the primary key.
    pub fn on_fate(&mut self, fate: Fate) {
        self.step = match fate {
            Fate::Committed(commit) => Step::Committed(commit),
            Fate::RolledBack => {
                Step::Failed(self.doubt.take().unwrap_or(TransactionError::RolledBack))
            }
            Fate::Forgotten if planted(Mutant::ForgottenCalledRolledBack) => {
                Step::Failed(TransactionError::RolledBack)
            }
            Fate::Forgotten => self.undetermined(Doubt::Told {
                message: "the transaction is too old to know whether it was committed".to_owned(),
            }),
            Fate::Open { .. } | Fate::Missing => self.undetermined(Doubt::Told {
                message: "the transaction is still open".to_owned(),
            }),
        };
    }

    /// Handles the permanent failure of the current step.
    pub fn on_failure(&mut self, error: TransactionError) {
        self.step = match (&self.step, error) {
            // Some keys were never locked, so the transaction is not committed.
            (Step::Lock, TransactionError::Call(error))
                if !self.is_repeated && error.attempts().is_conclusive =>
            {
                Step::Failed(error.into())
            }
            // A duplicate of a request that a lock rejected may still arrive after that lock is
            // gone.
            (Step::Lock | Step::Settle(_), error) if self.is_tried_at_once => {
                self.doubt = Some(error);
                Step::Ask
            }
            (Step::Commit(_), error @ TransactionError::Call(_)) => {
                self.doubt = Some(error);
                Step::Ask
            }
            (Step::Ask, error) => self.undetermined(Doubt::ConnectionLost {
                cause: match error {
                    TransactionError::Call(Error::DefinitelyNot { reason, .. }) => {
                        reason.to_string()
                    }
                    error => error.to_string(),
                },
            }),
            (_, error) => Step::Failed(error),
        };
    }

    fn undetermined(&mut self, doubt: Doubt) -> Step {
        let story = match self.doubt.take() {
            Some(TransactionError::Call(error)) => error.attempts().clone(),
            _ => AttemptLog::new(Duration::ZERO, Duration::ZERO),
        };
        let story = Box::new(story);
        Step::Failed(Error::Undetermined { doubt, story }.into())
    }
}

impl From<Refusal> for TransactionError {
    fn from(refusal: Refusal) -> TransactionError {
        match refusal {
            Refusal::Conflict(key) => TransactionError::WriteConflict { key },
            Refusal::AlreadyExists(key) => TransactionError::AlreadyExists { key },
            Refusal::RolledBack => TransactionError::RolledBack,
            Refusal::Locked(lock) => refused(format!("the key is locked by {}", lock.start)),
            Refusal::TooOld => TransactionError::TooOld,
            Refusal::Deadlock(key) => TransactionError::Deadlock { key },
            Refusal::TooEarly => refused("the commit timestamp is too early".to_owned()),
            Refusal::Other(message) => refused(message),
        }
    }
}

fn refused(message: String) -> TransactionError {
    Error::unsent(Reason::Refused { message }).into()
}

#[cfg(test)]
mod tests;
