//! The list against a sorted map, and with readers beside its writers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::thread;

use proptest::prelude::*;

use super::entries::COPIED_BYTES_MAX;
use super::*;
use crate::key::Kind;

/// Entries in the order of internal keys: by key, the newest version first.
type Model = BTreeMap<(Vec<u8>, std::cmp::Reverse<u64>), Vec<u8>>;

/// The turn of a writer that has the list to itself.
const ALONE: WriteSlot = WriteSlot {
    lane: 0,
    after: 0,
    inserted_upto: 0,
};

fn filled(entries: &[(Vec<u8>, usize)]) -> (Arc<SkipList>, Model) {
    let (list, mut model) = (SkipList::new(16 << 10), Model::new());
    let mut writer = list.writer(ALONE);
    let mut hints = writer.search(std::iter::empty());
    for (at, (user, value_bytes)) in entries.iter().enumerate() {
        if at % INTERLEAVED_SEARCHES == 0 {
            hints = writer.search(
                entries[at..]
                    .iter()
                    .take(INTERLEAVED_SEARCHES)
                    .map(|it| &it.0[..]),
            );
        }
        let sequence = at as u64 + 1;
        let value = Bytes::from(vec![sequence as u8; *value_bytes]);
        let taken = match value_bytes % 3 {
            0 => writer.insert_at(
                &hints[at % INTERLEAVED_SEARCHES],
                key::trailer(sequence, Kind::Put),
                &value,
            ),
            _ => writer.insert(user, key::trailer(sequence, Kind::Put), &value),
        };
        assert!(taken >= user.len() + value.len());
        model.insert((user.clone(), std::cmp::Reverse(sequence)), value.to_vec());
    }
    drop(writer);
    (Arc::new(list), model)
}

fn read(iter: &Iter) -> (Vec<u8>, Vec<u8>) {
    (iter.key().to_vec(), iter.value().to_vec())
}

proptest! {
    #[test]
    fn keys_are_ordered_as_bytes(shared in 0..20_usize, ends in prop::array::uniform2("[a-b]{0,20}")) {
        let [one, other] = ends.map(|end| "k".repeat(shared) + &end);
        prop_assert_eq!(key::compare_user_keys(one.as_bytes(), other.as_bytes()), one.cmp(&other));
    }

    #[test]
    fn the_skip_list_matches_a_sorted_map(
        entries in prop::collection::vec(
            (prop::collection::vec(0..4_u8, 0..4), prop_oneof![9 => 0..20_usize, 1 => 500..600_usize]),
            0..200,
        ),
        sought in prop::collection::vec(0..4_u8, 0..5),
        sequence in 0..220_u64,
    ) {
        let (list, model) = filled(&entries);
        let expected: Vec<(Vec<u8>, Vec<u8>)> = model
            .iter()
            .map(|((user, sequence), value)| (key::encode(user, sequence.0, Kind::Put), value.clone()))
            .collect();
        let mut iter = Iter::new(list.clone());
        let (mut forward, mut backward) = (Vec::new(), Vec::new());
        iter.first();
        while iter.valid() {
            forward.push(read(&iter));
            iter.next();
        }
        iter.last();
        while iter.valid() {
            backward.push(read(&iter));
            iter.prev();
        }
        backward.reverse();
        prop_assert_eq!(&forward, &expected);
        prop_assert_eq!(&backward, &expected);

        let target = key::encode_seek(&sought, sequence);
        let split = expected.partition_point(|(key, _)| key::compare(key, &target) == Ordering::Less);
        iter.seek(&target);
        prop_assert_eq!(iter.valid().then(|| read(&iter)), expected.get(split).cloned());
        iter.seek_before(&target);
        let before = split.checked_sub(1).and_then(|at| expected.get(at));
        prop_assert_eq!(iter.valid().then(|| read(&iter)), before.cloned());

        for (at, (internal, _)) in expected.iter().enumerate() {
            iter.seek(internal);
            iter.next_key();
            let next = expected[at..].iter().find(|(other, _)| key::user_key(other) != key::user_key(internal));
            prop_assert_eq!(iter.valid().then(|| read(&iter)), next.cloned());
        }

        // Many entries share a bucket here, so chains are walked to their end and given up.
        for (user, _) in &entries {
            let newest = model.range((user.clone(), std::cmp::Reverse(sequence))..).next();
            let newest = newest.filter(|((found, _), _)| found == user);
            let found = list.get(user, sequence).map(|entry| key::sequence(entry.key()));
            prop_assert_eq!(found, newest.map(|((_, sequence), _)| sequence.0));
        }
    }
}

/// Every reader sees, in either direction, all that was there when it began, in order.
#[test]
fn readers_miss_no_entry_during_concurrent_inserts() {
    const ENTRIES: u64 = 20_000;
    let list = Arc::new(SkipList::new(16 << 10));
    let written = AtomicU64::new(0);
    thread::scope(|scope| {
        scope.spawn(|| {
            for sequence in 1..=ENTRIES {
                // Runs of a few in order, anywhere.
                let place = (sequence / 5).wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 20 << 8;
                let user = (place + sequence % 5).to_be_bytes();
                let trailer = key::trailer(sequence, Kind::Put);
                let value = Bytes::copy_from_slice(&sequence.to_le_bytes());
                list.writer(ALONE).insert(&user, trailer, &value);
                written.store(sequence, Memory::Release);
            }
        });
        for forward in [true, false] {
            let (list, written) = (&list, &written);
            scope.spawn(move || {
                loop {
                    let there = written.load(Memory::Acquire);
                    let mut iter = Iter::new(list.clone());
                    if forward {
                        iter.first()
                    } else {
                        iter.last()
                    }
                    let (mut seen, mut last) = (0, None::<Vec<u8>>);
                    while iter.valid() {
                        let key = iter.key().to_vec();
                        if let Some(last) = &last {
                            let order = key::compare(last, &key);
                            assert_eq!(order == Ordering::Less, forward);
                        }
                        let sequence = key::sequence(&key);
                        assert_eq!(iter.value(), &sequence.to_le_bytes()[..]);
                        seen += u64::from(sequence <= there);
                        last = Some(key);
                        if forward { iter.next() } else { iter.prev() }
                    }
                    assert_eq!(seen, there);
                    if there == ENTRIES {
                        break;
                    }
                }
            });
        }
    });
}

/// The writers take adjacent keys in the same order, so that they race for the same links.
#[test]
fn writers_that_race_lose_no_entry() {
    const WRITERS: u64 = 4;
    const ENTRIES: u64 = 40_000;
    let list = Arc::new(SkipList::new(1 << 20));
    let taken = AtomicU64::new(0);
    thread::scope(|scope| {
        for lane in 0..WRITERS as usize {
            let (list, taken) = (&list, &taken);
            scope.spawn(move || {
                let mut writer = list.writer(WriteSlot { lane, ..ALONE });
                while let number @ ..ENTRIES = taken.fetch_add(1, Memory::Relaxed) {
                    let trailer = key::trailer(1, Kind::Put);
                    writer.insert(&number.to_be_bytes(), trailer, &Bytes::new());
                }
            });
        }
    });
    let (mut forward, mut backward) = (Iter::new(list.clone()), Iter::new(list.clone()));
    forward.first();
    backward.last();
    for number in 0..ENTRIES {
        let (user, mirrored) = (number.to_be_bytes(), (ENTRIES - 1 - number).to_be_bytes());
        assert_eq!(key::user_key(forward.key()), user);
        assert_eq!(key::user_key(backward.key()), mirrored);
        assert!(list.get(&user, 1).is_some(), "{number}");
        let sought = list.seek(&key::encode_seek(&user, 1));
        assert_eq!(sought.map(Entry::key), Some(forward.key()));
        forward.next();
        backward.prev();
    }
    assert!(!forward.valid() && !backward.valid());
    assert!(!list.is_index_unordered.load(Memory::Relaxed));
}

#[test]
fn a_version_that_arrives_after_a_newer_one_does_not_hide_it() {
    let list = SkipList::new(16 << 10);
    for sequence in [2, 1] {
        let turn = WriteSlot {
            lane: sequence as usize,
            after: sequence - 1,
            inserted_upto: 0,
        };
        let trailer = key::trailer(sequence, Kind::Put);
        list.writer(turn).insert(b"key", trailer, &Bytes::new());
    }
    let found = |sequence| list.get(b"key", sequence).map(|it| key::sequence(it.key()));
    assert_eq!([0, 1, 2, 3].map(found), [None, Some(1), Some(2), Some(2)]);
}

/// A value that counts its drops.
struct Counted(Arc<AtomicUsize>, Vec<u8>);

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.1
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_add(1, Memory::Relaxed);
    }
}

#[test]
fn long_values_are_shared_until_the_list_is_dropped() {
    let dropped = Arc::new(AtomicUsize::new(0));
    let list = Arc::new(SkipList::new(16 << 10));
    for (sequence, bytes) in [10, COPIED_BYTES_MAX + 1, 1 << 20].into_iter().enumerate() {
        let value = Bytes::from_owner(Counted(dropped.clone(), vec![7; bytes]));
        let trailer = key::trailer(sequence as u64, Kind::Put);
        list.writer(ALONE).insert(b"key", trailer, &value);
    }
    assert_eq!(dropped.load(Memory::Relaxed), 1, "the short one was copied");
    let mut iter = Iter::new(list);
    iter.first();
    let longest = iter.value();
    drop(iter);
    assert_eq!(dropped.load(Memory::Relaxed), 2, "one is still held");
    assert_eq!(longest.len(), 1 << 20);
    drop(longest);
    assert_eq!(dropped.load(Memory::Relaxed), 3);
}

#[test]
fn a_seek_finds_its_key_while_smaller_ones_arrive_right_before_it() {
    let list = SkipList::new(0);
    let add = |user: &[u8]| {
        list.writer(ALONE)
            .insert(user, key::trailer(1, Kind::Put), &Bytes::new())
    };
    add(b"z");
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (0..200_000_u32).for_each(|it| _ = add(&it.to_be_bytes())));
        let wanted = key::encode_seek(b"z", 1);
        while !writer.is_finished() {
            assert_eq!(
                list.seek(&wanted).map(|it| key::user_key(it.key())),
                Some(&b"z"[..])
            );
        }
    });
}
