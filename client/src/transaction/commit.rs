//! The steps of a commit.
//!
//! If all keys are in one region, its leader commits them at once and says when. Otherwise every key is locked
//! first, together with its new value. A small transaction is committed as soon as all its locks are there, at the
//! latest of the times that its leaders chose. For a large one a commit timestamp is drawn, and the primary
//! key is committed at it: that decides the transaction, and the other keys follow. A commit whose answer was
//! lost is asked about, and the question decides: if the primary key is not committed by then, it never will
//! be. So a program learns what became of its transaction unless the region of the primary key cannot be
//! reached.

use std::time::Duration;

use bytes::Bytes;
use tinykv_mutants::{Mutant, planted};

use super::fate::{Fate, Lock};
use super::{Timestamp, TransactionError};
use crate::attempts::AttemptLog;
use crate::error::{Doubt, Error, Reason};

/// Most keys that are committed at once: each of them is looked up when the region applies it.
const KEYS_AT_ONCE_MAX: usize = 1_024;

/// Whether a request with so many of a transaction's keys can commit it at once.
pub(crate) fn is_whole(keys: usize, all: usize) -> bool {
    keys == all && keys <= KEYS_AT_ONCE_MAX
}

/// Whether a transaction with these keys commits asynchronously. The lock of its primary key lists them all.
pub(crate) fn is_small(keys: &[Bytes]) -> bool {
    keys.len() <= 256 && keys.iter().map(Bytes::len).sum::<usize>() <= 4 << 10
}

/// Why a store refuses a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Another transaction has locked it.
    Locked(Lock),
    /// Another transaction has committed it since this one began.
    Conflict(Bytes),
    /// The transaction is over.
    RolledBack,
    /// It has a value.
    AlreadyExists(Bytes),
    /// The commit timestamp is earlier than a reader was told.
    TooEarly,
    /// The transaction began before the safe point.
    TooOld,
    /// The transaction waits for one that waits for it.
    Deadlock(Bytes),
    /// Anything else: for people alone.
    Other(String),
}

/// What to do next. Each is answered by the method that its description names.
#[derive(Clone, Debug, Default)]
pub enum Step {
    /// Lock the keys that are not locked yet; [`Commit::on_locked`].
    #[default]
    Lock,
    /// Have the transactions that hold these locks finished, or wait for them; [`Commit::on_settled`].
    Settle(Vec<Lock>),
    /// Draw a timestamp; [`Commit::on_drawn`].
    Draw,
    /// Commit the primary key at this time; [`Commit::on_answer`].
    Commit(Timestamp),
    /// Ask what became of the transaction, and end it if it is open; [`Commit::on_fate`].
    Ask,
    /// Nothing: it is committed at this time. The other keys follow.
    Committed(Timestamp),
    /// Nothing: it failed. Unless that is undetermined, its locks can go.
    Failed(TransactionError),
}

/// A commit on its way.
#[derive(Debug, Default)]
pub struct Commit {
    step: Step,
    /// The failure that stands if the transaction turns out not to be committed.
    doubt: Option<TransactionError>,
    /// Whether locking the keys may have committed them.
    is_tried_at_once: bool,
    /// Whether the keys are being locked for the second time, or later.
    is_repeated: bool,
}

impl Commit {
    /// What to do now.
    pub fn step(&self) -> Step {
        self.step.clone()
    }

    /// The stores have answered; keys about which nothing is said are locked.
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
        self.step = match locks.is_empty() {
            true => Step::Draw,
            false => Step::Settle(locks),
        };
    }

    /// The keys are about to be locked, by a request that may commit them at once.
    pub fn on_tried_at_once(&mut self) {
        self.is_tried_at_once = true;
    }

    /// Locking the keys has committed them.
    pub fn on_committed(&mut self, commit: Timestamp) {
        self.step = Step::Committed(commit);
    }

    /// The locks that were in the way are gone, or may be.
    pub fn on_settled(&mut self) {
        self.is_repeated = true;
        self.step = Step::Lock;
    }

    /// Placement has given out the commit timestamp.
    pub fn on_drawn(&mut self, timestamp: Timestamp) {
        self.step = match planted(Mutant::SecondariesFirst) {
            false => Step::Commit(timestamp),
            true => Step::Committed(timestamp),
        };
    }

    /// The store has answered the commit of the primary key.
    pub fn on_answer(&mut self, answer: Result<Timestamp, Refusal>) {
        self.step = match answer {
            Ok(commit) => Step::Committed(commit),
            Err(Refusal::TooEarly) => Step::Draw,
            // There is no lock. Either a reader found it expired, or the store has forgotten.
            Err(_) => Step::Ask,
        };
    }

    /// The primary key has said what became of the transaction.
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

    /// A call or a wait of the present step has failed for good.
    pub fn on_failure(&mut self, error: TransactionError) {
        self.step = match (&self.step, error) {
            // Some keys were never locked, so the transaction is not committed.
            (Step::Lock, TransactionError::Call(error))
                if !self.is_repeated && error.attempts().is_conclusive =>
            {
                Step::Failed(error.into())
            }
            // A copy of a request that was refused for a lock may still arrive, after that lock has gone.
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
    Error::before(Reason::Refused { message }).into()
}

#[cfg(test)]
mod tests;
