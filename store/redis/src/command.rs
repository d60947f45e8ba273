//! Plans commands: turns a command's words into either an immediate reply or a call.
//!
//! This module does no I/O. It validates names, argument counts, options and numbers in the same
//! order as Redis and with the same error messages. The remaining work is a [`Call`], which for
//! most commands maps to a single client call.

mod commands;
mod connection;
mod expiry;
mod keys;
mod missing;
mod scripting;
mod server;
mod steps;
mod strings;
mod table;
mod transaction;
mod updates;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::PutOptions;
use tinykv_command::steps::{Step, StepList};

use super::lcs::Wanted;
use super::number;
use super::reply::{Protocol, Reply};
use super::scripts::Scripts;

pub(super) use server::{Facts, Sections};
pub(super) use steps::{Form, part};
pub(super) use table::UNKNOWN;
pub(super) use transaction::{Queue, Queued, Watched};

/// Maximum length in bytes of a connection name, and of the text that an error echoes from an
/// unknown command.
const TOLD_BYTES_MAX: usize = 128;

/// The state that a connection's commands have set.
#[derive(Debug, Default)]
pub(super) struct Session {
    /// The connection id, unique within this process.
    pub(super) id: u64,
    /// The connection's name; empty until the client sets one.
    pub(super) name: Bytes,
    /// The authenticated user.
    pub(super) user: Option<String>,
    /// The most recently requested protocol version.
    pub(super) protocol: Protocol,
    /// The commands queued since `MULTI`, until `EXEC` or `DISCARD`.
    pub(super) queue: Option<Queue>,
    /// The keys watched since the last transaction, if any.
    pub(super) watched: Option<Watched>,
    /// Whether the last `SELECT` named a nonexistent database.
    pub(super) is_lost: bool,
    /// The store's script cache, shared by all connections.
    pub(super) scripts: Arc<Scripts>,
    /// The clock used to convert Unix times.
    pub(super) clock: crate::Clock,
}

impl Session {
    /// Marks the open transaction, if any, as failed after a rejected command, so that `EXEC`
    /// discards it.
    pub(super) fn spoil(&mut self) {
        if let Some(queue) = &mut self.queue {
            queue.spoil();
        }
    }
}

/// The action that a command requires.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Sends a reply.
    Answer(Reply),
    /// Switches the protocol version, starting with this reply.
    Speak(Protocol, Reply),
    /// Reports information about the process.
    Info(Sections),
    /// Reports the current time.
    Time,
    /// Sends a reply and closes the connection.
    Quit(Reply),
    /// Closes the connection without a reply.
    Drop,
    /// Sends a request to the stores.
    Call(Call),
}

/// A request to the stores. The lengths of its keys and values are already validated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Call {
    /// Reads a value.
    Get(Bytes),
    /// Reads several values, in the given order.
    GetMany(Vec<Bytes>),
    /// Reads the length of a value.
    Length(Bytes),
    /// Reads the type of a value.
    Kind(Bytes),
    /// Counts the keys that exist. A key listed twice counts twice.
    Exists(Vec<Bytes>),
    /// Stores a value.
    Set {
        key: Bytes,
        value: Bytes,
        /// The write condition and the time to live.
        options: PutOptions,
        /// Whether the reply is 1 or 0, rather than `OK` or null.
        counted: bool,
    },
    /// Stores several values.
    SetMany(Vec<(Bytes, Bytes)>),
    /// Removes keys and counts those that existed.
    Remove(Vec<Bytes>),
    /// Adds to an integer value.
    Increment {
        key: Bytes,
        /// The amount to add.
        delta: i64,
    },
    /// Appends to a value.
    Append {
        key: Bytes,
        /// The bytes to append.
        value: Bytes,
    },
    /// Sets a key's time to live.
    Expire {
        key: Bytes,
        /// The time to live, measured from now.
        ttl: Duration,
    },
    /// Removes a key's expiry.
    Persist(Bytes),
    /// Reads a key's remaining time to live.
    TimeLeft {
        key: Bytes,
        /// The unit of the reply.
        unit: Unit,
    },
    /// Reads a page of keys and returns the next cursor.
    Scan(Page),
    /// Counts all keys.
    Count,
    /// Appends the keyspace section of `INFO` to this text.
    CountBehind(String),
    /// Lists all keys that match a pattern.
    Keys(Bytes),
    /// Picks a random key.
    RandomKey,
    /// Removes all keys.
    Flush,
    /// Reads a byte range of a value. Negative offsets count from the end.
    Part {
        key: Bytes,
        /// The offset of the first byte.
        start: i64,
        /// The offset of the last byte, inclusive.
        end: i64,
    },
    /// Computes the longest common subsequence of two values.
    CommonSubsequence {
        keys: [Bytes; 2],
        /// The parts of the result to return.
        wanted: Wanted,
    },
    /// Reports a property of a value as Redis would, for `OBJECT` and `MEMORY USAGE`.
    About {
        key: Bytes,
        /// The property to report.
        about: About,
    },
    /// Executes steps atomically.
    Transact {
        transaction: StepList,
        /// The form of the reply.
        form: Form,
    },
    /// Records the current values of keys, for `WATCH`.
    Watch {
        keys: Vec<Bytes>,
        /// The shared set in which the values are recorded.
        watched: Watched,
    },
    /// Executes the queued commands.
    Execute {
        queue: Queue,
        /// The watched keys, which must be unchanged for the commands to run.
        watched: Option<Watched>,
    },
}

/// A request for one page of a `SCAN`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Page {
    /// The cursor from the previous reply, or 0 to start a scan.
    pub(super) cursor: u64,
    /// The pattern that keys must match.
    pub(super) pattern: Option<Bytes>,
    /// Number of keys to examine.
    pub(super) count: u64,
    /// Whether the `TYPE` filter can match any key.
    pub(super) any: bool,
}

/// A property of a value that `OBJECT` or `MEMORY` reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum About {
    /// The name of the value's encoding.
    Encoding,
    /// The reference count.
    References,
    /// Seconds since the last access.
    IdleTime,
    /// The access frequency.
    Frequency,
    /// Memory usage in bytes.
    Memory,
}

/// The unit of a time in a command or reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unit {
    Seconds,
    Milliseconds,
}

/// The keys that a call accesses, used to order the calls of a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Access {
    /// Reads these keys.
    Read(Vec<Bytes>),
    /// Writes these keys.
    Write(Vec<Bytes>),
    /// May access any key.
    Everything,
}

impl Access {
    /// Returns whether the reply may be as large as the stored data.
    pub(super) fn reads(&self) -> bool {
        !matches!(self, Access::Write(_))
    }
}

impl Call {
    /// Creates a transaction with a single step.
    pub(super) fn one(step: Step, form: Form) -> Call {
        let transaction = StepList::one(step);
        Call::Transact { transaction, form }
    }

    /// Returns the keys of a call that only looks up values or expiries, and `None` for any other.
    pub(super) fn point_reads(&self) -> Option<&[Bytes]> {
        match self {
            Call::Get(key)
            | Call::Length(key)
            | Call::Kind(key)
            | Call::Part { key, .. }
            | Call::About { key, .. }
            | Call::TimeLeft { key, .. } => Some(std::slice::from_ref(key)),
            Call::GetMany(keys) | Call::Exists(keys) => Some(keys),
            _ => None,
        }
    }

    /// Returns the keys that the call accesses.
    pub(super) fn access(&self) -> Access {
        match self {
            Call::Get(key)
            | Call::Length(key)
            | Call::Kind(key)
            | Call::Part { key, .. }
            | Call::About { key, .. }
            | Call::TimeLeft { key, .. } => Access::Read(vec![key.clone()]),
            Call::CommonSubsequence { keys, .. } => Access::Read(keys.to_vec()),
            Call::Transact { transaction, .. } => {
                let keys = transaction.keys().cloned().collect();
                match transaction.only_reads() {
                    true => Access::Read(keys),
                    false => Access::Write(keys),
                }
            }
            Call::GetMany(keys) | Call::Exists(keys) => Access::Read(keys.clone()),
            Call::Set { key, .. }
            | Call::Increment { key, .. }
            | Call::Append { key, .. }
            | Call::Expire { key, .. }
            | Call::Persist(key) => Access::Write(vec![key.clone()]),
            Call::SetMany(pairs) => {
                Access::Write(pairs.iter().map(|(key, _)| key.clone()).collect())
            }
            Call::Remove(keys) => Access::Write(keys.clone()),
            Call::Scan(_)
            | Call::Count
            | Call::CountBehind(_)
            | Call::Keys(_)
            | Call::RandomKey
            | Call::Flush
            | Call::Watch { .. }
            | Call::Execute {
                watched: Some(_), ..
            } => Access::Everything,
            Call::Execute { queue, .. } => Access::Write(queue.keys().cloned().collect()),
        }
    }
}

/// Returns a command's canonical name from the table, or [`UNKNOWN`].
pub(super) fn name(words: &[Bytes]) -> &'static str {
    words
        .first()
        .and_then(|name| table::find(name))
        .map_or(UNKNOWN, |spec| spec.name)
}

/// Plans a command. Returns its name for the metrics ([`UNKNOWN`] if it is not in the table) and
/// its action.
pub(super) fn plan(words: &[Bytes], session: &mut Session) -> (&'static str, Action) {
    let Some((name, arguments)) = words.split_first() else {
        return (UNKNOWN, Action::Drop);
    };
    // These words indicate an HTTP request from a browser in a cross-protocol attack. Close the
    // connection before the next line can run as a command.
    if name.eq_ignore_ascii_case(b"post") || name.eq_ignore_ascii_case(b"host:") {
        return (UNKNOWN, Action::Drop);
    }
    let Some(spec) = table::find(name) else {
        session.spoil();
        return (UNKNOWN, Action::Answer(unknown(name, arguments)));
    };
    if !spec.takes(words.len()) {
        session.spoil();
        let refusal = match spec.name {
            "exec" => transaction::abort(session, wrong_arity(spec.name)),
            name => wrong_arity(name),
        };
        return (spec.name, Action::Answer(refusal));
    }
    if session.is_lost && !connection::LEADS_BACK.contains(&spec.name) {
        session.spoil();
        return (spec.name, Action::Answer(connection::lost(spec.name)));
    }
    let arguments = Arguments {
        name: spec.name,
        words: arguments,
    };
    let action = match session.queue.is_some() && !transaction::IMMEDIATE.contains(&spec.name) {
        true => transaction::queue(spec, &arguments, session),
        false => (spec.plan)(&arguments, session),
    };
    (spec.name, action.unwrap_or_else(Action::Answer))
}

/// A command's arguments, whose number has been checked against its arity.
struct Arguments<'a> {
    /// The command's name, for error messages.
    name: &'static str,
    words: &'a [Bytes],
}

impl Arguments<'_> {
    /// Returns the argument at index `at` as a validated key.
    fn key(&self, at: usize) -> Result<Bytes, Reply> {
        checked_key(&self.words[at])
    }

    /// Returns all arguments as validated keys.
    fn keys(&self) -> Result<Vec<Bytes>, Reply> {
        self.words.iter().map(checked_key).collect()
    }

    /// Parses the argument at index `at` as an integer.
    fn number(&self, at: usize) -> Result<i64, Reply> {
        integer(&self.words[at])
    }

    /// Returns the error for a wrong number of arguments.
    fn wrong_arity(&self) -> Reply {
        wrong_arity(self.name)
    }

    /// Returns the error for an out-of-range time to live.
    fn invalid_expire(&self) -> Reply {
        Reply::error(format!("invalid expire time in '{}' command", self.name))
    }

    /// Returns the subcommand in lowercase.
    fn subcommand(&self) -> String {
        self.words[0]
            .to_ascii_lowercase()
            .escape_ascii()
            .to_string()
    }

    /// Returns the error for a wrong number of arguments to a subcommand.
    fn wrong_subcommand_arity(&self) -> Reply {
        wrong_arity(&format!("{}|{}", self.name, self.subcommand()))
    }

    /// Returns the error for an unknown subcommand.
    fn unknown_subcommand(&self) -> Reply {
        let told = told(&self.words[0]);
        let name = self.name.to_ascii_uppercase();
        Reply::error(format!("unknown subcommand '{told}'. Try {name} HELP."))
    }
}

/// Builds the reply to a `HELP` subcommand.
fn help(lines: &[&'static str]) -> Reply {
    let last = ["HELP", "    Print this help."];
    let lines = lines.iter().copied().chain(last);
    Reply::Array(lines.map(Reply::Simple).collect())
}

/// Validates a key against the store's limits.
fn checked_key(word: &Bytes) -> Result<Bytes, Reply> {
    match tinykv_keys::check_key(word) {
        Ok(()) => Ok(word.clone()),
        Err(tinykv_keys::LimitError::EmptyKey) => Err(Reply::error(format!(
            "the key is empty; keys have 1 to {} bytes",
            tinykv_keys::KEY_BYTES_MAX
        ))),
        Err(error) => Err(Reply::error(error.to_string())),
    }
}

/// Parses an argument as an integer.
fn integer(word: &[u8]) -> Result<i64, Reply> {
    number::parse(word).ok_or_else(|| Reply::error("value is not an integer or out of range"))
}

fn syntax_error() -> Reply {
    Reply::error("syntax error")
}

fn wrong_arity(name: &str) -> Reply {
    Reply::error(format!("wrong number of arguments for '{name}' command"))
}

/// Returns the error for an unknown command, which echoes its first arguments.
fn unknown(name: &[u8], arguments: &[Bytes]) -> Reply {
    if let Some(what) = missing::needs(name) {
        let name = told(name);
        return Reply::error(format!(
            "unknown command '{name}': there are no {what} here, only strings"
        ));
    }
    let mut beginning = String::new();
    for argument in arguments {
        if beginning.len() >= TOLD_BYTES_MAX {
            break;
        }
        beginning.push_str(&format!("'{}' ", told(argument)));
    }
    Reply::error(format!(
        "unknown command '{}', with args beginning with: {beginning}",
        told(name)
    ))
}

/// Returns a printable prefix of a word, for use in error messages.
fn told(word: &[u8]) -> String {
    let beginning = &word[..word.len().min(TOLD_BYTES_MAX)];
    String::from_utf8_lossy(beginning).replace(char::is_control, "?")
}

#[cfg(test)]
mod tests;
