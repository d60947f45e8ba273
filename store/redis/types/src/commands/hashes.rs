//! Commands on hashes.

use bytes::Bytes;

use super::arguments::{NOT_A_FLOAT, pairs, parse_integer};
use super::strings::{add_decimal, add_integer, is_finite};
use crate::collections::hash::{Columns, Field, Hash};
use crate::context::Context;
use crate::failure::{Outcome, ensure};
use crate::reply::Reply;

pub(super) fn hset(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let fields = pairs(words, 2)?;
    let (mut hash, mut added) = (Hash::open(cx, &words[1])?, 0);
    for [name, value] in fields {
        added += u64::from(hash.insert(cx, name, value, None)?);
    }
    hash.save(cx)?;
    Ok(Reply::count(added))
}

pub(super) fn hmset(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    hset(cx, words).map(|_| Reply::OK)
}

pub(super) fn hsetnx(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    match field(cx, words, Columns::Names)? {
        Some(_) => Ok(Reply::Integer(0)),
        None => hset(cx, words),
    }
}

pub(super) fn hget(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    Ok(Reply::optional(
        field(cx, words, Columns::Values)?.map(|field| field.value),
    ))
}

pub(super) fn hmget(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (hash, mut values) = (Hash::open(cx, &words[1])?, Vec::new());
    for name in &words[2..] {
        values.push(Reply::optional(
            hash.get(cx, name, Columns::Values)?
                .map(|field| field.value),
        ));
    }
    Ok(Reply::Array(values))
}

pub(super) fn hexists(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    Ok(Reply::flag(field(cx, words, Columns::Names)?.is_some()))
}

pub(super) fn hstrlen(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    Ok(Reply::count(
        field(cx, words, Columns::Names)?.map_or(0, |field| field.header.value_len as u64),
    ))
}

pub(super) fn hlen(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    Hash::open(cx, &words[1])?.len(cx).map(Reply::count)
}

pub(super) fn hdel(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (mut hash, mut removed) = (Hash::open(cx, &words[1])?, 0);
    for name in &words[2..] {
        removed += u64::from(hash.remove(cx, name)?);
    }
    hash.save(cx)?;
    Ok(Reply::count(removed))
}

pub(super) fn all(cx: &mut Context<'_>, words: &[Bytes], columns: Columns) -> Outcome {
    let fields = Hash::open(cx, &words[1])?.all(cx, columns)?.into_iter();
    let fields = fields.map(|field| (Reply::Bulk(field.name), Reply::Bulk(field.value)));
    Ok(match columns {
        Columns::Both => Reply::Map(fields.collect()),
        _ => Reply::Array(
            fields
                .map(|(name, value)| {
                    if columns == Columns::Names {
                        name
                    } else {
                        value
                    }
                })
                .collect(),
        ),
    })
}

pub(super) fn hincrby(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let delta = parse_integer(&words[3])?;
    let old = field(cx, words, Columns::Values)?;
    let sum = add_integer(
        old.as_ref().map(|old| &old.value[..]),
        delta,
        "hash value is not an integer",
    )?;
    update(cx, words, old, sum.to_string().as_bytes())?;
    Ok(Reply::Integer(sum))
}

pub(super) fn hincrbyfloat(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    ensure(
        is_finite(&words[3], NOT_A_FLOAT)?,
        "value is NaN or Infinity",
    )?;
    let old = field(cx, words, Columns::Values)?;
    let sum = add_decimal(
        old.as_ref().map(|old| &old.value[..]),
        &words[3],
        "hash value is not a float",
    )?;
    update(cx, words, old, &sum)?;
    Ok(Reply::Bulk(sum))
}

/// Returns the field that a command names after its key.
fn field(cx: &mut Context<'_>, words: &[Bytes], columns: Columns) -> Outcome<Option<Field>> {
    Hash::open(cx, &words[1])?.get(cx, &words[2], columns)
}

/// Sets the value of that field, and keeps its expiry.
fn update(cx: &mut Context<'_>, words: &[Bytes], old: Option<Field>, value: &[u8]) -> Outcome<()> {
    let mut hash = Hash::open(cx, &words[1])?;
    hash.insert(
        cx,
        &words[2],
        value,
        old.and_then(|old| old.header.expires_at),
    )?;
    hash.save(cx)
}
