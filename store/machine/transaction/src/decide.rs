//! Pure functions that map the stored records and a command to writes and a result.
//!
//! A command either executes completely, or is rejected and writes nothing. Clients resend requests
//! whose response they miss, possibly much later and out of order. Each decision therefore first
//! checks the transaction's own records, so that a repeated command gets its original result.

mod finish;
mod pessimistic;
mod prewrite;
mod status;

use crate::Timestamp;
use crate::answer::{Answer, Refusal};
use crate::command::Command;
use crate::slot::Slot;
use crate::write::{Write, Writes};

/// The outcome of an accepted command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The result to return to the client.
    pub answer: Answer,
    /// The writes to apply.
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
/// The reasons for the rejection: either other transactions' locks on one or more keys, or a single
/// other reason.
pub fn decide(command: &Command, slots: &[Slot]) -> Result<Decision, Vec<Refusal>> {
    check_timestamps(command).map_err(single_refusal)?;
    match command {
        Command::Prewrite(prewrite) => prewrite::decide(prewrite, slots),
        Command::Commit { commit, .. } => finish::commit(*commit, slots).map_err(single_refusal),
        Command::RollBack { .. } => finish::roll_back(slots).map_err(single_refusal),
        Command::Resolve { commit, .. } => finish::resolve(*commit, slots).map_err(single_refusal),
        Command::LockKeys(lock) => pessimistic::lock(lock, slots),
        Command::UnlockKeys { for_update, .. } => Ok(pessimistic::unlock(*for_update, slots)),
        Command::Heartbeat { ttl_ms, .. } => {
            status::heartbeat(*ttl_ms, &slots[0]).map_err(single_refusal)
        }
        Command::CheckStatus(check) => status::check(check, &slots[0]).map_err(single_refusal),
        Command::CheckSecondaries { .. } => Ok(status::check_secondaries(slots)),
    }
}

/// Checks that the start and commit timestamps are neither zero nor `MAX`, and that the commit is
/// after the start.
fn check_timestamps(command: &Command) -> Result<(), Refusal> {
    let (start, commit) = (command.start(), command.commit());
    let is_commit = |commit: Timestamp| commit.is_valid() && commit > start;
    if start.is_valid() && commit.is_none_or(is_commit) {
        Ok(())
    } else {
        Err(Refusal::Timestamps {
            start,
            commit: commit.unwrap_or(Timestamp::MAX),
        })
    }
}

fn single_refusal(refusal: Refusal) -> Vec<Refusal> {
    vec![refusal]
}

/// Combines the outcomes of all keys. Other transactions' locks are returned together, so that the
/// client can resolve them in one batch. For any other error, only the first is returned.
fn combine_outcomes<T>(
    outcomes: impl Iterator<Item = Result<T, Refusal>>,
) -> Result<Vec<T>, Vec<Refusal>> {
    let (mut passed, mut locked) = (Vec::new(), Vec::new());
    for outcome in outcomes {
        match outcome {
            Ok(outcome) => passed.push(outcome),
            Err(refusal @ Refusal::Locked { .. }) => locked.push(refusal),
            Err(refusal) => return Err(single_refusal(refusal)),
        }
    }
    if locked.is_empty() {
        Ok(passed)
    } else {
        Err(locked)
    }
}
