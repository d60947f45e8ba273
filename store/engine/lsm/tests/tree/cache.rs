//! The block cache is bounded, a scan does not empty it, and a flush puts there what was being read.

use std::assert_matches;
use std::path::Path;

use tinykv_env::{Prng, SimEnv};
use tinykv_lsm::{Cached, Iter, Lsm, LsmOptions, Snapshot, WriteBatch};

/// Room for about a tenth of the data.
const CACHE_BYTES: u64 = 256 << 10;
const KEYS: u64 = 20_000;
const HOT: u64 = 200;

fn key(number: u64) -> String {
    format!("k{number:06}")
}

fn open() -> Lsm {
    flushed_after_reads(&[])
}

/// A tree with all keys in its memtable.
fn filled() -> Lsm {
    let options = LsmOptions {
        block_bytes: 1 << 10,
        index_partition_bytes: 1 << 10,
        cache_bytes_max: CACHE_BYTES,
        ..LsmOptions::default()
    };
    let lsm = Lsm::open(SimEnv::new(1).shared(), Path::new("/tree"), options).expect("open");
    let random = &mut Prng::new(1);
    for number in 0..KEYS {
        let mut value = vec![0; 120];
        random.fill(&mut value);
        let mut batch = WriteBatch::new();
        batch.put(key(number), value);
        lsm.write(&batch).expect("write");
    }
    lsm
}

/// Reads the hot keys, which stand all over the tree; answers the part of lookups in blocks that
/// the cache did not know.
fn read_hot(lsm: &Lsm, snapshot: &Snapshot) -> f64 {
    let before = lsm.statistics();
    for number in 0..HOT / 4 {
        let found = snapshot.get(key(number * (KEYS / HOT) * 4).as_bytes());
        assert!(found.expect("get").is_some());
    }
    let after = lsm.statistics();
    let misses = after.cache_misses - before.cache_misses;
    let hits = after.cache_hits - before.cache_hits;
    misses as f64 / (hits + misses) as f64
}

#[test]
fn the_cache_stays_within_capacity_and_keeps_hot_blocks() {
    let lsm = open();
    assert!(lsm.statistics().levels[0].bytes > 8 * CACHE_BYTES);
    let snapshot = lsm.snapshot();
    for _ in 0..10 {
        read_hot(&lsm, &snapshot);
    }
    assert!(read_hot(&lsm, &snapshot) < 0.05, "it is warm");
    let mut iter = snapshot.iter(&[], &[]).expect("iterate");
    let mut seen = 0;
    while iter.next().expect("next") {
        seen += 1;
        if seen % 100 == 0 {
            let bytes = lsm.statistics().cache_bytes;
            assert!(bytes <= CACHE_BYTES, "{bytes}");
        }
    }
    assert_eq!(seen, KEYS);
    let missed = read_hot(&lsm, &snapshot);
    assert!(missed < 0.3, "the scan took {missed} of what was hot");
}

#[test]
fn a_background_scan_reads_the_same_pairs_and_caches_nothing() {
    let lsm = open();
    let pairs = |mut iter: Iter| {
        let mut pairs = Vec::new();
        while iter.next().expect("next") {
            pairs.push((iter.key().to_vec(), iter.value()));
        }
        pairs
    };
    let (snapshot, lower, upper) = (lsm.snapshot(), b"k001000", b"k019000");
    let once = pairs(snapshot.iter_once(lower, upper).expect("iterate"));
    assert_eq!((once.len(), lsm.statistics().cache_bytes), (18_000, 0));
    assert_eq!(pairs(snapshot.iter(lower, upper).expect("iterate")), once);
    assert!(lsm.statistics().cache_bytes > CACHE_BYTES / 2);
}

/// A cache too small for anything is no cache, and not wrong.
#[test]
fn reads_work_with_a_zero_size_cache() {
    let options = LsmOptions {
        cache_bytes_max: 0,
        ..LsmOptions::default()
    };
    let lsm = Lsm::open(SimEnv::new(1).shared(), Path::new("/tree"), options).expect("open");
    let mut batch = WriteBatch::new();
    batch.put("a", "1");
    lsm.write(&batch).expect("write");
    lsm.flush().expect("flush");
    for _ in 0..3 {
        let found = lsm.snapshot().get(b"a").expect("get");
        assert_eq!(found.as_deref(), Some(&b"1"[..]));
    }
    let statistics = lsm.statistics();
    assert_eq!((statistics.cache_bytes, statistics.cache_hits), (0, 0));
}

/// Keys in the same block share one cache lookup for that block, and for its index and filter
/// partitions.
#[test]
fn multi_get_fetches_each_block_once() {
    let lsm = open();
    let snapshot = lsm.snapshot();
    let keys: Vec<String> = (5000..5200).map(key).collect();
    let lookups = || {
        let statistics = lsm.statistics();
        statistics.cache_hits + statistics.cache_misses
    };
    let before = lookups();
    let one_by_one: Vec<_> = keys
        .iter()
        .map(|key| snapshot.get(key.as_bytes()).expect("get"))
        .collect();
    let alone = lookups() - before;
    let mut shuffled = keys.clone();
    shuffled.reverse();
    let before = lookups();
    let mut together = snapshot.multi_get(&shuffled).expect("multi_get");
    let grouped = lookups() - before;
    together.reverse();
    assert_eq!(together, one_by_one);
    assert!(together.iter().all(Option::is_some));
    assert!(alone >= keys.len() as u64, "{alone}");
    // Some seven of these keys fill a block.
    assert!(grouped <= keys.len() as u64 / 2, "{grouped} of {alone}");
}

/// Reads some keys from the memtable, overwrites them, and flushes.
fn flushed_after_reads(numbers: &[u64]) -> Lsm {
    let lsm = filled();
    for number in numbers {
        let found = lsm.snapshot().get(key(*number).as_bytes());
        let mut batch = WriteBatch::new();
        batch.put(key(*number), found.expect("get").expect("written"));
        lsm.write(&batch).expect("write");
    }
    lsm.flush().expect("flush");
    lsm
}

#[test]
fn keys_that_were_read_stay_in_memory_through_a_flush() {
    let random = &mut Prng::new(2);
    let mut read: Vec<u64> = (0..10).map(|_| random.below(KEYS / 20)).collect();
    // Neighbours share blocks, and some of them begin one.
    read.extend(KEYS - 40..KEYS);
    let snapshot = flushed_after_reads(&read).snapshot();
    let cached = |number| snapshot.get_cached(key(number).as_bytes()).expect("get");
    for number in read {
        assert_matches!(cached(number), Cached::Found(_), "{number}");
    }
    assert_eq!(cached(KEYS / 2), Cached::NeedsRead);
}

#[test]
fn a_flush_leaves_most_of_the_cache_alone() {
    assert_eq!(flushed_after_reads(&[]).statistics().cache_bytes, 0);
    let all = flushed_after_reads(&Vec::from_iter(0..KEYS));
    let bytes = all.statistics().cache_bytes;
    assert!(
        (CACHE_BYTES / 8..CACHE_BYTES / 3).contains(&bytes),
        "{bytes}"
    );
}
