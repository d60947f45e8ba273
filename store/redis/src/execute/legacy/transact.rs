//! Executes transactions: those of a single command, and those between `MULTI` and `EXEC`.

use bytes::Bytes;
use tinykv_client::{RawClient, Scope};
use tinykv_command::limits::COMMAND_BYTES_MAX;
use tinykv_command::steps::{Change, Expected, Step, StepList, StepsOutcome, When};
use tinykv_types::reply::Reply;

use super::parts;
use crate::cluster::refusal;
use crate::cluster::refusal::Outcome;
use crate::limits::ANSWER_BYTES_MAX;
use crate::plan::WatchedKeys;
use crate::plan::legacy::{MultiMode, Queue, QueuedCommand, ReplyFormat};

/// Executes a single command as a transaction.
pub(super) async fn execute_one(
    client: &RawClient,
    transaction: StepList,
    form: ReplyFormat,
) -> Outcome {
    match run_steps(client, transaction).await? {
        StepsOutcome::Done(outcomes) => Ok(form.reply(&outcomes)),
        StepsOutcome::Unexpected => Ok(Reply::Integer(0)),
        StepsOutcome::TooLong => Err(too_long_error()),
    }
}

/// Records the current values of `keys` in `watched`.
pub(super) async fn watch(client: &RawClient, keys: Vec<Bytes>, watched: &WatchedKeys) -> Outcome {
    match read_values(client, keys).await {
        Ok(expected) => {
            watched.0.lock().expected.extend(expected);
            Ok(Reply::OK)
        }
        Err(refusal) => {
            watched.0.lock().is_incomplete = true;
            Err(refusal)
        }
    }
}

/// Reads the current values of `keys`.
pub(super) async fn read_values(
    client: &RawClient,
    keys: Vec<Bytes>,
) -> Result<Vec<Expected>, Reply> {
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
    watched: Option<WatchedKeys>,
    multi: MultiMode,
) -> Outcome {
    let expected = match watched {
        None => Vec::new(),
        Some(watched) => {
            let seen = watched.0.lock();
            if seen.is_incomplete {
                return Err(Reply::coded_error(
                    "EXECABORT Transaction discarded because a key could not be watched.",
                ));
            }
            seen.expected.clone()
        }
    };
    let (mut steps, mut forms) = (Vec::new(), Vec::with_capacity(queue.commands.len()));
    for command in queue.commands {
        forms.push(match command {
            QueuedCommand::Answer(reply) => Err(reply),
            QueuedCommand::Steps { steps: more, form } => {
                let count = more.len();
                steps.extend(more);
                Ok((count, form))
            }
        });
    }
    let done = match multi {
        // Watched keys require a single transaction, which compares them atomically with the
        // writes.
        MultiMode::ByRegion if expected.is_empty() => parts::execute(client, steps).await?,
        _ => run_steps(client, StepList { expected, steps }).await?,
    };
    let outcomes = match done {
        StepsOutcome::Done(outcomes) => outcomes,
        StepsOutcome::Unexpected => return Ok(Reply::NullArray),
        StepsOutcome::TooLong => return Err(too_long_error()),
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
        .map_err(refusal::from_steps_error)
}

pub(super) fn too_long_error() -> Reply {
    Reply::error(format!(
        "the values that are read and written take more than {ANSWER_BYTES_MAX} bytes; nothing was \
         done"
    ))
}
