//! The five updates as releases 8e0e971 and 963b46b apply them. This code must not change.

use std::collections::BTreeSet;

use bytes::{Bytes, BytesMut};
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_command::{Condition, Conflict, Expiry, NewExpiry, Reply};
use tinykv_keys::VALUE_BYTES_MAX;
use tinykv_replica::{ApplyContext, NeedsKeys};

use crate::apply::integer::parse_integer;
use crate::apply::{advance_time, decode_live};

/// The arguments of a conditional put.
pub(super) struct Put {
    pub(super) key: Bytes,
    pub(super) stored: Bytes,
    pub(super) condition: Condition,
    pub(super) expiry: NewExpiry,
}

pub(super) fn increment(
    key: Bytes,
    delta: i64,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let stored = context.get(&key)?;
    let previous = match decode_live(stored, now, context) {
        Ok(previous) => previous,
        Err(error) => return Ok(Reply::Unreadable(error)),
    };
    let (number, expires_at) = match previous {
        None => (0, None),
        Some(value) => match parse_integer(&value.payload) {
            Some(number) => (number, value.expires_at),
            None => return Ok(Reply::Conflict(Conflict::NotAnInteger)),
        },
    };
    let Some(sum) = number.checked_add(delta) else {
        return Ok(Reply::Conflict(Conflict::Overflow));
    };
    let value = StoredValue {
        collection: None,
        paged: None,
        expires_at,
        payload: Bytes::from(sum.to_string()),
    };
    context.put(key, value.encode());
    Ok(Reply::Sum(sum))
}

pub(super) fn append(
    key: Bytes,
    suffix: &[u8],
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let stored = context.get(&key)?;
    let previous = match decode_live(stored, now, context) {
        Ok(previous) => previous,
        Err(error) => return Ok(Reply::Unreadable(error)),
    };
    let (head, expires_at) = previous.map_or((Bytes::new(), None), |value| {
        (value.payload, value.expires_at)
    });
    // This limit is part of the format: all replicas must enforce the same one.
    let length = head.len() + suffix.len();
    if length > VALUE_BYTES_MAX {
        return Ok(Reply::Conflict(Conflict::TooLong(length)));
    }
    let mut payload = BytesMut::with_capacity(length);
    payload.extend_from_slice(&head);
    payload.extend_from_slice(suffix);
    let value = StoredValue {
        collection: None,
        paged: None,
        expires_at,
        payload: payload.freeze(),
    };
    context.put(key, value.encode());
    Ok(Reply::Length(length as u64))
}

pub(super) fn put_if(
    put: Put,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let stored = context.get(&put.key)?;
    let previous = match decode_live(stored, now, context) {
        Ok(previous) => previous,
        Err(error) => return Ok(Reply::Unreadable(error)),
    };
    let holds = match put.condition {
        Condition::Always => true,
        Condition::IfAbsent => previous.is_none(),
        Condition::IfPresent => previous.is_some(),
    };
    if !holds {
        return Ok(Reply::Stored(false));
    }
    let expires_at = match put.expiry {
        NewExpiry::After { ttl_ms } => expires_at(ttl_ms, now, context),
        NewExpiry::Kept => previous.and_then(|value| value.expires_at),
    };
    let stored = match expires_at {
        None => put.stored,
        Some(_) => with_expiry(&put.stored, expires_at),
    };
    context.put(put.key, stored);
    Ok(Reply::Stored(true))
}

pub(super) fn remove(
    keys: Vec<Bytes>,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let keys: Vec<Bytes> = BTreeSet::from_iter(keys).into_iter().collect();
    let values = context.multi_get(&keys)?;
    let mut removed = 0;
    for (key, stored) in keys.into_iter().zip(values) {
        if stored.is_none() {
            continue;
        }
        // An undecodable value counts as removed: no client could read it, but the key exists.
        if !matches!(decode_live(stored, now, context), Ok(None)) {
            removed += 1;
        }
        context.delete(key);
    }
    Ok(Reply::Removed(removed))
}

pub(super) fn expire(
    key: Bytes,
    ttl_ms: u64,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let stored = context.get(&key)?;
    let previous = match decode_live(stored, now, context) {
        Ok(Some(previous)) => previous,
        Ok(None) => return Ok(Reply::Expiry(Expiry::NotFound)),
        Err(error) => return Ok(Reply::Unreadable(error)),
    };
    let had_expiry = previous.expires_at.is_some();
    let expires_at = expires_at(ttl_ms, now, context);
    if expires_at != previous.expires_at {
        let value = StoredValue {
            collection: None,
            paged: None,
            expires_at,
            payload: previous.payload,
        };
        context.put(key, value.encode());
    }
    Ok(Reply::Expiry(Expiry::Changed { had_expiry }))
}

fn expires_at(
    ttl_ms: u64,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Option<PlacementTime> {
    match ttl_ms {
        0 => None,
        ttl_ms => Some(advance_time(now, context).plus_ms(ttl_ms)),
    }
}

fn with_expiry(plain: &Bytes, expires_at: Option<PlacementTime>) -> Bytes {
    let payload = plain.slice(StoredValue::PLAIN_HEADER_LEN..);
    StoredValue {
        collection: None,
        paged: None,
        expires_at,
        payload,
    }
    .encode()
}
