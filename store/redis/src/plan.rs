//! Plans commands: turns a command's words into either an immediate reply or a call.
//!
//! This module does no I/O. It validates names, argument counts, options and numbers in the same
//! order as Redis and with the same error messages. The remaining work is a [`Call`].
//!
//! A command is `direct`, or has one of the `planners`, or else goes to a leader as a unit.

mod call;
mod described;
mod job;
mod session;

mod direct;
mod missing;
mod modules;
mod patterns;
mod planners;

mod acl;
mod channels;
mod clients;
mod commands;
mod config;
mod connection;
mod discovery;
mod keys;
mod scripting;
mod server;
mod tracking;
mod transaction;

use bytes::Bytes;
use tinykv_types::commands::{Spec, find};
use tinykv_types::number;
use tinykv_types::reply::{Protocol, Reply};

use crate::pubsub::Kind;

pub(super) use acl::AclQuery;
pub(super) use call::{Call, Page, TimeUnit};
pub(super) use channels::{ChannelQuery, SUBSCRIBE, subscription_of};
pub(super) use commands::first_key;
pub(super) use config::{SLOW_LOG_CAPACITY, SLOW_LOG_THRESHOLD};
pub(super) use direct::{byte_range, command_of, raw_key};
pub(super) use job::{Command, Item, Job, Transaction, words_memory_bytes};
pub(super) use server::{CommandStats, Sections, ServerInfo};
pub(super) use session::{Session, Shared};
pub(super) use transaction::{WatchedKey, WatchedKeys};

/// The name under which the metrics count unknown commands.
const UNKNOWN: &str = "unknown";

/// Maximum length in bytes of the text that an error echoes from a command.
const EXCERPT_BYTES_MAX: usize = 128;

/// Maximum number of arguments of a command that may block. It holds them for as long as it waits, and
/// a leader polls its keys.
const BLOCKING_ARGUMENTS_MAX: usize = 16_384;

/// Maximum total length of those arguments. Every attempt and every wait makes several copies of them.
const BLOCKING_BYTES_MAX: usize = 2 << 20;

/// A command's action, or its error.
type Plan = Result<Action, Reply>;

/// The action that a command requires.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Action {
    /// Sends a reply.
    Answer(Reply),
    /// Switches the protocol version, starting with this reply.
    SwitchProtocol(Protocol, Reply),
    /// Reports information about the process.
    Info(Sections),
    /// Reports on users and their grants.
    Acl(AclQuery),
    /// Reports the current time.
    Time,
    /// Reports the number of followers that have every acknowledged write.
    Replicas,
    /// Subscribes to channels or patterns.
    Subscribe(Kind, Vec<Bytes>),
    /// Ends these subscriptions, or all of a kind if none is named.
    Unsubscribe(Kind, Vec<Bytes>),
    /// Sends a reply and closes the connection.
    Quit(Reply),
    /// Closes the connection without a reply.
    Drop,
    /// Sends a request to the stores.
    Call(Call),
}

/// Returns a command's canonical name from the table, or [`UNKNOWN`].
pub(super) fn name(words: &[Bytes]) -> &'static str {
    words
        .first()
        .and_then(|name| find(name))
        .map_or(UNKNOWN, |it| it.name)
}

/// Returns whether a command changes the connection's user, protocol or subscriptions.
pub(super) fn changes_connection(name: &[u8]) -> bool {
    const NAMES: [[&str; 3]; 3] = [["auth", "hello", "reset"], SUBSCRIBE, channels::UNSUBSCRIBE];
    name.len() > "get".len() && is_among(name, NAMES.as_flattened())
}

/// Returns whether a word is one of `names`, ignoring case.
pub(super) fn is_among(word: &[u8], names: &[&str]) -> bool {
    names
        .iter()
        .any(|name| name.as_bytes().eq_ignore_ascii_case(word))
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
    let is_ordinary = !(session.is_queueing() || session.is_in_subscriber_mode());
    if is_ordinary && let Some((name, call)) = direct::plan(words, session.database) {
        return (name, Action::Call(call));
    }
    let Some(spec) = find(name) else {
        session.abort_transaction();
        return (UNKNOWN, Action::Answer(unknown_command(name, arguments)));
    };
    let planned = plan_known(spec, words, session);
    (spec.name, planned.unwrap_or_else(Action::Answer))
}

fn plan_known(spec: &Spec, words: &[Bytes], session: &mut Session) -> Plan {
    admit(spec, words, session)?;
    let Some(planner) = planners::find(spec.name) else {
        let command = Command::new(words.to_vec(), session.database);
        return submit(Ok(command), words, session);
    };
    // Scripts and functions are queued by `submit`.
    let is_queued = !transaction::UNQUEUED_COMMANDS.contains(&spec.name)
        && !spec.name.starts_with("eval")
        && !spec.name.starts_with("fcall");
    if session.backlog.is_some() && is_queued {
        transaction::queue_local(spec, planner, words, session)
    } else {
        planner(&Arguments::new(spec, words), session)
    }
}

/// Refuses a command that is malformed or not allowed in the connection's state, and fails the open
/// transaction.
fn admit(spec: &Spec, words: &[Bytes], session: &mut Session) -> Result<(), Reply> {
    let admitted = match spec.check_arity(words).map_err(Reply::coded_error) {
        Err(refusal) if spec.name == "exec" => Err(transaction::abort(session, refusal)),
        Err(refusal) => Err(refusal),
        Ok(()) => channels::check_subscriber_mode(spec.name, session),
    };
    admitted.inspect_err(|_| session.abort_transaction())
}

/// Queues a command for a leader, or makes it a job. `words` is the command as the client sent it.
fn submit(command: Result<Command, Reply>, words: &[Bytes], session: &mut Session) -> Plan {
    if session.backlog.is_some() {
        let refused = |reply| Item::Action(Box::new(Action::Answer(reply)));
        return transaction::queue(command.map_or_else(refused, Item::Command), words, session);
    }
    let may_block = find(&words[0]).is_some_and(|spec| {
        spec.flags.contains(&"blocking")
            && (spec.group != "stream" || words.iter().any(|word| is_among(word, &["block"])))
    });
    let job = if may_block {
        check_count(
            "arguments of a blocking command",
            words,
            BLOCKING_ARGUMENTS_MAX,
        )?;
        if words.iter().map(Bytes::len).sum::<usize>() > BLOCKING_BYTES_MAX {
            return Err(Reply::error(format!(
                "a blocking command has at most {BLOCKING_BYTES_MAX} bytes"
            )));
        }
        Job::Blocking(command?)
    } else {
        Job::Command(command?)
    };
    Ok(job.into())
}

/// A command's arguments, whose number has been checked against its arity.
struct Arguments<'a> {
    /// The command's name, for error messages.
    name: &'static str,
    words: &'a [Bytes],
}

impl<'a> Arguments<'a> {
    fn new(spec: &Spec, words: &'a [Bytes]) -> Arguments<'a> {
        Arguments {
            name: spec.name,
            words: &words[1..],
        }
    }

    /// Parses the argument at index `at` as an integer.
    fn number(&self, at: usize) -> Result<i64, Reply> {
        parse_integer(&self.words[at])
    }

    /// Returns the error for a wrong number of arguments.
    fn wrong_arity(&self) -> Reply {
        wrong_arity(self.name)
    }

    /// Returns the subcommand in lowercase.
    fn subcommand(&self) -> String {
        keyword(&self.words[0])
    }

    /// Returns the error for a wrong number of arguments to a subcommand.
    fn wrong_subcommand_arity(&self) -> Reply {
        wrong_arity(&format!("{}|{}", self.name, self.subcommand()))
    }

    /// Returns the error for an unknown subcommand.
    fn unknown_subcommand(&self) -> Reply {
        let text = excerpt(&self.words[0]);
        let name = self.name.to_ascii_uppercase();
        Reply::error(format!("unknown subcommand '{text}'. Try {name} HELP."))
    }
}

/// Builds the reply to a `HELP` subcommand.
fn help(lines: &[&'static str]) -> Reply {
    let last = ["HELP", "    Print this help."];
    let lines = lines.iter().copied().chain(last);
    Reply::Array(lines.map(Reply::simple).collect())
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

/// Refuses a list of more than `count_max` words, which are described as `what`.
fn check_count(what: &str, words: &[Bytes], count_max: usize) -> Result<(), Reply> {
    if words.len() > count_max {
        let count = words.len();
        return Err(Reply::error(format!(
            "too many {what}: there are {count}, and {count_max} are allowed"
        )));
    }
    Ok(())
}

/// Parses an argument as an integer.
fn parse_integer(word: &[u8]) -> Result<i64, Reply> {
    number::parse(word).ok_or_else(|| Reply::error("value is not an integer or out of range"))
}

fn syntax_error() -> Reply {
    Reply::error("syntax error")
}

fn wrong_arity(name: &str) -> Reply {
    Reply::error(format!("wrong number of arguments for '{name}' command"))
}

/// Returns the error for an unknown command, which echoes its first arguments.
fn unknown_command(name: &[u8], arguments: &[Bytes]) -> Reply {
    if let Some(what) = missing::required_feature(name) {
        let name = excerpt(name);
        return Reply::error(format!(
            "unknown command '{name}': TinyKV does not support {what}"
        ));
    }
    if let Some(module) = modules::module_of(name) {
        let name = excerpt(name);
        return Reply::error(format!(
            "unknown command '{name}': TinyKV does not support modules such as {module}"
        ));
    }
    let mut beginning = String::new();
    for argument in arguments {
        if beginning.len() >= EXCERPT_BYTES_MAX {
            break;
        }
        beginning.push_str(&format!("'{}' ", excerpt(argument)));
    }
    Reply::error(format!(
        "unknown command '{}', with args beginning with: {beginning}",
        excerpt(name)
    ))
}

/// Returns the beginning of a word in lowercase, for comparison with keywords. All of those are shorter.
fn keyword(word: &[u8]) -> String {
    let beginning = &word[..word.len().min(EXCERPT_BYTES_MAX)];
    beginning.to_ascii_lowercase().escape_ascii().to_string()
}

/// Returns a printable prefix of a word, for use in error messages.
fn excerpt(word: &[u8]) -> String {
    let beginning = &word[..word.len().min(EXCERPT_BYTES_MAX)];
    String::from_utf8_lossy(beginning).replace(char::is_control, "?")
}

#[cfg(test)]
mod tests;
