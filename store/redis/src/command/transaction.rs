//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.
//!
//! What is sent behind `MULTI` is planned at once and kept as steps ([`Queue`]); `EXEC` hands them over as
//! one call. A command that cannot be part of a transaction spoils it: `EXEC` then does nothing.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_command::limits::{COMMAND_BYTES_MAX, TRANSACTION_STEPS_MAX};
use tinykv_command::transaction::{Expected, Step};

use super::steps::{self, Form};
use super::table::Spec;
use super::{Action, Arguments, Call, Reply, Session};
use crate::splitter::ARGUMENT_COST_BYTES;

type Plan = Result<Action, Reply>;

/// Commands that are carried out inside a transaction rather than being part of it.
pub(super) const IMMEDIATE: [&str; 6] = ["multi", "exec", "discard", "watch", "reset", "quit"];

/// Commands about the connection that only answer, and so may be part of a transaction.
const HARMLESS: [&str; 2] = ["ping", "echo"];

/// The commands of a transaction that is not complete.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Queue {
    /// In order.
    pub(crate) commands: Vec<Queued>,
    /// Whether one was refused.
    is_spoilt: bool,
    /// What the commands take in memory.
    bytes: usize,
    /// Steps of all commands.
    steps: usize,
}

/// One command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Queued {
    /// Its answer is known.
    Answer(Reply),
    /// It takes steps.
    Steps {
        /// Which.
        steps: Vec<Step>,
        /// How they are answered.
        form: Form,
    },
}

/// Keys as they were when they were watched. Shared by the connection and the calls under way.
#[derive(Clone, Debug, Default)]
pub(crate) struct Watched(pub(crate) Arc<Mutex<Seen>>);

/// See [`Watched`].
#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// What the keys were.
    pub(crate) expected: Vec<Expected>,
    /// Whether a key could not be read.
    pub(crate) is_incomplete: bool,
}

impl PartialEq for Watched {
    fn eq(&self, other: &Watched) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Watched {}

impl Queue {
    /// What it takes in memory.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The keys of its steps.
    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.steps().flat_map(Step::keys)
    }

    /// The steps of all its commands.
    pub(crate) fn steps(&self) -> impl Iterator<Item = &Step> {
        self.commands.iter().flat_map(|command| match command {
            Queued::Answer(_) => &[][..],
            Queued::Steps { steps, .. } => &steps[..],
        })
    }

    /// It will not be carried out, so nothing of it is kept.
    pub(super) fn spoil(&mut self) {
        *self = Queue {
            is_spoilt: true,
            ..Queue::default()
        };
    }
}

/// Makes a command part of the transaction.
pub(super) fn queue(spec: &Spec, arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let may_be_part =
        matches!(spec.group, "string" | "generic" | "scripting") || HARMLESS.contains(&spec.name);
    let planned = match spec.name {
        // `EXEC` has looked at the watched keys by then.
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
        let told = format!("'{name}' cannot be part of a transaction, which is not carried out");
        return Err(Reply::error(told));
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
    if queue.bytes > COMMAND_BYTES_MAX || queue.steps > TRANSACTION_STEPS_MAX {
        session.spoil();
        return Err(Reply::error(format!(
            "the transaction is too long and is not carried out: it may take {COMMAND_BYTES_MAX} \
             bytes and {TRANSACTION_STEPS_MAX} steps"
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

/// An `EXEC` that is refused ends the transaction.
pub(super) fn abort(session: &mut Session, refusal: Reply) -> Reply {
    (session.queue, session.watched) = (None, None);
    match refusal {
        Reply::Error(text) => {
            let why = text.strip_prefix("ERR ").unwrap_or(&text);
            Reply::Error(format!("EXECABORT Transaction discarded because of: {why}"))
        }
        other => other,
    }
}

pub(super) fn discard(_: &Arguments<'_>, session: &mut Session) -> Plan {
    if session.queue.take().is_none() {
        return Err(Reply::error("DISCARD without MULTI"));
    }
    session.watched = None;
    Ok(Action::Answer(Reply::Simple("OK")))
}

pub(super) fn watch(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    if session.queue.is_some() {
        return Err(Reply::error("WATCH inside MULTI is not allowed"));
    }
    let keys = arguments.keys()?;
    let watched = session.watched.get_or_insert_default().clone();
    Ok(Action::Call(Call::Watch { keys, watched }))
}

pub(super) fn unwatch(_: &Arguments<'_>, session: &mut Session) -> Plan {
    session.watched = None;
    Ok(Action::Answer(Reply::Simple("OK")))
}
