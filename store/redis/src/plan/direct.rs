//! The commands that are plain reads or puts of raw keys, and so need no unit.
//!
//! A read among them is usually answered from this store's replicas. Otherwise a direct call is a raw request if
//! it runs alone, and [becomes a unit](command_of) if it shares a call with its neighbours.

use bytes::Bytes;
use tinykv_keys::Database;
use tinykv_types::number;

use super::{Call, Command, TimeUnit, is_among};

/// The commands with a direct form. Frequent ones come first, because lookup is linear.
const NAMES: [&str; 13] = [
    "get", "set", "mget", "exists", "ttl", "pttl", "type", "strlen", "getrange", "substr", "touch",
    "getex", "object",
];

/// Returns a command's name and its direct call, if it has one. An invalid command has none, so its unit
/// reports the error.
pub(super) fn plan(words: &[Bytes], database: Database) -> Option<(&'static str, Call)> {
    let (name, arguments) = words.split_first()?;
    let name = *NAMES
        .iter()
        .find(|it| it.as_bytes().eq_ignore_ascii_case(name))?;
    let raw = |key| raw_key(database, key);
    let time_left = |key, unit| Call::TimeLeft { key, unit };
    let call = match (name, arguments) {
        ("get" | "getex", [key]) => Call::Get(raw(key)?),
        ("set", [key, value]) => Call::Set {
            key: raw(key)?,
            value: value.clone(),
        },
        ("mget", [_, ..]) => Call::GetMany(arguments.iter().map(raw).collect::<Option<_>>()?),
        ("exists" | "touch", [_, ..]) => {
            Call::Exists(arguments.iter().map(raw).collect::<Option<_>>()?)
        }
        ("ttl", [key]) => time_left(raw(key)?, TimeUnit::Seconds),
        ("pttl", [key]) => time_left(raw(key)?, TimeUnit::Milliseconds),
        ("type", [key]) => Call::Kind(raw(key)?),
        ("strlen", [key]) => Call::Length(raw(key)?),
        ("getrange" | "substr", [key, start, end]) => Call::GetRange {
            key: raw(key)?,
            start: number::parse(start)?,
            end: number::parse(end)?,
        },
        ("object", [about, key]) if is_among(about, &["encoding"]) => Call::Encoding(raw(key)?),
        _ => return None,
    };
    Some((name, call))
}

/// The inverse of [`plan`].
pub(crate) fn command_of(call: &Call) -> Option<Command> {
    let text = |number: &i64| Bytes::from(number.to_string());
    let (before, after): (&[&'static str], _) = match call {
        Call::Get(_) => (&["GET"], vec![]),
        Call::GetMany(_) => (&["MGET"], vec![]),
        Call::Exists(_) => (&["EXISTS"], vec![]),
        Call::TimeLeft {
            unit: TimeUnit::Seconds,
            ..
        } => (&["TTL"], vec![]),
        Call::TimeLeft { .. } => (&["PTTL"], vec![]),
        Call::Kind(_) => (&["TYPE"], vec![]),
        Call::Length(_) => (&["STRLEN"], vec![]),
        Call::GetRange { start, end, .. } => (&["GETRANGE"], vec![text(start), text(end)]),
        Call::Encoding(_) => (&["OBJECT", "ENCODING"], vec![]),
        Call::Set { value, .. } => (&["SET"], vec![value.clone()]),
        _ => return None,
    };
    let keys = match call {
        Call::Set { key, .. } => std::slice::from_ref(key),
        _ => call.point_reads()?,
    };
    let mut words: Vec<Bytes> = before.iter().copied().map(Bytes::from).collect();
    for key in keys {
        words.push(key.slice_ref(Database::of(key)?.1));
    }
    words.extend(after);
    Some(Command::new(words, Database::of(keys.first()?)?.0))
}

/// Returns the raw key that stores `key`, if it is valid. In database 0 it is not copied.
pub(crate) fn raw_key(database: Database, key: &Bytes) -> Option<Bytes> {
    let raw = match database.number() {
        0 if !key.starts_with(Database::RESERVED) => key.clone(),
        _ => Bytes::from(database.raw_key(key)?),
    };
    tinykv_keys::check_key(&raw).is_ok().then_some(raw)
}

/// Returns the bytes of `value` from `start` to `end`, inclusive. Negative offsets count from the
/// end.
pub(crate) fn byte_range(value: &Bytes, start: i64, end: i64) -> Bytes {
    let length = i64::try_from(value.len()).unwrap_or(i64::MAX);
    let place = |at: i64| match at {
        ..0 => length.saturating_add(at).max(0),
        _ => at,
    };
    let is_inverted = start < 0 && end < 0 && start > end;
    let (start, end) = (place(start), place(end).min(length - 1));
    match (usize::try_from(start), usize::try_from(end)) {
        (Ok(start), Ok(end)) if start <= end && !is_inverted => value.slice(start..=end),
        _ => Bytes::new(),
    }
}
