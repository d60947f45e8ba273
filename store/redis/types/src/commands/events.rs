//! Names the keyspace events of commands, as Redis does.
//!
//! Only a key that has changed gets events. Most follow from the command's words and the key's new value.
//! A command gives the others by [`State::name_events`].

use bytes::Bytes;
use tinykv_command::effects::KeyChange;

use super::arguments::keyword;
use super::sorted_sets::ADD_FLAGS;
use crate::state::{State, Value};

/// Adds the events of a successful command to the keys that it changed.
pub(super) fn record(state: &mut State, name: &'static str, words: &[Bytes]) {
    for index in 0..state.changed_keys().len() {
        let key = state.changed_keys()[index];
        let value = state.value(key);
        let (events, is_emptied) = match value_events(name, words, value) {
            Some(events) => (events, false),
            None => (
                state
                    .named_events(key)
                    .unwrap_or_else(|| element_events(name, words, index)),
                matches!(value, Value::Missing),
            ),
        };
        state.change_events(key, append(state.events(key), events));
        if is_emptied {
            state.change_events(key, append(state.events(key), "del"));
        }
    }
}

/// Returns the events of a command that sets or removes a whole value, or `None` for another command.
fn value_events(name: &'static str, words: &[Bytes], value: &Value) -> Option<&'static str> {
    let (is_gone, expires) = (
        matches!(value, Value::Missing),
        value.expires_at().is_some(),
    );
    let events = match name {
        "rename" | "renamenx" if is_gone => return Some("rename_from"),
        "move" if is_gone => return Some("move_from"),
        "rename" | "renamenx" => "rename_to",
        "move" => "move_to",
        "copy" => "copy_to",
        "del" | "unlink" | "getdel" | "flushdb" | "flushall" => "del",
        "set" if expires && !words[3..].iter().any(|word| keyword(word) == "keepttl") => {
            "set expire"
        }
        "setex" | "psetex" => "set expire",
        "set" | "setnx" | "getset" | "mset" | "msetnx" | "bitop" => "set",
        "incr" | "decr" | "incrby" | "decrby" => "incrby",
        "getex" if !expires => "persist",
        "getex" | "expire" | "pexpire" | "expireat" | "pexpireat" => "expire",
        "sort" => "sortstore",
        "georadius" | "georadiusbymember" => "georadiusstore",
        "chunk.load" | "chunk.add" => "restore",
        _ if name.ends_with("store") => name,
        _ => return None,
    };
    Some(if is_gone { "del" } else { events })
}

/// Returns the events of a command that changes a part of a value. `index` counts the keys that it
/// changed before this one.
fn element_events(name: &'static str, words: &[Bytes], index: usize) -> &'static str {
    // Only `COUNT` and a number may follow the end from which a command pops.
    let pops_first = |ends: [&str; 2]| {
        let end = words
            .iter()
            .map(|word| keyword(word))
            .rfind(|word| ends.contains(&&**word));
        end.is_some_and(|end| end == ends[0])
    };
    let increments = || {
        let options = words[2..].iter();
        options
            .take_while(|word| ADD_FLAGS.iter().any(|flag| word.eq_ignore_ascii_case(flag)))
            .any(|word| keyword(word) == "incr")
    };
    match name {
        "bitfield" => "setbit",
        "pfmerge" => "pfadd",
        "hmset" | "hsetnx" => "hset",
        "hpexpire" | "hexpireat" | "hpexpireat" => "hexpire",
        "lpushx" => "lpush",
        "rpushx" => "rpush",
        "blpop" | "brpop" | "bzpopmin" | "bzpopmax" => &name[1..],
        "lmpop" | "blmpop" if pops_first(["left", "right"]) => "lpop",
        "lmpop" | "blmpop" => "rpop",
        "lmove" | "blmove" | "rpoplpush" | "brpoplpush" => list_move_events(words, index),
        "smove" => ["srem", "sadd"][index],
        "zadd" if increments() => "zincr",
        "geoadd" => "zadd",
        "zincrby" => "zincr",
        "zmpop" | "bzmpop" if pops_first(["min", "max"]) => "zpopmin",
        "zmpop" | "bzmpop" => "zpopmax",
        "xgroup" => match &*keyword(&words[1]) {
            "create" => "xgroup-create",
            "setid" => "xgroup-setid",
            "destroy" => "xgroup-destroy",
            "delconsumer" => "xgroup-delconsumer",
            _ => "xgroup-createconsumer",
        },
        "xack" | "xclaim" | "xautoclaim" | "xreadgroup" => "",
        _ => name,
    }
}

/// Returns the events of the source, which changes first, or of the destination.
fn list_move_events(words: &[Bytes], index: usize) -> &'static str {
    let [from, to] = match &words[3..] {
        [from, to, ..] => [from, to].map(|end| usize::from(keyword(end) == "right")),
        _ => [1, 0],
    };
    match index {
        _ if words[1] == words[2] => {
            [["lpush lpop", "lpush rpop"], ["rpush lpop", "rpush rpop"]][to][from]
        }
        0 => ["lpop", "rpop"][from],
        _ => ["lpush", "rpush"][to],
    }
}

/// Appends to a list of events. A list that would be too long loses its oldest repeated events, and
/// then its oldest ones.
fn append(old: &Bytes, new: &'static str) -> Bytes {
    let is_last = || {
        old.strip_suffix(new.as_bytes())
            .is_some_and(|rest| rest.ends_with(b" "))
    };
    let is_full = old.len() + 1 + new.len() > KeyChange::EVENTS_BYTES_MAX;
    if old.is_empty() {
        return Bytes::from_static(new.as_bytes());
    }
    if new.is_empty() || (is_full && is_last()) {
        return old.clone();
    }
    let mut list = [old, new.as_bytes()].join(&b' ');
    while list.len() > KeyChange::EVENTS_BYTES_MAX {
        let mut names = list.split(|byte| *byte == b' ');
        let mut dropped = 0..=names.clone().next().map_or(0, <[u8]>::len);
        let mut start = 0;
        while let Some(name) = names.next() {
            if names.clone().any(|later| later == name) {
                dropped = start..=start + name.len();
                break;
            }
            start += name.len() + 1;
        }
        list.drain(dropped);
    }
    list.into()
}
