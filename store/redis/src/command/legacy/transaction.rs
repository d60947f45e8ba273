//! `MULTI`, `EXEC` and `WATCH`.
//!
//! Commands after `MULTI` are planned immediately and queued as steps ([`Queue`]), which `EXEC`
//! submits as one call. A command that is not allowed in a transaction marks it as failed, and
//! `EXEC` then executes nothing.

use bytes::Bytes;
use tinykv_command::limits::{COMMAND_BYTES_MAX, STEPS_MAX};
use tinykv_command::steps::Step;

use super::steps::{self, Form};
use super::{Action, Arguments, Call, Plan, Reply, Session};
use crate::command::table::Spec;
use crate::splitter::ARGUMENT_COST_BYTES;

/// The connection commands that have no side effects and may therefore be queued.
const HARMLESS: [&str; 2] = ["ping", "echo"];

/// The queued commands of an open transaction.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Queue {
    /// The commands, in the order received.
    pub(crate) commands: Vec<Queued>,
    /// Whether a command was rejected, which makes `EXEC` fail.
    is_spoilt: bool,
    /// Memory used by the commands.
    bytes: usize,
    /// Total number of steps.
    steps: usize,
}

/// A queued command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Queued {
    /// A command whose reply is already known.
    Answer(Reply),
    /// A command that executes steps.
    Steps {
        steps: Vec<Step>,
        /// The form of the reply.
        form: Form,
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
            Queued::Answer(_) => &[][..],
            Queued::Steps { steps, .. } => &steps[..],
        })
    }

    /// Marks the transaction as failed and drops its commands, which will never run.
    pub(crate) fn spoil(&mut self) {
        *self = Queue {
            is_spoilt: true,
            ..Queue::default()
        };
    }
}

/// Adds a command to the open transaction.
pub(super) fn queue(spec: &Spec, arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let may_be_part =
        matches!(spec.group, "string" | "generic" | "scripting") || HARMLESS.contains(&spec.name);
    let planned = match spec.name {
        // A queued `UNWATCH` has no effect: `EXEC` checks the watched keys before it would run.
        "unwatch" => Some(Ok(Action::Answer(Reply::Simple("OK")))),
        _ => may_be_part.then(|| (spec.plan)(arguments, session)),
    };
    let queued = match planned {
        Some(Ok(Action::Answer(reply)) | Err(reply)) => Some(Queued::Answer(reply)),
        Some(Ok(Action::Call(call))) => {
            steps::steps(call).map(|(steps, form)| Queued::Steps { steps, form })
        }
        _ => None,
    };
    let Some(queued) = queued else {
        session.spoil();
        let name = spec.name;
        let text = format!("'{name}' cannot be part of a transaction, which is now aborted");
        return Err(Reply::error(text));
    };
    let size = arguments
        .words
        .iter()
        .map(|word| word.len() + ARGUMENT_COST_BYTES);
    let queue = session.queue.get_or_insert_default();
    queue.bytes += ARGUMENT_COST_BYTES + size.sum::<usize>();
    queue.steps += match &queued {
        Queued::Answer(_) => 1,
        Queued::Steps { steps, .. } => steps.len(),
    };
    if queue.bytes > COMMAND_BYTES_MAX || queue.steps > STEPS_MAX {
        session.spoil();
        return Err(Reply::error(format!(
            "the transaction is too long and is aborted: the limits are {COMMAND_BYTES_MAX} \
             bytes and {STEPS_MAX} steps"
        )));
    }
    match queue.is_spoilt {
        true => queue.spoil(),
        false => queue.commands.push(queued),
    }
    Ok(Action::Answer(Reply::Simple("QUEUED")))
}

pub(super) fn multi(_: &Arguments<'_>, session: &mut Session) -> Plan {
    if session.queue.is_some() {
        return Err(Reply::error("MULTI calls can not be nested"));
    }
    session.queue = Some(Queue::default());
    Ok(Action::Answer(Reply::Simple("OK")))
}

pub(super) fn exec(_: &Arguments<'_>, session: &mut Session) -> Plan {
    let Some(queue) = session.queue.take() else {
        return Err(Reply::error("EXEC without MULTI"));
    };
    let watched = session.watched.take();
    if queue.is_spoilt {
        return Err(Reply::Error(
            "EXECABORT Transaction discarded because of previous errors.".to_owned(),
        ));
    }
    Ok(Action::Call(Call::Execute { queue, watched }))
}

pub(super) fn watch(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    if session.queue.is_some() {
        return Err(Reply::error("WATCH inside MULTI is not allowed"));
    }
    let keys = arguments.keys()?;
    let watched = session.watched.get_or_insert_default().clone();
    Ok(Action::Call(Call::Watch { keys, watched }))
}
