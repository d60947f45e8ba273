//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`.
//!
//! As in Redis, an unknown command or a wrong number of arguments fails the whole transaction. Any other
//! error is one of the replies to `EXEC`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_command::effects::Check;
use tinykv_command::stamp::Stamp;
use tinykv_types::commands::{self, Spec};

use super::planners::Planner;
use super::session::Undo;
use super::{
    Action, Arguments, Command, Item, Job, Plan, Reply, Session, Transaction, checked_key,
    is_among, raw_key, words_memory_bytes,
};

/// The commands that run immediately inside a transaction instead of being queued.
pub(super) const UNQUEUED_COMMANDS: [&str; 6] =
    ["multi", "exec", "discard", "watch", "reset", "quit"];

/// Maximum number of a transaction's commands that make calls of their own, outside its unit's budget.
const CALLS_MAX: usize = 1_024;

/// The bytes that a word adds to an encoded call beside its own, at most.
const WORD_COST_BYTES: usize = 5;

/// Maximum memory of a connection's watched keys.
const WATCHED_BYTES_MAX: usize = 12 << 20;

/// The queued commands of an open transaction.
#[derive(Debug)]
pub(crate) struct MultiQueue {
    /// The commands, or `None` after one was rejected.
    items: Option<Vec<Item>>,
    /// The searches among `items`, by index. They join the unit only if it writes, because there they are
    /// limited in size.
    searches: Vec<(usize, Command)>,
    undo: Undo,
    /// Memory used by the commands.
    bytes: usize,
    encoded_bytes: usize,
    words: usize,
    /// The number of commands that count toward [`CALLS_MAX`].
    calls: usize,
}

/// The state of keys at the time they were watched. Shared by the connection and its in-flight calls.
#[derive(Clone, Debug, Default)]
pub(crate) struct WatchedKeys(pub(crate) Arc<Mutex<WatchState>>);

/// The state behind [`WatchedKeys`].
#[derive(Debug, Default)]
pub(crate) struct WatchState {
    /// The first observation of each raw key.
    pub(crate) keys: BTreeMap<Bytes, WatchedKey>,
    /// Whether a key could not be read.
    pub(crate) is_incomplete: bool,
    /// The memory that `keys` uses once all keys are read.
    pub(super) bytes: usize,
}

/// A key as `WATCH` has seen it.
#[derive(Clone, Debug)]
pub(crate) struct WatchedKey {
    pub(crate) check: Check,
    /// `None` if its leader runs release 0.1.5.
    pub(crate) stamp: Option<Stamp>,
}

impl WatchedKeys {
    /// Returns the conditions of the transaction, or the reply to `EXEC` if they are incomplete.
    pub(crate) fn checks(&self) -> Result<Vec<WatchedKey>, Reply> {
        let seen = self.0.lock();
        if seen.is_incomplete {
            return Err(exec_abort_error("a key could not be watched"));
        }
        Ok(seen.keys.values().cloned().collect())
    }
}

impl PartialEq for WatchedKeys {
    fn eq(&self, other: &WatchedKeys) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl MultiQueue {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Marks the transaction as failed and drops its commands, which will never run.
    pub(super) fn mark_aborted(&mut self) {
        (self.items, self.searches, self.bytes) = (None, Vec::new(), 0);
    }
}

/// Adds a command that this store plans to the open transaction.
pub(super) fn queue_local(
    spec: &Spec,
    planner: Planner,
    words: &[Bytes],
    session: &mut Session,
) -> Plan {
    if super::changes_connection(&words[0]) {
        session.abort_transaction();
        return Err(Reply::error("Command not allowed inside a transaction"));
    }
    // A transaction that is too long never runs, so building further replies would be wasted work.
    let bytes_max = session.shared.transaction_bytes_max;
    if session
        .backlog
        .as_ref()
        .is_some_and(|it| it.encoded_bytes > bytes_max)
    {
        return Ok(Action::Answer(Reply::simple("QUEUED")));
    }
    let command = Command::new(words.to_vec(), session.database);
    let planned = match spec.name {
        "publish" | "spublish" => return queue(Item::Command(command), words, session),
        // `EXEC` checks the watched keys before a queued `UNWATCH` would run.
        "unwatch" => Ok(Action::Answer(Reply::OK)),
        _ => planner(&Arguments::new(spec, words), session),
    };
    let item = match planned {
        Ok(_) if spec.name == "select" => Item::Command(command),
        Ok(action) => {
            if is_among(&words[0], &["keys", "dbsize", "randomkey"])
                && let Some(MultiQueue {
                    items: Some(items),
                    searches,
                    ..
                }) = &mut session.backlog
            {
                searches.push((items.len(), command));
            }
            Item::Action(Box::new(action))
        }
        Err(reply) if is_malformed(spec, words, &reply) => {
            session.abort_transaction();
            return Err(reply);
        }
        Err(reply) => Item::Action(Box::new(Action::Answer(reply))),
    };
    queue(item, words, session)
}

/// Adds a planned command to the open transaction.
pub(super) fn queue(item: Item, words: &[Bytes], session: &mut Session) -> Plan {
    let bytes_max = session.shared.transaction_bytes_max;
    let words_max = session.shared.arguments_max;
    if let Some(backlog) = &mut session.backlog
        && let Some(items) = &mut backlog.items
    {
        // A short command can have a long reply.
        let reply_bytes = match &item {
            Item::Command(_) => 0,
            Item::Action(action) if let Action::Answer(reply) = &**action => reply.size(),
            Item::Action(_) => size_of::<Action>(),
        };
        backlog.calls += usize::from(item.call().is_some());
        items.push(item);
        let encoded = words.iter().map(|word| word.len() + WORD_COST_BYTES);
        backlog.encoded_bytes += encoded.sum::<usize>() + reply_bytes;
        backlog.bytes += words_memory_bytes(words) + reply_bytes;
        backlog.words += words.len();
        if backlog.encoded_bytes > bytes_max || backlog.words > words_max {
            backlog.mark_aborted();
            return Err(Reply::error(format!(
                "the transaction is too long and is aborted: the limits are {bytes_max} bytes and \
                 {words_max} arguments with this store's --memory"
            )));
        }
        if backlog.calls > CALLS_MAX {
            backlog.mark_aborted();
            return Err(Reply::error(format!(
                "the transaction is aborted: it may have {CALLS_MAX} commands that search, flush or \
                 ask other stores"
            )));
        }
    }
    Ok(Action::Answer(Reply::simple("QUEUED")))
}

pub(super) fn multi(_: &Arguments<'_>, session: &mut Session) -> Plan {
    if session.backlog.is_some() {
        return Err(Reply::error("MULTI calls can not be nested"));
    }
    session.backlog = Some(MultiQueue {
        items: Some(Vec::new()),
        searches: Vec::new(),
        undo: Undo {
            database: session.database,
            name: session.name.clone(),
            has_run: Arc::default(),
        },
        bytes: 0,
        encoded_bytes: 0,
        words: 0,
        calls: 0,
    });
    Ok(Action::Answer(Reply::OK))
}

pub(super) fn exec(_: &Arguments<'_>, session: &mut Session) -> Plan {
    let Some(MultiQueue {
        items,
        searches,
        undo,
        bytes,
        ..
    }) = session.backlog.take()
    else {
        return Err(Reply::error("EXEC without MULTI"));
    };
    let (watched, has_run) = (session.watched.take(), Arc::clone(&undo.has_run));
    session.pending_undo =
        (undo.database != session.database || undo.name != session.name).then_some(undo);
    let mut items = items.ok_or_else(|| exec_abort_error("of previous errors"))?;
    if !searches.is_empty() && items.iter().filter_map(Item::command).any(may_write) {
        for (at, command) in searches {
            items[at] = Item::Command(command);
        }
    }
    let transaction = Transaction {
        items,
        watched,
        bytes,
        has_run,
    };
    Ok(Job::Transaction(transaction).into())
}

/// Discards the transaction after a rejected `EXEC`, and returns the `EXECABORT` error.
pub(super) fn abort(session: &mut Session, refusal: Reply) -> Reply {
    close(session);
    match refusal.error_text() {
        Some(text) => {
            let why = text.strip_prefix("ERR ").unwrap_or(&text);
            Reply::coded_error(format!("EXECABORT Transaction discarded because of: {why}"))
        }
        None => refusal,
    }
}

pub(super) fn discard(_: &Arguments<'_>, session: &mut Session) -> Plan {
    if !session.is_queueing() {
        return Err(Reply::error("DISCARD without MULTI"));
    }
    close(session);
    Ok(Action::Answer(Reply::OK))
}

pub(super) fn watch(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    if session.backlog.is_some() {
        return Err(Reply::error("WATCH inside MULTI is not allowed"));
    }
    let keys = arguments.words.iter().map(|key| {
        raw_key(session.database, key).ok_or_else(|| {
            let reserved = || Reply::error("the key is reserved, or too long for this database");
            checked_key(key).err().unwrap_or_else(reserved)
        })
    });
    let keys: Vec<Bytes> = keys.collect::<Result<_, _>>()?;
    let watched = session.watched.get_or_insert_default().clone();
    {
        let mut seen = watched.0.lock();
        let new = keys
            .chunks(1)
            .filter(|key| !seen.keys.contains_key(&key[0]));
        let bytes = seen.bytes + new.map(words_memory_bytes).sum::<usize>();
        if bytes > WATCHED_BYTES_MAX {
            seen.is_incomplete = true;
            return Err(Reply::error(format!(
                "the watched keys take more than {WATCHED_BYTES_MAX} bytes"
            )));
        }
        seen.bytes = bytes;
    }
    Ok(Job::Watch { keys, watched }.into())
}

pub(super) fn unwatch(_: &Arguments<'_>, session: &mut Session) -> Plan {
    session.watched = None;
    Ok(Action::Answer(Reply::OK))
}

/// Ends the transaction without running it.
fn close(session: &mut Session) {
    session.watched = None;
    session.pending_undo = session.backlog.take().map(|backlog| backlog.undo);
    session.maybe_undo_transaction();
}

/// Returns whether an error refuses a subcommand's name or its number of arguments.
fn is_malformed(spec: &Spec, words: &[Bytes], error: &Reply) -> bool {
    let arguments = Arguments::new(spec, words);
    words.len() > 1
        && [
            arguments.unknown_subcommand(),
            arguments.wrong_subcommand_arity(),
        ]
        .contains(error)
}

fn may_write(command: &Command) -> bool {
    commands::find(&command.words[0]).is_some_and(Spec::may_write)
}

fn exec_abort_error(because: &str) -> Reply {
    Reply::coded_error(format!(
        "EXECABORT Transaction discarded because {because}."
    ))
}
