//! The codec keeps every command, shares its input and survives any input.

mod archive;
mod effects;
mod journal;

use bytes::BytesMut;
use proptest::collection::vec;
use proptest::option::of;
use proptest::prelude::*;
use tinykv_transaction::command::{
    Action, Assertion, Check, CheckStatus, LockKeys, Mutation, Prewrite,
};

use super::steps::*;
use super::*;
use crate::value::StoredValue;

fn bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..24).prop_map(Bytes::from)
}

fn write() -> impl Strategy<Value = Write> {
    (bytes(), bytes(), any::<u64>()).prop_map(|(key, stored, ttl_ms)| Write {
        key,
        stored,
        ttl_ms,
    })
}

fn swap() -> impl Strategy<Value = Swap> {
    prop_oneof![
        Just(Swap::Delete),
        (bytes(), any::<u64>()).prop_map(|(stored, ttl_ms)| Swap::Put { stored, ttl_ms }),
    ]
}

fn condition() -> impl Strategy<Value = Condition> {
    prop_oneof![
        Just(Condition::Always),
        Just(Condition::IfAbsent),
        Just(Condition::IfPresent),
    ]
}

fn expiry() -> impl Strategy<Value = NewExpiry> {
    prop_oneof![
        Just(NewExpiry::Kept),
        any::<u64>().prop_map(|ttl_ms| NewExpiry::After { ttl_ms }),
    ]
}

fn update() -> impl Strategy<Value = Operation> {
    prop_oneof![
        (bytes(), any::<i64>())
            .prop_map(|(key, delta)| Operation::Shorthand(Shorthand::Increment { key, delta })),
        (bytes(), bytes())
            .prop_map(|(key, suffix)| Operation::Shorthand(Shorthand::Append { key, suffix })),
        (bytes(), bytes(), condition(), expiry()).prop_map(|(key, stored, condition, expiry)| {
            Operation::Shorthand(Shorthand::PutIf {
                key,
                stored,
                condition,
                expiry,
            })
        }),
        vec(bytes(), 0..5).prop_map(|keys| Operation::Shorthand(Shorthand::Remove { keys })),
        (bytes(), any::<u64>())
            .prop_map(|(key, ttl_ms)| Operation::Shorthand(Shorthand::Expire { key, ttl_ms })),
    ]
}

fn next_expiry() -> impl Strategy<Value = NextExpiry> {
    prop_oneof![
        Just(NextExpiry::Never),
        Just(NextExpiry::Kept),
        any::<u64>().prop_map(NextExpiry::After),
        any::<u64>().prop_map(NextExpiry::Later),
        any::<u64>().prop_map(|ms| NextExpiry::At(PlacementTime(ms))),
    ]
}

fn only() -> impl Strategy<Value = ExpiryCondition> {
    let compares = of(any::<(u8, u8)>()).prop_map(|pair| pair.map(|(a, b)| a.cmp(&b)));
    (of(any::<bool>()), compares)
        .prop_map(|(exists, compares)| ExpiryCondition { exists, compares })
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        Just(Change::Read),
        Just(Change::Remove),
        (bytes(), next_expiry()).prop_map(|(payload, expiry)| Change::Put { payload, expiry }),
        (next_expiry(), only()).prop_map(|(expiry, only)| Change::Expire { expiry, only }),
        any::<i64>().prop_map(|delta| Change::Add { delta }),
        bytes().prop_map(|delta| Change::AddDecimal { delta }),
        bytes().prop_map(|suffix| Change::Append { suffix }),
        (any::<u32>(), bytes()).prop_map(|(offset, bytes)| Change::Overwrite {
            offset: offset.into(),
            bytes
        }),
        (bytes(), any::<(bool, bool)>()).prop_map(|(to, (replaces, moves))| Change::Copy {
            to,
            replaces,
            moves
        }),
    ]
}

fn stored_value() -> impl Strategy<Value = StoredValue> {
    (of(any::<u64>()), bytes()).prop_map(|(expires_at, payload)| StoredValue {
        collection: None,
        paged: None,
        expires_at: expires_at.map(PlacementTime),
        payload,
    })
}

fn transaction() -> impl Strategy<Value = StepList> {
    let when = prop_oneof![
        Just(When::Always),
        Just(When::IfAbsent),
        Just(When::IfPresent),
        bytes().prop_map(When::IfIs),
    ];
    let step = (bytes(), when, change(), any::<bool>());
    let step = step.prop_map(|(key, when, change, returns_payload)| Step {
        key,
        when,
        change,
        returns_payload,
    });
    let expected = (bytes(), of(stored_value())).prop_map(|(key, value)| Expected { key, value });
    (vec(expected, 0..3), vec(step, 0..4))
        .prop_map(|(expected, steps)| StepList { expected, steps })
}

fn transacted() -> impl Strategy<Value = StepsOutcome> {
    use StepError::*;
    let errors = [
        NotAnInteger,
        Overflow,
        TooLong,
        NotADecimal,
        DecimalOverflow,
        NotFound,
    ];
    let outcome = (any::<bool>(), of(stored_value()), any::<i64>(), bytes());
    let outcome = outcome.prop_map(|(done, previous, number, text)| StepOutcome {
        done,
        previous,
        number,
        text,
    });
    let outcome = prop_oneof![
        outcome.prop_map(Ok),
        (0..errors.len()).prop_map(move |at| Err(errors[at])),
    ];
    prop_oneof![
        vec(outcome, 0..5).prop_map(StepsOutcome::Done),
        Just(StepsOutcome::Unexpected),
        Just(StepsOutcome::TooLong),
    ]
}

fn timestamp() -> impl Strategy<Value = Timestamp> {
    any::<u64>().prop_map(Timestamp)
}

fn prewrite() -> impl Strategy<Value = Prewrite> {
    let assertion = prop_oneof![Just(Assertion::Exists), Just(Assertion::NotExists)];
    let check = prop_oneof![
        Just(Check::Conflicts),
        Just(Check::Locked),
        Just(Check::Nothing),
    ];
    let action = prop_oneof![
        bytes().prop_map(Action::Put),
        bytes().prop_map(Action::Insert),
        Just(Action::Delete),
        Just(Action::Lock),
        Just(Action::CheckNotExists),
    ];
    let mutation = (bytes(), action, check, of(assertion));
    let mutation = mutation.prop_map(|(key, action, check, assertion)| Mutation {
        key,
        action,
        check,
        assertion,
    });
    let timestamps = (timestamp(), timestamp(), timestamp(), timestamp());
    let rest = (any::<(u64, u64, bool, bool)>(), bytes());
    let keys = (vec(bytes(), 0..3), vec(mutation, 0..4));
    (timestamp(), timestamps, rest, keys).prop_map(|(start, times, (rest, primary), keys)| {
        Prewrite {
            start,
            primary,
            ttl_ms: rest.0,
            size: rest.1,
            for_update: times.0,
            min_commit: times.1,
            max_commit: times.2,
            chosen: times.3,
            is_one_phase: rest.2,
            is_async: rest.3,
            secondaries: keys.0,
            mutations: keys.1,
        }
    })
}

fn check_status() -> impl Strategy<Value = CheckStatus> {
    let flags = any::<(bool, bool, bool, bool)>();
    let timestamps = (timestamp(), timestamp(), timestamp());
    (timestamps, bytes(), flags).prop_map(|((start, caller, now), primary, flags)| CheckStatus {
        start,
        primary,
        caller,
        now,
        rolls_back_missing: flags.0,
        is_forced_sync: flags.1,
        is_about_pessimistic: flags.2,
        verifies_primary: flags.3,
    })
}

fn lock_keys() -> impl Strategy<Value = LockKeys> {
    let timestamps = (timestamp(), timestamp(), timestamp());
    let assertion = prop_oneof![Just(Assertion::Exists), Just(Assertion::NotExists)];
    let keys = vec((bytes(), of(assertion)), 0..4);
    (timestamps, any::<(u64, bool)>(), bytes(), keys).prop_map(|(times, rest, primary, keys)| {
        LockKeys {
            start: times.0,
            primary,
            ttl_ms: rest.0,
            for_update: times.1,
            min_commit: times.2,
            only_if_exists: rest.1,
            keys,
        }
    })
}

fn percolator() -> impl Strategy<Value = Percolator> {
    let point = (1..=u64::MAX).prop_map(Timestamp);
    let ending = || (timestamp(), timestamp(), vec(bytes(), 0..4));
    prop_oneof![
        4 => prewrite().prop_map(Percolator::Prewrite),
        1 => lock_keys().prop_map(Percolator::LockKeys),
        1 => check_status().prop_map(Percolator::CheckStatus),
        1 => ending().prop_map(|(start, commit, keys)| Percolator::Commit { start, commit, keys }),
        1 => ending().prop_map(|(start, _, keys)| Percolator::RollBack { start, keys }),
        1 => ending().prop_map(|(start, _, keys)| Percolator::CheckSecondaries { start, keys }),
        1 => ending().prop_map(|(start, for_update, keys)| Percolator::UnlockKeys {
            start,
            for_update,
            keys,
        }),
        1 => (of(point), ending()).prop_map(|(commit, (start, _, keys))| Percolator::Resolve {
            start,
            commit,
            keys,
        }),
        1 => (bytes(), any::<u64>()).prop_map(|(primary, ttl_ms)| Percolator::Heartbeat {
            start: Timestamp(ttl_ms / 2),
            primary,
            ttl_ms,
        }),
    ]
}

fn locking() -> impl Strategy<Value = crate::locking::Locking> {
    use crate::locking::{Claim, Decision, Intent, Locking, Owner, Preparation, Serial};
    let serial = || any::<u64>().prop_map(Serial);
    let owner = || (bytes(), serial()).prop_map(|(primary, serial)| Owner { primary, serial });
    let claim = |(key, needs_payload)| Claim { key, needs_payload };
    let claims = || vec((bytes(), any::<bool>()).prop_map(claim), 0..4);
    let put = bytes().prop_map(|it| Intent::Put(crate::value::StoredValue::encode_plain(&it)));
    let intent = prop_oneof![Just(Intent::Keep), Just(Intent::Delete), put];
    let lock = (bytes(), serial(), intent).prop_map(|(key, serial, intent)| Preparation {
        key,
        serial,
        intent,
    });
    let decisions = vec![
        Decision::Ask,
        Decision::Commit,
        Decision::RollBack,
        Decision::Forget,
    ];
    let finish = |(owner, is_committed, keys)| Locking::Finish {
        owner,
        is_committed,
        keys,
    };
    prop_oneof![
        (any::<u64>(), claims()).prop_map(|(nonce, claims)| Locking::Begin { nonce, claims }),
        (owner(), claims()).prop_map(|(owner, claims)| Locking::Lock { owner, claims }),
        vec(lock, 0..4).prop_map(Locking::Prepare),
        (owner(), proptest::sample::select(decisions))
            .prop_map(|(owner, it)| Locking::Decide(owner, it)),
        (owner(), any::<bool>(), vec(bytes(), 0..4)).prop_map(finish),
        serial().prop_map(Locking::Clear),
    ]
}

fn operation() -> impl Strategy<Value = Operation> {
    prop_oneof![
        5 => update(),
        7 => effects::operation(),
        2 => journal::operation(),
        3 => archive::operation(),
        5 => transaction().prop_map(Operation::Steps),
        9 => percolator().prop_map(Operation::Percolator),
        6 => locking().prop_map(Operation::Locking),
        1 => timestamp().prop_map(Operation::RaiseSafePoint),
        1 => vec(bytes(), 0..5).prop_map(Operation::DropBodies),
        1 => vec(bytes(), 0..3).prop_map(Operation::Ingest),
        1 => (bytes(), bytes()).prop_map(|(start, end)| Operation::Destroy { start, end }),
        1 => Just(Operation::AdvanceTime),
        1 => write().prop_map(Operation::Put),
        1 => bytes().prop_map(|key| Operation::Delete { key }),
        1 => vec(write(), 0..5).prop_map(Operation::BatchPut),
        1 => vec(bytes(), 0..5).prop_map(|keys| Operation::BatchDelete { keys }),
        1 => (bytes(), bytes()).prop_map(|(start, end)| Operation::DeleteRange { start, end }),
        1 => (bytes(), of(bytes()), swap()).prop_map(|(key, expected, swap)| {
            Operation::CompareAndSwap {
                key,
                expected,
                swap,
            }
        }),
    ]
}

fn command() -> impl Strategy<Value = Command> {
    (any::<u64>(), operation()).prop_map(|(now, operation)| Command {
        now: PlacementTime(now),
        operation,
    })
}

fn encode(command: &Command) -> Bytes {
    let mut out = BytesMut::new();
    command.encode_into(&mut out);
    out.freeze()
}

proptest! {
    #[test]
    fn an_outcome_round_trips(outcome in transacted()) {
        prop_assert_eq!(StepsOutcome::decode(&outcome.encode()), Ok(outcome));
    }

    #[test]
    fn a_command_round_trips(command in command()) {
        let encoded = encode(&command);
        prop_assert_eq!(encoded.len(), command.encoded_len());
        prop_assert_eq!(Command::decode(&encoded), Ok(command));
    }

    #[test]
    fn a_truncated_command_fails_to_decode(command in command()) {
        let encoded = encode(&command);
        for len in 0..encoded.len() {
            prop_assert_eq!(Command::decode(&encoded.slice(..len)), Err(CommandError::CutShort));
        }
    }

    #[test]
    fn arbitrary_bytes_round_trip_or_fail_to_decode(
        tail in vec(any::<u8>(), 0..64),
        kind in 0_u8..26,
    ) {
        let input = Bytes::from([&[1, 0, 0, 0, 0, 0, 0, 0, 0, kind][..], &tail].concat());
        if let Ok(command) = Command::decode(&input) {
            prop_assert_eq!(encode(&command), input);
        }
    }
}

#[test]
fn decoding_does_not_copy_the_input() {
    let put = Command {
        now: PlacementTime(7),
        operation: Operation::Put(Write {
            key: Bytes::from_static(b"rkey"),
            stored: Bytes::from_static(b"\0value"),
            ttl_ms: 0,
        }),
    };
    let encoded = encode(&put);
    let Ok(Command {
        operation: Operation::Put(write),
        ..
    }) = Command::decode(&encoded)
    else {
        panic!("a put was encoded");
    };
    let input = encoded.as_ptr_range();
    assert!(input.contains(&write.key.as_ptr()), "the key was copied");
    assert!(
        input.contains(&write.stored.as_ptr()),
        "the value was copied"
    );
}

#[test]
fn decode_errors_identify_newer_formats_and_corruption() {
    let decode = |bytes: &'static [u8]| Command::decode(&Bytes::from_static(bytes));
    let advance = b"\x01\0\0\0\0\0\0\0\0\x00";
    assert!(decode(advance).is_ok());
    assert_eq!(decode(b"\x02"), Err(CommandError::Version(2)));
    assert_eq!(
        decode(b"\x01\0\0\0\0\0\0\0\0\xEE"),
        Err(CommandError::Operation(0xEE))
    );
    assert_eq!(
        decode(b"\x01\0\0\0\0\0\0\0\0\x00!"),
        Err(CommandError::Trailing(1))
    );
    assert_eq!(
        decode(b"\x01\0\0\0\0\0\0\0\0\x06\0\0\0\0\x07"),
        Err(CommandError::Tag(7))
    );
    // A count of four thousand million writes with nothing behind it.
    assert_eq!(
        decode(b"\x01\0\0\0\0\0\0\0\0\x03\xFF\xFF\xFF\xFF"),
        Err(CommandError::CutShort)
    );
}

/// The last kind of operation that the previous release decodes, by its number in the encoding.
const LAST_KIND: u8 = 32;

/// The last kind of locking command that the previous release decodes.
const LAST_LOCKING_KIND: u8 = 10;

proptest! {
    /// A further kind needs a cluster version, which its proposer must require.
    #[test]
    fn the_previous_release_knows_every_kind_of_operation(operation in operation()) {
        // The format and the time precede the kind.
        let (at, last) = match operation {
            Operation::Locking(_) => (10, LAST_LOCKING_KIND),
            _ => (9, LAST_KIND),
        };
        let kind = operation.encode()[at];
        prop_assert!(kind <= last, "kind {} is new", kind);
    }
}
