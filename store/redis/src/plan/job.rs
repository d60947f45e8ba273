//! Jobs: the commands that run as units, and the batches in which they share a call.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tinykv_keys::Database;
use tinykv_types::commands;
use tinykv_types::script::ScriptId;
use tinykv_types::unit::Message;

use super::{Action, Call, WatchedKeys, direct};
use crate::cluster::units::CALL_BYTES_MAX;
use crate::protocol::parser::ARGUMENT_COST_BYTES;

/// A command that is sent to leaders as units, or keeps its place among them.
#[derive(Debug, PartialEq)]
pub(crate) enum Job {
    /// A command that never waits.
    Command(Command),
    /// A command that may wait for an element.
    Blocking(Command),
    /// `EXEC`.
    Transaction(Transaction),
    /// `WATCH`, with raw keys.
    Watch {
        keys: Vec<Bytes>,
        watched: WatchedKeys,
    },
    /// `PUBLISH` or `SPUBLISH`.
    Publish(Message),
}

/// A command that a leader executes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Command {
    pub(crate) words: Vec<Bytes>,
    pub(crate) database: Database,
    /// The script of an `EVALSHA`, with its text if the client sent `EVAL`.
    pub(crate) script: Option<Box<(ScriptId, Option<Bytes>)>>,
}

/// The commands of an `EXEC`.
#[derive(Debug, PartialEq)]
pub(crate) struct Transaction {
    pub(crate) items: Vec<Item>,
    pub(crate) watched: Option<WatchedKeys>,
    /// The memory used by the commands.
    pub(crate) bytes: usize,
    /// Set once all commands have run.
    pub(crate) has_run: Arc<OnceLock<()>>,
}

/// A command in a transaction.
#[derive(Debug, PartialEq)]
pub(crate) enum Item {
    /// A command of the unit.
    Command(Command),
    /// A command that this store executes after the commit.
    Action(Box<Action>),
}

impl Command {
    pub(crate) fn new(words: Vec<Bytes>, database: Database) -> Command {
        Command {
            words,
            database,
            script: None,
        }
    }

    /// Returns whether the command publishes a message, or runs a script that might.
    pub(crate) fn may_publish(&self) -> bool {
        self.script.is_some() || self.is_any_of(&["fcall", "fcall_ro", "publish", "spublish"])
    }

    /// Returns whether the command has one of these lowercase names.
    pub(crate) fn is_any_of(&self, names: &[&str]) -> bool {
        super::is_among(&self.words[0], names)
    }
}

impl Item {
    pub(crate) fn command(&self) -> Option<&Command> {
        match self {
            Item::Command(command) => Some(command),
            Item::Action(_) => None,
        }
    }

    pub(crate) fn call(&self) -> Option<&Call> {
        match self {
            Item::Action(action) if let Action::Call(call) = &**action => Some(call),
            _ => None,
        }
    }
}

impl Job {
    /// Returns the memory used by the job's words.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Job::Command(command) | Job::Blocking(command) => {
                let script = command.script.as_ref().and_then(|it| it.1.as_ref());
                words_memory_bytes(&command.words) + script.map_or(0, Bytes::len)
            }
            Job::Transaction(transaction) => transaction.bytes,
            Job::Watch { keys, .. } => words_memory_bytes(keys),
            Job::Publish(it) => it.channel.len() + it.payload.len() + 2 * ARGUMENT_COST_BYTES,
        }
    }

    /// Returns whether the job can run again without any effect.
    pub(crate) fn only_reads(&self) -> bool {
        matches!(self, Job::Command(it) if commands::find(&it.words[0]).is_some_and(|spec| spec.flags.contains(&"readonly")))
    }

    /// Returns whether the job can share a call with its neighbours.
    pub(crate) fn is_batchable(&self) -> bool {
        match self {
            Job::Command(_) | Job::Publish(_) => true,
            Job::Transaction(it) => it.items.iter().all(|item| item.call().is_none()),
            Job::Blocking(_) | Job::Watch { .. } => false,
        }
    }

    /// Returns a job for each of the leading calls that can run together. Returns none if the first call is no
    /// job and runs alone, because it is then cheaper as it is.
    ///
    /// Direct reads before the first write or after the last job stay apart from the writes. A receipt would
    /// otherwise hold their replies, which could not be postponed either.
    pub(crate) fn batch<'a>(calls: impl Iterator<Item = &'a Call>) -> Vec<Arc<Job>> {
        let mut calls = calls.peekable();
        let Some(first) = calls.next() else {
            return Vec::new();
        };
        let first_job = match first {
            Call::Job(job) if !job.is_batchable() => return vec![Arc::clone(job)],
            Call::Job(job) => Arc::clone(job),
            _ if calls.peek().is_some()
                && let Some(job) = Job::batchable(first) =>
            {
                job
            }
            _ => return Vec::new(),
        };
        let (only_reads, mut has_write) = (first.point_reads().is_some(), !first_job.only_reads());
        let (mut bytes, mut jobs, mut length) = (first_job.bytes(), vec![first_job], 1);
        for (call, job) in calls.map_while(|call| Some((call, Job::batchable(call)?))) {
            bytes += job.bytes();
            has_write = has_write || !job.only_reads();
            if bytes > CALL_BYTES_MAX || (only_reads && has_write) {
                break;
            }
            jobs.push(job);
            if !has_write || call.point_reads().is_none() {
                length = jobs.len();
            }
        }
        let is_alone = length == 1 && !matches!(first, Call::Job(_));
        jobs.truncate(if is_alone { 0 } else { length });
        jobs
    }

    /// Returns the job of a call that can run together with its neighbours.
    fn batchable(call: &Call) -> Option<Arc<Job>> {
        match call {
            Call::Job(job) => job.is_batchable().then(|| Arc::clone(job)),
            _ => Some(Arc::new(Job::Command(direct::command_of(call)?))),
        }
    }
}

impl From<Job> for Action {
    fn from(job: Job) -> Action {
        Action::Call(Call::Job(Arc::new(job)))
    }
}

/// Returns the memory used by a command's words.
pub(crate) fn words_memory_bytes(words: &[Bytes]) -> usize {
    words
        .iter()
        .map(|word| word.len() + ARGUMENT_COST_BYTES)
        .sum()
}
