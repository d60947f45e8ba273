//! Records as bytes.

use std::assert_matches;

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use tinykv_transaction::record::{
    Change, Gone, INLINE_BYTES_MAX, Intent, Lock, Newest, Past, Value, Version,
};
use tinykv_transaction::{RecordError, Timestamp};

fn bytes() -> impl Strategy<Value = Bytes> {
    vec(any::<u8>(), 0..6).prop_map(Bytes::from)
}

fn timestamp() -> impl Strategy<Value = Timestamp> {
    any::<u64>().prop_map(Timestamp)
}

fn change() -> impl Strategy<Value = Change> {
    prop_oneof![
        Just(Change::Delete),
        bytes().prop_map(|value| Change::Put(Value::Inline(value))),
        any::<u32>().prop_map(|len| Change::Put(Value::Body { len })),
    ]
}

fn lock() -> impl Strategy<Value = Lock> {
    let intent = prop_oneof![
        3 => change().prop_map(Intent::Change),
        1 => Just(Intent::LockOnly),
        1 => Just(Intent::Pessimistic),
    ];
    let numbers = (any::<u64>(), any::<u64>(), any::<bool>());
    let timestamps = (timestamp(), timestamp(), timestamp());
    let keys = (bytes(), vec(bytes(), 0..4));
    (intent, numbers, timestamps, keys).prop_map(|(intent, numbers, timestamps, keys)| Lock {
        intent,
        start: timestamps.0,
        ttl_ms: numbers.0,
        for_update: timestamps.1,
        min_commit: timestamps.2,
        size: numbers.1,
        primary: keys.0,
        is_async: numbers.2,
        secondaries: keys.1,
    })
}

fn newest() -> impl Strategy<Value = Newest> {
    let version = (timestamp(), timestamp(), change());
    let version = version.prop_map(|(commit, start, change)| Version {
        commit,
        start,
        change,
    });
    (proptest::option::of(version), timestamp())
        .prop_map(|(version, touched)| Newest { version, touched })
}

fn past() -> impl Strategy<Value = Past> {
    prop_oneof![
        Just(Past::RolledBack),
        timestamp().prop_map(|commit| Past::LockOnly { commit }),
        (timestamp(), timestamp(), change()).prop_map(|(commit, until, change)| Past::Replaced {
            commit,
            until,
            change,
        }),
    ]
}

proptest! {
    #[test]
    fn records_round_trip(lock in lock(), newest in newest(), past in past()) {
        prop_assert_eq!(Lock::decode(&lock.encode()), Ok(lock));
        prop_assert_eq!(Newest::decode(&newest.encode()), Ok(newest));
        prop_assert_eq!(Past::decode(&past.encode()), Ok(past));
    }

    /// Damage is refused, or is another record: nothing is read into bytes that they do not say.
    #[test]
    fn arbitrary_bytes_round_trip_or_fail_to_decode(kind in any::<u8>(), rest in vec(0_u8..4, 0..80)) {
        let record = Bytes::from([&[1, kind][..], &rest].concat());
        if let Ok(lock) = Lock::decode(&record) {
            prop_assert_eq!(&lock.encode(), &record);
        }
        if let Ok(newest) = Newest::decode(&record) {
            prop_assert_eq!(&newest.encode(), &record);
        }
        if let Ok(past) = Past::decode(&record) {
            prop_assert_eq!(&past.encode(), &record);
        }
        if let Ok(gone) = Gone::decode(&record) {
            prop_assert_eq!(&gone.encode(), &record);
        }
    }

    #[test]
    fn a_truncated_lock_fails_to_decode(mut lock in lock()) {
        lock.intent = Intent::LockOnly;
        let record = lock.encode();
        for len in 0..record.len() {
            prop_assert_eq!(Lock::decode(&record.slice(..len)), Err(RecordError::CutShort));
        }
    }
}

/// Every later release must be able to read the current on-disk formats.
#[test]
fn record_formats_are_stable() {
    let put = |value: &'static [u8]| Change::Put(Value::Inline(Bytes::from_static(value)));
    let lock = Lock {
        intent: Intent::Change(put(b"v")),
        start: Timestamp(1),
        ttl_ms: 2,
        for_update: Timestamp(3),
        min_commit: Timestamp(4),
        size: 5,
        primary: Bytes::from_static(b"p"),
        is_async: true,
        secondaries: vec![Bytes::from_static(b"s")],
    };
    let numbers = b"\x01\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0\x04\0\0\0\0\0\0\0\x05\0\0\0\0\0\0\0";
    let expected = [
        b"\x01\x00\x01",
        &numbers[..],
        b"\x01\0\0\0p\x01\0\0\0\x01\0\0\0sv",
    ]
    .concat();
    assert_eq!(lock.encode(), expected);

    let newest = Newest {
        version: Some(Version {
            commit: Timestamp(2),
            start: Timestamp(1),
            change: Change::Put(Value::Body { len: 5000 }),
        }),
        touched: Timestamp(3),
    };
    let numbers = b"\x02\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x03\0\0\0\0\0\0\0";
    let expected = [b"\x01\x81", &numbers[..], b"\x88\x13\0\0"].concat();
    assert_eq!(newest.encode(), expected);

    let past = Past::Replaced {
        commit: Timestamp(2),
        until: Timestamp(0x0102),
        change: put(b"old"),
    };
    let expected = b"\x01\x02\x02\0\0\0\0\0\0\0\x02\x01\0\0\0\0\0\0old";
    assert_eq!(past.encode(), expected.as_slice());
    let rolled_back = [&[1_u8, 0][..], &[0; 16]].concat();
    assert_eq!(Past::RolledBack.encode(), rolled_back);
    let until = Timestamp(7);
    assert_eq!(
        Gone { until }.encode(),
        b"\x01\x07\0\0\0\0\0\0\0".as_slice()
    );
}

#[test]
fn decode_errors_identify_newer_formats_and_corruption() {
    let decode = |record: &[u8]| Past::decode(&Bytes::copy_from_slice(record));
    let zeros = [0; 16];
    assert_eq!(decode(&[]), Err(RecordError::CutShort));
    assert_eq!(decode(&[2]), Err(RecordError::Format(2)));
    assert_eq!(
        decode(&[&[1, 9], &zeros[..]].concat()),
        Err(RecordError::Kind(9))
    );
    assert_eq!(
        decode(&[&[1, 0], &zeros[..], b"!"].concat()),
        Err(RecordError::Trailing(1))
    );
    // A rollback that has a commit timestamp.
    assert_eq!(
        decode(&[&[1, 0, 7], &zeros[..15]].concat()),
        Err(RecordError::Kind(0))
    );
}

#[test]
fn long_values_are_stored_outside_their_records() {
    let split = |len: usize| Value::split(&Bytes::from(vec![b'x'; len]));
    assert_matches!(split(INLINE_BYTES_MAX), (Value::Inline(_), None));
    let (value, body) = split(INLINE_BYTES_MAX + 1);
    assert_eq!(value, Value::Body { len: 4097 });
    assert_eq!(body.map(|body| body.len()), Some(4097));
}
