//! The table of all Redis commands, and the implementations of those that units execute.
//!
//! A command is a function of its words, whose number has been checked. It validates its arguments and
//! keys in the same order as Redis 7.0. It may fail at any point, because its writes are then undone.

pub(crate) mod arguments;
mod bitfield;
mod bitmaps;
mod blocking;
mod combine;
mod events;
mod expiry;
mod field_expiry;
mod geo;
mod hashes;
mod hyperloglogs;
mod keys;
mod listing;
mod lists;
pub(crate) mod payloads;
pub mod replay;
mod sampling;
mod scan;
pub(crate) mod scripting;
mod server;
mod sets;
mod sorted_ranges;
mod sorted_sets;
mod sorting;
mod streams;
mod strings;
pub(crate) mod table;

use bytes::Bytes;
use tinykv_keys::Database;

use crate::context::Context;
use crate::context::session::{Access, Session, raw_key};
use crate::failure::{Failure, Outcome, error, error_with_code};
use crate::meter::COMMAND_WORK;
use crate::number;
use crate::reply::Reply;
use crate::state::{Key, Value};
use arguments::{excerpt, keyword};
use table::{Audience, Command};

pub use streams::read::consumer_group;
pub(crate) use table::lookup;

/// The specification of a command.
#[derive(Debug)]
pub struct Spec {
    /// The lowercase name.
    pub name: &'static str,
    /// The number of words, including the name. A negative arity `-n` means at least `n` words.
    pub arity: i64,
    /// The command flags, as Redis defines them: `write`, `readonly`, `blocking` and others.
    pub flags: &'static [&'static str],
    /// The key positions that `COMMAND` reports: first, last and step.
    pub keys: (i64, i64, i64),
    /// The group under which `redis-cli` lists the command.
    pub group: &'static str,
    /// A one-line description for users.
    pub summary: &'static str,
}

impl Spec {
    /// Returns the indexes of the keys among a command's words. Malformed words yield fewer or none.
    pub fn key_positions(&self, words: &[Bytes]) -> Vec<usize> {
        let counted = |at: usize| {
            let count = words
                .get(at)
                .and_then(|word| usize::try_from(number::parse(word)?).ok());
            at + 1..at + 1 + count.filter(|count| *count < words.len() - at).unwrap_or(0)
        };
        let movable = match self.name {
            "lmpop" | "zmpop" | "sintercard" | "zintercard" | "zunion" | "zinter" | "zdiff" => {
                counted(1)
            }
            "blmpop" | "bzmpop" | "zunionstore" | "zinterstore" | "zdiffstore" | "evalsha"
            | "evalsha_ro" | "fcall" | "fcall_ro" => counted(2),
            "xread" | "xreadgroup" => streams::read::key_positions(words),
            "sort" => sorting::destination(words).map_or(0..0, |at| at..at + 1),
            "georadius" | "georadiusbymember" => {
                geo::search::destination(words).map_or(0..0, |at| at..at + 1)
            }
            "spublish" => return Vec::new(),
            _ => 0..0,
        };
        let ((first, last, step), len) = (self.keys, words.len() as i64);
        let end = if last < 0 {
            len + last + 1
        } else {
            len.min(last + 1)
        };
        let fixed = (first.max(1) as usize..end.max(0) as usize).step_by(step.max(1) as usize);
        fixed.chain(movable).collect()
    }

    /// Returns the names and arities of the subcommands that units execute.
    pub fn subcommands(&self) -> &'static [(&'static str, i64)] {
        table::subcommands(self.name)
    }

    /// Returns whether the command may write the key at index `at`.
    pub fn writes_key_at(&self, at: usize) -> bool {
        self.access(at) == Access::Write
    }

    /// Returns whether the number of words is right, whatever the subcommand.
    pub fn accepts_count(&self, words: &[Bytes]) -> bool {
        fits(self.arity, words)
    }

    /// Returns Redis's error, with its code, if the number of words or the subcommand is wrong.
    pub fn check_arity(&self, words: &[Bytes]) -> Result<(), String> {
        if !self.accepts_count(words) {
            return Err(wrong_arity(self.name));
        }
        let (subcommands @ [_, ..], Some(word)) = (table::subcommands(self.name), words.get(1))
        else {
            return Ok(());
        };
        match subcommands
            .iter()
            .find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()))
        {
            Some((_, arity)) if fits(*arity, words) => Ok(()),
            Some((name, _)) => Err(wrong_arity(&format!("{}|{name}", self.name))),
            None => Err(format!(
                "ERR unknown subcommand '{}'. Try {} HELP.",
                excerpt(word),
                self.name.to_ascii_uppercase()
            )),
        }
    }

    /// Returns whether the command could write or publish.
    pub fn may_write(&self) -> bool {
        self.flags.contains(&"write")
            || self.group == "pubsub"
            || matches!(self.name, "evalsha" | "fcall")
    }

    /// Returns whether the command's writes can add data, so that a full disk refuses them (D8).
    fn may_add_data(&self, words: &[Bytes]) -> bool {
        match self.name {
            // The element only changes its place, and reliable queues are drained this way.
            "lmove" | "blmove" | "rpoplpush" | "brpoplpush" => false,
            // The whole value is written again under its new key.
            "rename" | "renamenx" | "move" => true,
            "xgroup" => keyword(&words[1]).starts_with("create"),
            _ => self.flags.contains(&"denyoom"),
        }
    }

    /// Returns the grant that the key at index `at` needs.
    fn access(&self, at: usize) -> Access {
        let is_written = match self.name {
            "copy" | "bitop" => at == 2,
            "sort" | "georadius" | "georadiusbymember" => at != 1,
            "pfmerge" => at == 1,
            name if name.ends_with("store") => at == 1,
            _ => self.flags.contains(&"write"),
        };
        if is_written {
            Access::Write
        } else {
            Access::Read
        }
    }
}

/// Looks up a command by name, ignoring case.
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    lookup(name).and_then(Command::public_spec)
}

/// Returns all commands that clients may send.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    table::all().filter_map(Command::public_spec)
}

/// Returns the commands that a unit executes for clients.
pub fn of_units() -> impl Iterator<Item = &'static Spec> {
    let commands = table::all().filter(|it| it.audience == Audience::Clients);
    commands.map(|it| &it.spec)
}

/// Returns the valid raw keys that a command names, and whether it may write each.
pub fn declared_keys(words: &[Bytes], database: Database) -> impl Iterator<Item = (Bytes, bool)> {
    let keys = raw_keys(words, database).into_iter();
    keys.map(|(key, access)| (key, access == Access::Write))
}

/// Returns a raw key of a command that only reads and runs no script.
pub fn key_of_read(words: &[Bytes], database: Database) -> Option<Bytes> {
    let spec = find(words.first()?)
        .filter(|it| it.flags.contains(&"readonly") && it.group != "scripting")?;
    match spec.keys.0 {
        first @ 1.. => raw_key(database, words.get(first as usize)?).ok(),
        _ => declared_keys(words, database).next().map(|(key, _)| key),
    }
}

/// Executes a command. An error becomes its reply, so the only failure is a stop.
pub(crate) fn execute(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let mark = cx.meter.mark();
    let outcome = dispatch(cx, words);
    cx.meter.release(mark);
    match outcome.map_err(|failure| *failure) {
        Ok(reply) => {
            cx.meter.refund(cx.state.forget_unneeded());
            cx.state.commit_command();
            Ok(reply)
        }
        Err(Failure::Error(text)) => {
            cx.state.roll_back_command();
            Ok(Reply::Error(text))
        }
        Err(Failure::Stop(stop)) => Err(stop.into()),
    }
}

/// Returns the valid raw keys that a command names, with the grants that they need.
pub(crate) fn raw_keys(words: &[Bytes], database: Database) -> Vec<(Bytes, Access)> {
    let Some(Command { spec, .. }) = words.first().and_then(|name| lookup(name)) else {
        return Vec::new();
    };
    if spec.name == replay::NAME {
        let inner = words.get(replay::HEADER_WORDS..).unwrap_or_default();
        return if inner.first().is_some_and(|it| keyword(it) == replay::NAME) {
            Vec::new()
        } else {
            raw_keys(inner, database)
        };
    }
    let named = |word: &Bytes| number::parse(word).and_then(Database::new);
    let mut keys = Vec::new();
    let mut add = |database: Option<Database>, at: usize| {
        let key = database.and_then(|database| raw_key(database, &words[at]).ok());
        keys.extend(key.map(|key| (key, spec.access(at))));
    };
    for at in spec.key_positions(words) {
        let options = if (spec.name, at) == ("copy", 2) {
            &words[3..]
        } else {
            &[]
        };
        let target = options
            .array_windows()
            .rfind(|[name, _]| keyword(name) == "db");
        add(
            target.map_or(Some(database), |[_, number]| named(number)),
            at,
        );
    }
    if let ("move", [_, _, target]) = (spec.name, words) {
        add(named(target), 1);
    }
    keys
}

fn dispatch(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    cx.meter.spend(COMMAND_WORK)?;
    for word in words {
        tinykv_keys::check_value(word).map_err(|limit| error(&limit.to_string()))?;
        cx.meter.charge_pass(word.len())?;
    }
    let name = words.first().map_or(&[][..], |name| name);
    let command = lookup(name).ok_or_else(|| unknown(name))?;
    command
        .spec
        .check_arity(words)
        .map_err(|text| error_with_code(&text))?;
    check_grants(&cx.session, &command.spec, words)?;
    let reply = (command.run)(cx, words)?;
    if !cx.state.changed_keys().is_empty() {
        events::record(cx.state, command.spec.name, words);
        cx.check_written()?;
        let remains = |key: &Key| !matches!(cx.state.value(*key), Value::Missing);
        cx.session.adds_data |=
            command.spec.may_add_data(words) && cx.state.changed_keys().iter().any(remains);
    }
    Ok(reply)
}

/// Checks the keys and the channel that a command names, so that a refusal does not depend on the data.
/// Keys are checked again when they are accessed; a script's keys only then.
fn check_grants(session: &Session<'_>, spec: &Spec, words: &[Bytes]) -> Outcome<()> {
    match (spec.group, words) {
        _ if session.grants.is_none() => Ok(()),
        ("scripting", _) => Ok(()),
        ("pubsub", [_, channel, ..]) => session.check(Access::Write, channel),
        _ => raw_keys(words, session.database)
            .iter()
            .try_for_each(|(key, access)| session.check(*access, key)),
    }
}

fn unknown(name: &[u8]) -> Box<Failure> {
    error(&format!("unknown command '{}'", excerpt(name)))
}

/// Returns whether the number of words matches an [arity](Spec::arity).
fn fits(arity: i64, words: &[Bytes]) -> bool {
    words.len() as i64 == arity || (arity < 0 && words.len() as i64 >= -arity)
}

fn wrong_arity(name: &str) -> String {
    format!("ERR wrong number of arguments for '{name}' command")
}
