//! Applies a command of Redis's replication stream, and records the keys that it may have left wrong.
//!
//! A replica of Redis expires nothing by itself, but TinyKV does. A command that arrives late, such as the renewal
//! of a session, can therefore miss a key or a field that the source still had. A missing key looks the same as a
//! new one, so whatever is computed from it becomes *stale*, as do the keys of a command that fails. The importer
//! copies stale keys from the source again.
//!
//! Invariant: every key outside the set [`STALE_KEYS`] equals the source's, without what has expired since.

use bytes::Bytes;
use tinykv_keys::Database;

use super::arguments::{keyword, parse_integer};
use super::{execute, lookup, raw_keys};
use crate::context::Context;
use crate::context::session::Access;
use crate::failure::{Failure, Outcome, syntax_error};
use crate::reply::Reply;
use crate::time::Times;

/// The prefix of the keys in [`state_database`] that hold the state of a move.
pub const STATE_PREFIX: &str = "{tinykv-import}:";

/// The set of the stale keys' [members](SourceKey::member).
pub const STALE_KEYS: &str = "{tinykv-import}:stale";

pub(super) const NAME: &str = "replay.apply";

/// The number of words before the replicated command.
pub(super) const HEADER_WORDS: usize = 3;

/// The reply of `HPERSIST` and its like for a missing field.
const NO_FIELD: Reply = Reply::Integer(-2);

/// The circumstances of a replicated command.
#[derive(Clone, Copy, Debug)]
pub struct Replay {
    /// The present time on the wall clock to which the command's Unix times refer.
    pub wall_ms: u64,
    /// Whether any field on the source has had an expiry. Otherwise a missing field is a new one.
    pub has_field_expiry: bool,
}

/// A key of the source, which need not be valid in TinyKV.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SourceKey {
    /// The database.
    pub database: Database,
    /// The name.
    pub name: Bytes,
}

/// Returns the database that holds the state of a move.
pub fn state_database() -> Database {
    Database::new(i64::from(Database::COUNT) - 1).expect("the last database exists")
}

impl Replay {
    /// Wraps a write command whose keys are valid. The reply is null, or the text of that command's error.
    pub fn command(self, words: &[Bytes]) -> Vec<Bytes> {
        let flag = if self.has_field_expiry { "1" } else { "0" };
        let header: [Bytes; HEADER_WORDS] =
            [NAME.into(), self.wall_ms.to_string().into(), flag.into()];
        [&header, words].concat()
    }
}

impl SourceKey {
    /// Returns the key's member in the set of stale keys.
    pub fn member(&self) -> Bytes {
        [&[self.database.number()], &self.name[..]].concat().into()
    }

    /// The inverse of [`SourceKey::member`].
    pub fn from_member(member: &Bytes) -> Option<SourceKey> {
        Some(SourceKey {
            database: Database::new((*member.first()?).into())?,
            name: member.slice(1..),
        })
    }

    /// Converts a key that a command has [declared](super::declared_keys).
    ///
    /// # Panics
    /// The raw key belongs to no database.
    pub fn from_raw(raw_key: &Bytes) -> SourceKey {
        let (database, name) = Database::of(raw_key).expect("commands name only keys of databases");
        SourceKey {
            database,
            name: raw_key.slice_ref(name),
        }
    }
}

pub(super) fn apply(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (header, words) = words.split_at(HEADER_WORDS);
    let spec = lookup(&words[0]).map(|it| &it.spec);
    let name = spec
        .filter(|it| it.name != NAME && it.flags.contains(&"write"))
        .ok_or_else(syntax_error)?
        .name;
    cx.session.times = Times::new(cx.now(), parse_integer(&header[1])?.cast_unsigned());
    let (keys, mut doubts) = (raw_keys(words, cx.session.database), Vec::new());
    if !ignores_values(name, words) {
        for (index, (raw_key, _)) in keys.iter().enumerate() {
            let key = cx.raw_key(raw_key)?;
            let is_missed = !cx.exists(key)? && !is_replaced(name, index);
            doubts.push(is_missed || on_stale_keys(cx, "sismember", raw_key)? == Reply::Integer(1));
        }
    }
    let misses_field = match words {
        [_, key, field, _] if name == "hincrby" && header[2] == "1" => {
            execute(cx, &["hexists".into(), key.clone(), field.clone()])? != Reply::Integer(1)
        }
        _ => false,
    };
    let reply = execute(cx, words)?;
    let is_unsure = misses_field || is_unsure(name, &reply);
    let has_doubt = doubts.contains(&true);
    for (index, (raw_key, access)) in keys.iter().enumerate() {
        let is_doubted = match (name, index) {
            // A long queue must not be copied whenever its consumer's list was empty.
            ("lmove" | "rpoplpush" | "smove", 0) => doubts[0],
            _ => has_doubt,
        };
        if *access == Access::Write && (is_unsure || is_doubted) {
            on_stale_keys(cx, "sadd", raw_key)?;
        }
    }
    Ok(match reply {
        Reply::Error(text) => Reply::Bulk(text),
        _ => Reply::Null,
    })
}

/// Returns whether a command keeps the invariant whatever its keys hold. The source replicates a write with the
/// condition `NX` only if the key was missing there.
fn ignores_values(name: &str, words: &[Bytes]) -> bool {
    match name {
        "set" => !words
            .iter()
            .skip(3)
            .any(|it| matches!(&*keyword(it), "xx" | "keepttl")),
        "del" | "unlink" | "hdel" | "mset" | "setnx" | "setex" | "psetex" | "getset"
        | "restore" | "chunk.load" => true,
        _ => false,
    }
}

/// Returns whether a command sets the key at this index without reading its value.
fn is_replaced(name: &str, index: usize) -> bool {
    match name {
        "msetnx" => true,
        "rename" | "renamenx" | "copy" | "move" => index == 1,
        _ => index == 0 && (name == "bitop" || name.ends_with("store")),
    }
}

/// Returns whether a command may have had another effect than on the source, even with equal keys.
fn is_unsure(name: &str, reply: &Reply) -> bool {
    match reply {
        Reply::Error(_) => true,
        Reply::Array(fields) if name.starts_with('h') => fields.contains(&NO_FIELD),
        // These depend on undeclared keys, on the locale, or on the rounding of distances.
        _ => name == "sort" || (name.starts_with("geo") && name != "geoadd"),
    }
}

/// Runs a command of sets with a key's member.
fn on_stale_keys(cx: &mut Context<'_>, name: &'static str, raw_key: &Bytes) -> Outcome {
    let selected = std::mem::replace(&mut cx.session.database, state_database());
    let reply = execute(
        cx,
        &[
            name.into(),
            STALE_KEYS.into(),
            SourceKey::from_raw(raw_key).member(),
        ],
    );
    cx.session.database = selected;
    match reply? {
        Reply::Error(text) => Err(Box::new(Failure::Error(text))),
        reply => Ok(reply),
    }
}

#[cfg(test)]
mod tests;
