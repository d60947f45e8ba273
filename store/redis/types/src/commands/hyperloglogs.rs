//! Commands on HyperLogLogs. Unlike in Redis, `PFCOUNT` does not cache its result, so it needs no log entry.

use bytes::Bytes;

use crate::context::Context;
use crate::failure::Outcome;
use crate::hyperloglog::{BYTES_MAX, HyperLogLog};
use crate::reply::Reply;

pub(super) fn pfadd(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let old = read(cx, &words[1])?;
    let mut has_changed = old.is_none();
    let mut counter = old.unwrap_or(HyperLogLog::EMPTY);
    for element in &words[2..] {
        cx.meter.charge_pass(element.len())?;
        has_changed |= counter.add(element);
    }
    if has_changed {
        write(cx, &words[1], counter)?;
    }
    Ok(Reply::flag(has_changed))
}

pub(super) fn pfcount(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    Ok(Reply::Integer(union(cx, &words[1..])?.count()))
}

pub(super) fn pfmerge(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let counter = union(cx, &words[1..])?;
    write(cx, &words[1], counter)?;
    Ok(Reply::OK)
}

/// Merges one or more keys, of which only two are decoded at a time.
fn union(cx: &mut Context<'_>, keys: &[Bytes]) -> Outcome<HyperLogLog> {
    let mut union = read(cx, &keys[0])?.unwrap_or(HyperLogLog::EMPTY);
    for key in &keys[1..] {
        union.merge(&read(cx, key)?.unwrap_or(HyperLogLog::EMPTY));
    }
    Ok(union)
}

fn read(cx: &mut Context<'_>, word: &Bytes) -> Outcome<Option<HyperLogLog>> {
    let key = cx.key(word)?;
    if cx.string_len(key)?.is_none() {
        return Ok(None);
    }
    let string = cx.substring(key, 0..BYTES_MAX as u64 + 1)?;
    HyperLogLog::decode(&mut cx.meter, &string).map(Some)
}

fn write(cx: &mut Context<'_>, word: &Bytes, counter: HyperLogLog) -> Outcome<()> {
    let (key, string) = (cx.key(word)?, counter.encode());
    cx.meter.charge_for_command(string.len())?;
    let expires_at = cx.expiry(key)?;
    cx.set_string(key, string.into(), expires_at)
}
