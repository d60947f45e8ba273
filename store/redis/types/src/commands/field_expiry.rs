//! Commands that read and set the expiry of hash fields, as in Redis 7.4.

use bytes::Bytes;
use tinykv_command::value::PlacementTime;

use super::arguments::{integer_at_least, keyword, parse_integer};
use super::expiry::{CONDITIONS, TimeFormat, condition_holds, invalid_time};
use crate::collections::hash::{Columns, Hash};
use crate::context::Context;
use crate::failure::{Outcome, ensure};
use crate::reply::Reply;

/// The latest expiry of a field.
const TIME_MAX: PlacementTime = PlacementTime((1 << 48) - 1);

// The replies for single fields.
const MISSING: i64 = -2;
const PERSISTENT: i64 = -1;
const UNCHANGED: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

const NO_FIELDS: &str = "Number of fields must be a positive integer";

/// Acts on a live field with its expiry, and returns the field's reply.
type Action<'a> =
    dyn Fn(&mut Context<'_>, &mut Hash, &Bytes, Option<PlacementTime>) -> Outcome<i64> + 'a;

pub(super) fn expire(cx: &mut Context<'_>, words: &[Bytes], timing: TimeFormat) -> Outcome {
    let hash = Hash::open(cx, &words[1])?;
    let number = parse_integer(&words[2])?;
    ensure(number >= 0, "invalid expire time, must be >= 0")?;
    let new = timing
        .resolve(cx, number)
        .filter(|time| *time <= TIME_MAX)
        .ok_or_else(|| invalid_time(words))?;
    let condition = keyword(&words[3]);
    let has_condition = CONDITIONS.contains(&&*condition);
    let names = parse_fields(
        &words[3 + usize::from(has_condition)..],
        "Parameter `numFields` should be greater than 0",
    )?;
    for_each(cx, hash, names, &|cx, hash, name, old| {
        if has_condition && !condition_holds(&condition, old, new) {
            Ok(UNCHANGED)
        } else if new <= cx.state.now {
            cx.state.name_events(hash.0.key, "hdel");
            hash.remove(cx, name).map(|_| DELETED)
        } else {
            change(cx, hash, name, Some(new))
        }
    })
}

pub(super) fn ttl(cx: &mut Context<'_>, words: &[Bytes], timing: TimeFormat) -> Outcome {
    let hash = Hash::open(cx, &words[1])?;
    for_each(
        cx,
        hash,
        parse_fields(&words[2..], NO_FIELDS)?,
        &|cx, _, _, time| {
            Ok(time.map_or(PERSISTENT, |time| {
                timing.to_reply_number(cx, time, timing.unit_ms() - 1)
            }))
        },
    )
}

pub(super) fn persist(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let hash = Hash::open(cx, &words[1])?;
    for_each(
        cx,
        hash,
        parse_fields(&words[2..], NO_FIELDS)?,
        &|cx, hash, name, old| old.map_or(Ok(PERSISTENT), |_| change(cx, hash, name, None)),
    )
}

/// Parses `FIELDS count field…`, which has at least two words.
fn parse_fields<'a>(words: &'a [Bytes], bad_count: &str) -> Outcome<&'a [Bytes]> {
    ensure(
        keyword(&words[0]) == "fields",
        "Mandatory argument FIELDS is missing or not at the right position",
    )?;
    let count = integer_at_least(&words[1], 1, bad_count)?;
    ensure(
        count == words.len() as u64 - 2,
        "The `numfields` parameter must match the number of arguments",
    )?;
    Ok(&words[2..])
}

fn for_each(cx: &mut Context<'_>, mut hash: Hash, names: &[Bytes], action: &Action<'_>) -> Outcome {
    let mut replies = Vec::new();
    for name in names {
        replies.push(Reply::Integer(
            match hash.get(cx, name, Columns::Names)? {
                Some(field) => action(cx, &mut hash, name, field.header.expires_at)?,
                None => MISSING,
            },
        ));
    }
    hash.save(cx)?;
    Ok(Reply::Array(replies))
}

fn change(
    cx: &mut Context<'_>,
    hash: &mut Hash,
    name: &Bytes,
    expires_at: Option<PlacementTime>,
) -> Outcome<i64> {
    let field = hash.get(cx, name, Columns::Values)?;
    let value = hash.0.require(cx, field)?.value;
    hash.insert(cx, name, &value, expires_at)?;
    Ok(CHANGED)
}
