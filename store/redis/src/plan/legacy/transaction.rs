//! `MULTI`, `EXEC` and `WATCH`.
//!
//! Commands after `MULTI` are planned immediately and queued as steps ([`Queue`]), which `EXEC`
//! submits as one call. A command that is not allowed in a transaction marks it as failed, and
//! `EXEC` then executes nothing.

use bytes::Bytes;
use tinykv_command::limits::{COMMAND_BYTES_MAX, STEPS_MAX};
use tinykv_command::steps::Step;
use tinykv_types::commands::Spec;

use super::steps::{self, ReplyFormat};
use super::{Action, Arguments, LegacyCall, Plan, Planner, Reply, Session};
use crate::protocol::parser::ARGUMENT_COST_BYTES;

/// The connection commands that have no side effects and may therefore be queued.
const SIDE_EFFECT_FREE: [&str; 2] = ["ping", "echo"];

/// The queued commands of an open transaction.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Queue {
    /// The commands, in the order received.
    pub(crate) commands: Vec<QueuedCommand>,
    /// Whether a command was rejected, which makes `EXEC` fail.
    is_aborted: bool,
    /// Memory used by the commands.
    bytes: usize,
    /// Total number of steps.
    steps: usize,
}

/// A queued command.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum QueuedCommand {
    /// A command whose reply is already known.
    Answer(Reply),
    /// A command that executes steps.
    Steps {
        steps: Vec<Step>,
        /// The form of the reply.
        form: ReplyFormat,
    },
}

impl Queue {
    /// Returns the memory used by the queued commands.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the keys of all queued steps.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.steps().flat_map(Step::keys)
    }

    /// Returns the steps of all queued commands.
    pub(crate) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.commands.iter().flat_map(|command| match command {
            QueuedCommand::Answer(_) => &[][..],
            QueuedCommand::Steps { steps, .. } => &steps[..],
        })
    }

    /// Marks the transaction as failed and drops its commands, which will never run.
    pub(crate) fn mark_aborted(&mut self) {
        *self = Queue {
            is_aborted: true,
            ..Queue::default()
        };
    }
}

/// Adds a command to the open transaction.
pub(super) fn queue(
    spec: &Spec,
    planner: Planner,
    arguments: &Arguments<'_>,
    session: &mut Session,
) -> Plan {
    let may_be_part = matches!(spec.group, "string" | "generic" | "scripting")
        || SIDE_EFFECT_FREE.contains(&spec.name);
    let planned = match spec.name {
        // A queued `UNWATCH` has no effect: `EXEC` checks the watched keys before it would run.
        "unwatch" => Some(Ok(Action::Answer(Reply::OK))),
        _ => may_be_part.then(|| planner(arguments, session)),
    };
    let queued = match planned {
        Some(Ok(Action::Answer(reply)) | Err(reply)) => Some(QueuedCommand::Answer(reply)),
        Some(Ok(Action::Call(call))) => {
            steps::steps(call).map(|(steps, form)| QueuedCommand::Steps { steps, form })
        }
        _ => None,
    };
    let Some(queued) = queued else {
        session.abort_transaction();
        let name = spec.name;
        let text = format!("'{name}' cannot be part of a transaction, which is now aborted");
        return Err(Reply::error(text));
    };
    let size = arguments
        .words
        .iter()
        .map(|word| word.len() + ARGUMENT_COST_BYTES);
    let queue = session.legacy.queue.get_or_insert_default();
    queue.bytes += ARGUMENT_COST_BYTES + size.sum::<usize>();
    queue.steps += match &queued {
        QueuedCommand::Answer(_) => 1,
        QueuedCommand::Steps { steps, .. } => steps.len(),
    };
    if queue.bytes > COMMAND_BYTES_MAX || queue.steps > STEPS_MAX {
        session.abort_transaction();
        return Err(Reply::error(format!(
            "the transaction is too long and is aborted: the limits are {COMMAND_BYTES_MAX} \
             bytes and {STEPS_MAX} steps"
        )));
    }
    if queue.is_aborted {
        queue.mark_aborted()
    } else {
        queue.commands.push(queued)
    }
    Ok(Action::Answer(Reply::simple("QUEUED")))
}

pub(super) fn multi(_: &Arguments<'_>, session: &mut Session) -> Plan {
    if session.legacy.queue.is_some() {
        return Err(Reply::error("MULTI calls can not be nested"));
    }
    session.legacy.queue = Some(Queue::default());
    Ok(Action::Answer(Reply::OK))
}

pub(super) fn exec(_: &Arguments<'_>, session: &mut Session) -> Plan {
    let Some(queue) = session.legacy.queue.take() else {
        return Err(Reply::error("EXEC without MULTI"));
    };
    let watched = session.watched.take();
    if queue.is_aborted {
        return Err(Reply::coded_error(
            "EXECABORT Transaction discarded because of previous errors.",
        ));
    }
    Ok(LegacyCall::Execute { queue, watched }.into())
}

pub(super) fn watch(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    if session.legacy.queue.is_some() {
        return Err(Reply::error("WATCH inside MULTI is not allowed"));
    }
    let keys = arguments.keys()?;
    let watched = session.watched.get_or_insert_default().clone();
    Ok(LegacyCall::Watch { keys, watched }.into())
}
