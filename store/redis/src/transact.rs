//! Executes transactions: those of a single command, and those between `MULTI` and `EXEC`.

use std::fmt;

use bytes::Bytes;
use clap::ValueEnum;
use tinykv_client::Scope;
use tinykv_client::{RawClient, StepsError};
use tinykv_command::limits::COMMAND_BYTES_MAX;
use tinykv_command::steps::{Change, Expected, Step, StepList, StepsOutcome, When};

use super::command::{Form, Queue, Queued, Watched};
use super::limits::ANSWER_BYTES_MAX;
use super::parts;
use super::perform::{Outcome, refused};
use super::reply::Reply;

/// The execution mode for a Redis transaction whose keys span several regions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Multi {
    /// The whole transaction is atomic.
    #[default]
    Whole,
    /// Each region's part is atomic on its own; with watched keys, the whole transaction is atomic.
    ByRegion,
}

/// Formats the mode as its command-line value.
impl fmt::Display for Multi {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Multi::Whole => "whole",
            Multi::ByRegion => "by-region",
        })
    }
}

/// Executes a single command as a transaction.
pub(super) async fn one(client: &RawClient, transaction: StepList, form: Form) -> Outcome {
    match run_steps(client, transaction).await? {
        StepsOutcome::Done(outcomes) => Ok(form.reply(&outcomes)),
        StepsOutcome::Unexpected => Ok(Reply::Integer(0)),
        StepsOutcome::TooLong => Err(too_long()),
    }
}

/// Records the current values of `keys` in `watched`.
pub(super) async fn watch(client: &RawClient, keys: Vec<Bytes>, watched: &Watched) -> Outcome {
    match look(client, keys).await {
        Ok(expected) => {
            watched.0.lock().expected.extend(expected);
            Ok(Reply::Simple("OK"))
        }
        Err(refusal) => {
            watched.0.lock().is_incomplete = true;
            Err(refusal)
        }
    }
}

/// Reads the current values of `keys`.
async fn look(client: &RawClient, keys: Vec<Bytes>) -> Result<Vec<Expected>, Reply> {
    let mut expected = Vec::with_capacity(keys.len());
    let mut bytes = 0;
    for key in keys {
        let look = StepList::one(Step {
            key: key.clone(),
            when: When::Always,
            change: Change::Read,
            returns_payload: true,
        });
        let value = match run_steps(client, look).await? {
            StepsOutcome::Done(outcomes) => outcomes.into_iter().flatten().next(),
            StepsOutcome::Unexpected | StepsOutcome::TooLong => None,
        };
        let value = value.and_then(|outcome| outcome.previous);
        bytes += value.as_ref().map_or(0, |value| value.payload.len());
        if bytes > COMMAND_BYTES_MAX {
            return Err(Reply::error(format!(
                "the values of the watched keys take more than {COMMAND_BYTES_MAX} bytes"
            )));
        }
        expected.push(Expected { key, value });
    }
    Ok(expected)
}

/// Executes the queued commands: atomically, unless the mode is by-region and no keys are watched.
pub(super) async fn execute(
    client: &RawClient,
    queue: Queue,
    watched: Option<Watched>,
    multi: Multi,
) -> Outcome {
    let expected = match watched {
        None => Vec::new(),
        Some(watched) => {
            let mut seen = watched.0.lock();
            if seen.is_incomplete {
                return Err(Reply::Error(
                    "EXECABORT Transaction discarded because a key could not be watched."
                        .to_owned(),
                ));
            }
            std::mem::take(&mut seen.expected)
        }
    };
    let (mut steps, mut forms) = (Vec::new(), Vec::with_capacity(queue.commands.len()));
    for command in queue.commands {
        forms.push(match command {
            Queued::Answer(reply) => Err(reply),
            Queued::Steps { steps: more, form } => {
                let count = more.len();
                steps.extend(more);
                Ok((count, form))
            }
        });
    }
    let done = match multi {
        // Watched keys require a single transaction, which compares them atomically with the
        // writes.
        Multi::ByRegion if expected.is_empty() => parts::execute(client, steps).await?,
        _ => run_steps(client, StepList { expected, steps }).await?,
    };
    let outcomes = match done {
        StepsOutcome::Done(outcomes) => outcomes,
        StepsOutcome::Unexpected => return Ok(Reply::NullArray),
        StepsOutcome::TooLong => return Err(too_long()),
    };
    let mut rest = &outcomes[..];
    let replies = forms.into_iter().map(|form| match form {
        Err(reply) => reply,
        Ok((count, form)) => {
            let (own, behind) = rest.split_at(count.min(rest.len()));
            rest = behind;
            form.reply(own)
        }
    });
    Ok(Reply::Array(replies.collect()))
}

/// Executes a transaction atomically, across any number of regions.
async fn run_steps(client: &RawClient, transaction: StepList) -> Result<StepsOutcome, Reply> {
    client
        .steps(transaction, Scope::AnyRegions)
        .await
        .map_err(steps_refused)
}

pub(super) fn too_long() -> Reply {
    Reply::error(format!(
        "the values that are read and written take more than {ANSWER_BYTES_MAX} bytes; nothing was \
         done"
    ))
}

pub(super) fn steps_refused(error: StepsError) -> Reply {
    match error {
        StepsError::Call(error) => refused(error),
        StepsError::Apart(keys) => {
            let [one, other] = keys.map(|key| key.escape_ascii().to_string());
            Reply::Error(format!(
                "CROSSSLOT nothing was done: '{one}' and '{other}' are in different regions, \
                 which needs cluster version 4: run `tinykv-ctl config set cluster_version 4`, or \
                 give the keys a common prefix with a tag in braces"
            ))
        }
    }
}
