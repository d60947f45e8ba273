//! Compares the recorded reads with running the program again.

use std::assert_matches;

use proptest::collection::btree_map;
use proptest::option;
use proptest::prelude::*;

use super::super::writes::{MergedScan, Next, Writes};
use super::*;

type Pair = (Bytes, Bytes);

fn byte(byte: u8) -> Bytes {
    vec![byte].into()
}

fn stored(data: &BTreeMap<u8, u8>, scan: &Scan) -> Vec<Pair> {
    let pairs = data.iter().map(|(key, value)| (byte(*key), byte(*value)));
    let mut pairs = Vec::from_iter(pairs.filter(|(key, _)| scan.lower <= key && *key < scan.upper));
    if scan.direction == Direction::Reverse {
        pairs.reverse();
    }
    pairs
}

/// Calls `next` several times, and returns the results.
fn consume(
    data: &BTreeMap<u8, u8>,
    writes: &Writes,
    scan: &Scan,
    calls: usize,
    reads: &mut Reads,
) -> Vec<Option<Pair>> {
    let (mut merged, mut cursor) = (MergedScan::new(Some(writes), scan), reads.on_scan(scan));
    merged.on_read(stored(data, scan), true);
    cursor.buffered.extend(stored(data, scan));
    let next = |_| {
        let pair = match merged.next() {
            Next::Pair(key, value) => Some((key, value)),
            _ => None,
        };
        reads.on_next(&mut cursor, pair.as_ref().map(|it| &it.0));
        pair
    };
    (0..calls).map(next).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(3_000))]
    #[test]
    fn a_scan_is_invalid_exactly_if_the_program_would_see_a_change(
        mut data in btree_map(0..10u8, 0..2u8, 0..8),
        own in btree_map(0..10u8, any::<bool>(), 0..3),
        (changed, value) in (0..10u8, option::of(0..2u8)),
        (is_reverse, limit, calls) in (any::<bool>(), option::of(0..4u64), 0..7usize),
    ) {
        // A change of a written key is a write conflict.
        prop_assume!(!own.contains_key(&changed));
        let mut writes = Writes::default();
        for (key, is_put) in own {
            if is_put { writes.put(byte(key), byte(9)) } else { writes.delete(byte(key)) }
        }
        let scan = Scan { limit, ..Scan::range(byte(1), byte(9)) };
        let scan = if is_reverse { scan.reverse() } else { scan };
        let mut reads = Reads::default();
        let before = consume(&data, &writes, &scan, calls, &mut reads);
        data.remove(&changed);
        data.extend(value.map(|it| (changed, it)));
        let after = consume(&data, &writes, &scan, calls, &mut Reads::default());
        let is_valid = reads.to_repeat(|_| false)?.into_iter().all(|read| {
            let Read::Scan(scan, digest) = read else { unreachable!() };
            let pairs = stored(&data, &scan).into_iter().take(scan.limit.expect("a limit") as usize);
            pairs.fold(Digest::default(), |digest, pair| digest.with(&pair)) == digest
        });
        prop_assert_eq!(is_valid, before == after);
    }
}

#[test]
fn reads_beyond_the_limit_are_dropped_and_fail_the_commit() {
    let mut reads = Reads::default();
    for number in 0..600u16 {
        reads.on_get(&number.to_be_bytes().repeat(30_000), None);
    }
    assert!(reads.keys.is_empty());
    assert_matches!(
        reads.to_repeat(|_| true),
        Err(TransactionError::TooManyReads { .. })
    );
}

#[test]
fn keys_are_repeated_in_batches_of_bounded_count_and_size() {
    for (value_bytes, expected) in [
        (10, vec![512, 488]),
        (10 << 10, [vec![103; 9], vec![73]].concat()),
    ] {
        let (mut reads, value) = (Reads::default(), Bytes::from(vec![0; value_bytes]));
        for number in 0..1_000u16 {
            reads.on_get(&number.to_be_bytes(), Some(&value));
        }
        let len = |read| match read {
            Read::Keys(keys) => keys.len(),
            Read::Scan(..) => unreachable!(),
        };
        let batches = reads.to_repeat(|_| false).expect("they fit");
        assert_eq!(Vec::from_iter(batches.into_iter().map(len)), expected);
    }
}
