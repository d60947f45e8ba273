//! The decisions: pure functions from what is stored and a command to what is written and answered.
//!
//! A command is carried out as a whole, or refused and writes nothing. Clients send everything again
//! whose answer they miss, perhaps much later and in another order, so each decision looks first at what
//! the transaction itself has left: the answer to a repeated command is the first one.

mod finish;
mod prewrite;
mod reserve;
mod status;

use crate::Timestamp;
use crate::answer::{Answer, Refusal};
use crate::command::Command;
use crate::slot::Slot;
use crate::write::{Write, Writes};

/// A command that is carried out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// What its client is told.
    pub answer: Answer,
    /// What it changes.
    pub writes: Vec<Write>,
}

impl Decision {
    fn new(answer: Answer, writes: Writes) -> Decision {
        let writes = writes.0;
        Decision { answer, writes }
    }
}

/// Decides a command from the slots of its keys, in the order of [`Command::keys`].
///
/// # Errors
/// Why it is refused: locks of others on any number of its keys, or one other reason.
pub fn decide(command: &Command, slots: &[Slot]) -> Result<Decision, Vec<Refusal>> {
    check_timestamps(command).map_err(one)?;
    match command {
        Command::Prewrite(prewrite) => prewrite::decide(prewrite, slots),
        Command::Commit { commit, .. } => finish::commit(*commit, slots).map_err(one),
        Command::RollBack { .. } => finish::roll_back(slots).map_err(one),
        Command::Resolve { commit, .. } => finish::resolve(*commit, slots).map_err(one),
        Command::LockKeys(lock) => reserve::lock(lock, slots),
        Command::UnlockKeys { for_update, .. } => Ok(reserve::unlock(*for_update, slots)),
        Command::Heartbeat { ttl_ms, .. } => status::heartbeat(*ttl_ms, &slots[0]).map_err(one),
        Command::CheckStatus(check) => status::check(check, &slots[0]).map_err(one),
        Command::CheckSecondaries { .. } => Ok(status::secondaries(slots)),
    }
}

/// No transaction begins at "none" or "newest", and none commits before it began.
fn check_timestamps(command: &Command) -> Result<(), Refusal> {
    let (start, commit) = (command.start(), command.commit());
    let is_commit = |commit: Timestamp| commit.is_point() && commit > start;
    match start.is_point() && commit.is_none_or(is_commit) {
        true => Ok(()),
        false => Err(Refusal::Timestamps {
            start,
            commit: commit.unwrap_or(Timestamp::MAX),
        }),
    }
}

fn one(refusal: Refusal) -> Vec<Refusal> {
    vec![refusal]
}

/// Puts the outcomes of all keys together: the locks of others are told all at once, so that a client can
/// resolve them in one go; of other reasons the first is told alone.
fn together<T>(outcomes: impl Iterator<Item = Result<T, Refusal>>) -> Result<Vec<T>, Vec<Refusal>> {
    let (mut passed, mut locked) = (Vec::new(), Vec::new());
    for outcome in outcomes {
        match outcome {
            Ok(outcome) => passed.push(outcome),
            Err(refusal @ Refusal::Locked { .. }) => locked.push(refusal),
            Err(refusal) => return Err(one(refusal)),
        }
    }
    match locked.is_empty() {
        true => Ok(passed),
        false => Err(locked),
    }
}
