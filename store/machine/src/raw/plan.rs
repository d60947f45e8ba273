//! Builds a command's operation from the fields of a request. All validation that depends only on
//! the request happens here.

use bytes::Bytes;
use tinykv_command::Shorthand;
use tinykv_command::steps::{Change, NextExpiry, StepList};
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_command::{Command, Condition, NewExpiry, Operation, Swap, Write};

use crate::limits::{self, RequestError};
use crate::space::Space;

/// A value to store, as sent by the client.
#[derive(Clone, Copy, Debug)]
pub struct Pair<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// Time to live in milliseconds, or 0 for no expiry.
    pub ttl_ms: u64,
}

/// Builds an operation that stores one value.
pub fn put(space: Space, pair: Pair<'_>) -> Result<Operation, RequestError> {
    plan_write(space, pair).map(Operation::Put)
}

/// Builds an operation that removes one key.
pub fn delete(space: Space, key: &[u8]) -> Result<Operation, RequestError> {
    space.check_key(key)?;
    Ok(Operation::Delete {
        key: space.engine_key(key),
    })
}

/// Builds an operation that stores several values.
pub fn batch_put<'a>(
    space: Space,
    pairs: impl ExactSizeIterator<Item = Pair<'a>>,
) -> Result<Operation, RequestError> {
    limits::check_key_count(pairs.len(), limits::BATCH_KEYS_MAX)?;
    let mut writes = Vec::new();
    let mut bytes = 0;
    for pair in pairs {
        bytes += pair.key.len() + pair.value.len();
        if bytes > limits::COMMAND_BYTES_MAX {
            return Err(RequestError::BatchTooLong(bytes));
        }
        writes.push(plan_write(space, pair)?);
    }
    check_size(Operation::BatchPut(writes))
}

/// Builds an operation that removes several keys.
pub fn batch_delete<'a>(
    space: Space,
    keys: impl ExactSizeIterator<Item = &'a [u8]>,
) -> Result<Operation, RequestError> {
    limits::check_key_count(keys.len(), limits::BATCH_KEYS_MAX)?;
    let mut engine_keys = Vec::new();
    for key in keys {
        space.check_key(key)?;
        engine_keys.push(space.engine_key(key));
    }
    check_size(Operation::BatchDelete { keys: engine_keys })
}

/// Builds an operation that removes the keys from `start` (inclusive) to `end` (exclusive). Equal
/// bounds yield a no-op.
pub fn delete_range(space: Space, start: &[u8], end: &[u8]) -> Result<Operation, RequestError> {
    space.check_bound(start)?;
    space.check_bound(end)?;
    let (start, end) = (space.lower_bound(start), space.upper_bound(end));
    if start <= end {
        Ok(Operation::DeleteRange { start, end })
    } else {
        Err(RequestError::RangeEmpty)
    }
}

/// Builds an operation that replaces a value if it equals `expected`. If `new` is `None`, the key
/// is removed.
pub fn compare_and_swap(
    space: Space,
    key: &[u8],
    expected: Option<&[u8]>,
    new: Option<(&[u8], u64)>,
) -> Result<Operation, RequestError> {
    space.check_key(key)?;
    expected.map_or(Ok(()), limits::check_value)?;
    let swap = match new {
        None => Swap::Delete,
        Some((value, ttl_ms)) => {
            limits::check_value(value)?;
            Swap::Put {
                stored: StoredValue::encode_plain(value),
                ttl_ms,
            }
        }
    };
    // Check the size, because two values of maximum size would be nearly twice the command limit.
    check_size(Operation::CompareAndSwap {
        key: space.engine_key(key),
        expected: expected.map(Bytes::copy_from_slice),
        swap,
    })
}

/// Builds an operation that adds `delta` to a stored integer.
pub fn increment(space: Space, key: &[u8], delta: i64) -> Result<Operation, RequestError> {
    space.check_key(key)?;
    Ok(Operation::Shorthand(Shorthand::Increment {
        key: space.engine_key(key),
        delta,
    }))
}

/// Builds an operation that appends bytes to a value.
pub fn append(space: Space, key: &[u8], suffix: &[u8]) -> Result<Operation, RequestError> {
    space.check_key(key)?;
    limits::check_value(suffix)?;
    Ok(Operation::Shorthand(Shorthand::Append {
        key: space.engine_key(key),
        suffix: Bytes::copy_from_slice(suffix),
    }))
}

/// Builds an operation that stores one value if the condition holds.
pub fn put_if(
    space: Space,
    key: &[u8],
    value: &[u8],
    condition: Condition,
    expiry: NewExpiry,
) -> Result<Operation, RequestError> {
    space.check_key(key)?;
    limits::check_value(value)?;
    if let NewExpiry::After { ttl_ms } = expiry {
        limits::check_ttl_ms(ttl_ms)?;
    }
    Ok(Operation::Shorthand(Shorthand::PutIf {
        key: space.engine_key(key),
        stored: StoredValue::encode_plain(value),
        condition,
        expiry,
    }))
}

/// Builds an operation that removes several keys and counts those that existed.
pub fn remove<'a>(
    space: Space,
    keys: impl ExactSizeIterator<Item = &'a [u8]>,
) -> Result<Operation, RequestError> {
    limits::check_key_count(keys.len(), limits::REMOVE_KEYS_MAX)?;
    let mut engine_keys = Vec::with_capacity(keys.len());
    for key in keys {
        space.check_key(key)?;
        engine_keys.push(space.engine_key(key));
    }
    check_size(Operation::Shorthand(Shorthand::Remove {
        keys: engine_keys,
    }))
}

/// Builds an operation that sets or removes a key's expiry.
pub fn expire(space: Space, key: &[u8], ttl_ms: u64) -> Result<Operation, RequestError> {
    space.check_key(key)?;
    Ok(Operation::Shorthand(Shorthand::Expire {
        key: space.engine_key(key),
        ttl_ms: limits::check_ttl_ms(ttl_ms)?,
    }))
}

/// Builds an operation from a step list on user keys.
pub fn steps(space: Space, list: StepList) -> Result<Operation, RequestError> {
    let count = list.steps.len() + list.expected.len();
    if count > limits::STEPS_MAX {
        return Err(RequestError::TooManySteps(count));
    }
    list.keys().try_for_each(|key| space.check_key(key))?;
    for step in &list.steps {
        let (expiry, payload) = match &step.change {
            Change::Put { payload, expiry } => (*expiry, &payload[..]),
            Change::Expire { expiry, .. } => (*expiry, &[][..]),
            _ => continue,
        };
        limits::check_value(payload)?;
        if let NextExpiry::After(ms) | NextExpiry::Later(ms) | NextExpiry::At(PlacementTime(ms)) =
            expiry
        {
            limits::check_ttl_ms(ms)?;
        }
    }
    let list = list.map_keys(|key| space.engine_key(key));
    check_size(Operation::Steps(list))
}

fn plan_write(space: Space, pair: Pair<'_>) -> Result<Write, RequestError> {
    space.check_key(pair.key)?;
    limits::check_value(pair.value)?;
    Ok(Write {
        key: space.engine_key(pair.key),
        stored: StoredValue::encode_plain(pair.value),
        ttl_ms: pair.ttl_ms,
    })
}

/// Refuses commands that are too long for the log.
pub fn check_size(operation: Operation) -> Result<Operation, RequestError> {
    let now = PlacementTime(0);
    let command = Command { now, operation };
    match command.encoded_len() {
        0..=limits::COMMAND_BYTES_MAX => Ok(command.operation),
        len => Err(RequestError::BatchTooLong(len)),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const PLAIN: Space = Space::Plain;

    fn pair<'a>(key: &'a [u8], value: &'a [u8]) -> Pair<'a> {
        Pair {
            key,
            value,
            ttl_ms: 0,
        }
    }

    #[test]
    fn planning_encodes_keys_and_values_for_the_engine() {
        let operation = put(PLAIN, pair(b"k", b"v")).expect("fine");
        let expected = Write {
            key: Bytes::from_static(b"rk"),
            stored: Bytes::from_static(b"\0v"),
            ttl_ms: 0,
        };
        assert_eq!(operation, Operation::Put(expected));
        let keyspace = delete(Space::Keyspace, b"r\0\0\x01k").expect("fine");
        let key = Bytes::from_static(b"kr\0\0\x01k");
        assert_eq!(keyspace, Operation::Delete { key });
    }

    #[test]
    fn compare_and_swap_without_a_new_value_plans_a_delete() {
        let removed = compare_and_swap(PLAIN, b"k", Some(b"old"), None).expect("fine");
        let expected = Operation::CompareAndSwap {
            key: Bytes::from_static(b"rk"),
            expected: Some(Bytes::from_static(b"old")),
            swap: Swap::Delete,
        };
        assert_eq!(removed, expected);
    }

    #[test]
    fn a_range_must_start_before_its_end() {
        let range = |start: &[u8], end: &[u8]| delete_range(PLAIN, start, end);
        assert!(range(b"a", b"b").is_ok());
        assert!(range(b"b", b"b").is_ok_and(|nothing| nothing.is_nothing()));
        assert_eq!(range(b"c", b"b"), Err(RequestError::RangeEmpty));
        // An empty bound is the end of the key space. Whether the region extends that far is
        // checked later.
        let all = Operation::DeleteRange {
            start: Bytes::from_static(b"r"),
            end: Bytes::from_static(b"s"),
        };
        assert_eq!(range(b"", b""), Ok(all));
    }

    #[test]
    fn writes_over_the_command_size_limit_are_refused() {
        let value = vec![0; 8 << 20];
        assert!(put(PLAIN, pair(b"k", &value)).is_ok());
        let two = [pair(b"k", &value), pair(b"l", &value)];
        let refused = batch_put(PLAIN, two.into_iter());
        assert_eq!(
            refused,
            Err(RequestError::BatchTooLong(2 * value.len() + 2))
        );
        let swap = compare_and_swap(PLAIN, b"k", Some(&value), Some((&value, 0)));
        assert_matches!(swap, Err(RequestError::BatchTooLong(_)));
        let swap = compare_and_swap(PLAIN, b"k", Some(&value), Some((b"v", 0)));
        assert!(swap.is_ok());
    }

    #[test]
    fn a_batch_with_one_invalid_pair_is_refused() {
        let pairs = [pair(b"k", b"v"), pair(b"", b"v")];
        assert_matches!(
            batch_put(PLAIN, pairs.into_iter()),
            Err(RequestError::Limit(_))
        );
        let keys = [&b"k"[..], b""];
        assert_matches!(
            batch_delete(PLAIN, keys.into_iter()),
            Err(RequestError::Limit(_))
        );
    }
}
