//! Commands on keys of any type.

use bytes::Bytes;
use tinykv_command::value::CollectionKind;

use super::arguments::{Options, help, keyword, parse_database, parse_integer};
use super::scan::is_compact;
use crate::collections::set::Set;
use crate::context::Context;
use crate::context::session::raw_key;
use crate::failure::{Outcome, SYNTAX, ensure, error, syntax_error};
use crate::number;
use crate::reply::Reply;
use crate::source::ValuePart;
use crate::state::{Key, Value};
use crate::tree::Tree;

const SAME_KEY: &str = "source and destination objects are the same";

/// The bytes that `MEMORY USAGE` adds to those of a key and its value.
const PAIR_COST_BYTES: u64 = 32;

/// Maximum length of a string that Redis stores in the same allocation as its header.
const EMBEDDED_BYTES_MAX: usize = 44;

pub(super) fn del(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let mut count = 0;
    for word in &words[1..] {
        let key = cx.key(word)?;
        count += u64::from(cx.delete_even_if_damaged(key)?);
    }
    Ok(Reply::count(count))
}

pub(super) fn exists(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let mut count = 0;
    for word in &words[1..] {
        let key = cx.key(word)?;
        count += u64::from(cx.exists(key)?);
    }
    Ok(Reply::count(count))
}

pub(super) fn kind(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let key = cx.key(&words[1])?;
    Ok(Reply::simple(
        cx.value(key, ValuePart::Metadata)?.type_name(),
    ))
}

pub(super) fn rename(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (from, to) = (cx.key(&words[1])?, cx.key(&words[2])?);
    ensure(cx.exists(from)?, "no such key")?;
    if from != to {
        cx.copy(from, to)?;
        cx.delete(from)?;
    }
    Ok(Reply::OK)
}

pub(super) fn renamenx(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (from, to) = (cx.key(&words[1])?, cx.key(&words[2])?);
    ensure(cx.exists(from)?, "no such key")?;
    maybe_move(cx, from, to)
}

pub(super) fn move_key(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let target = raw_key(parse_database(&words[2])?, &words[1])?;
    let (from, to) = (cx.key(&words[1])?, cx.raw_key(&target)?);
    ensure(from != to, SAME_KEY)?;
    maybe_move(cx, from, to)
}

fn maybe_move(cx: &mut Context<'_>, from: Key, to: Key) -> Outcome {
    let moves = cx.exists(from)? && !cx.exists(to)?;
    if moves {
        cx.copy(from, to)?;
        cx.delete(from)?;
    }
    Ok(Reply::flag(moves))
}

pub(super) fn copy(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (mut target, mut replaces) = (cx.session.database, false);
    let mut options = Options(&words[3..]);
    while let Some(name) = options.name() {
        match &*name {
            "replace" => replaces = true,
            "db" => target = parse_database(options.value()?)?,
            _ => return Err(syntax_error()),
        }
    }
    let (from, to) = (
        cx.key(&words[1])?,
        cx.raw_key(&raw_key(target, &words[2])?)?,
    );
    ensure(from != to, SAME_KEY)?;
    let copies = cx.exists(from)? && (replaces || !cx.exists(to)?);
    if copies {
        cx.copy(from, to)?;
    }
    Ok(Reply::flag(copies))
}

pub(super) fn object(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let Some(word) = words.get(2) else {
        return Ok(help(
            words,
            &[
                "ENCODING <key>",
                "    Return the encoding that Redis would use for the value.",
                "FREQ <key>",
                "    Return an error: access frequency is not tracked.",
                "IDLETIME <key>",
                "    Always return 0: access times are not tracked.",
                "REFCOUNT <key>",
                "    Always return 1.",
            ],
        ));
    };
    let key = cx.key(word)?;
    match &*keyword(&words[1]) {
        _ if !cx.exists(key)? => Ok(Reply::Null),
        "encoding" => Ok(Reply::text(encoding(cx, key)?)),
        "refcount" => Ok(Reply::Integer(1)),
        "idletime" => Ok(Reply::Integer(0)),
        _ => Err(error(
            "An LFU maxmemory policy is not selected, access frequency not tracked. Please note that \
             when switching between policies at runtime LRU and LFU data will take some time to adjust.",
        )),
    }
}

/// Estimates the encoding that Redis would use for a value.
fn encoding(cx: &mut Context<'_>, key: Key) -> Outcome<&'static str> {
    let is_integer = |text: &Bytes| number::parse(text).is_some();
    let Value::Collection(tree) = cx.value(key, ValuePart::Payload)?.clone() else {
        return Ok(match cx.substring(key, 0..EMBEDDED_BYTES_MAX as u64 + 1)? {
            value if is_integer(&value) => "int",
            value if value.len() <= EMBEDDED_BYTES_MAX => "embstr",
            _ => "raw",
        });
    };
    Ok(match tree.collection.kind {
        CollectionKind::List => "quicklist",
        CollectionKind::Stream => "stream",
        CollectionKind::Hash if is_compact(&tree, tree.len()) => "listpack",
        CollectionKind::SortedSet if is_compact(&tree, tree.len() / 2) => "listpack",
        CollectionKind::SortedSet => "skiplist",
        CollectionKind::Set
            if is_compact(&tree, tree.len())
                && Set(Tree::clone(&tree)).all(cx)?.iter().all(is_integer) =>
        {
            "intset"
        }
        CollectionKind::Set | CollectionKind::Hash => "hashtable",
    })
}

pub(super) fn memory(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let Some(word) = words.get(2) else {
        return Ok(help(
            words,
            &[
                "USAGE <key> [SAMPLES <count>]",
                "    Return the size of the key and its value in bytes.",
            ],
        ));
    };
    let mut options = Options(&words[3..]);
    while let Some(name) = options.name() {
        ensure(
            name == "samples" && parse_integer(options.value()?)? >= 0,
            SYNTAX,
        )?;
    }
    let key = cx.key(word)?;
    let bytes = match cx.value(key, ValuePart::Payload)? {
        Value::String {
            payload: Some(payload),
            ..
        } => payload.len() as u64,
        Value::PagedString { head, .. } => head.len.into(),
        Value::Collection(tree) => tree.size(),
        _ => return Ok(Reply::Null),
    };
    Ok(Reply::count(word.len() as u64 + bytes + PAIR_COST_BYTES))
}
