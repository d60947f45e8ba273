//! The estimated number of keys in a range, for values of any sizes.

use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use tinykv_env::{Prng, SimEnv};
use tinykv_lsm::{Lsm, LsmOptions, WriteBatch};

use crate::support::cases;

/// The sizes of values, up to those that go to value files.
const VALUE_BYTES: [usize; 6] = [0, 1, 30, 500, 2_000, 40_000];

/// The most keys and bytes of a run of equal values.
const RUN_KEYS_MAX: usize = 8_000;
const RUN_BYTES_MAX: usize = 1 << 20;

fn key(number: usize) -> Bytes {
    format!("k{number:07}").into()
}

fn open(seed: u64) -> Lsm {
    let env = SimEnv::new(seed).shared();
    Lsm::open(env, Path::new("/tree"), LsmOptions::default()).expect("open")
}

/// Writes the keys with these numbers. Their values do not compress.
fn fill(lsm: &Lsm, numbers: impl Iterator<Item = usize>, value_bytes: usize, random: &mut Prng) {
    let mut batch = WriteBatch::new();
    for number in numbers {
        let mut value = vec![0; value_bytes];
        random.fill(&mut value);
        batch.put(key(number), value);
    }
    if !batch.is_empty() {
        lsm.write(&batch).expect("write");
    }
}

fn estimate(lsm: &Lsm, numbers: &Range<usize>) -> usize {
    let [start, end] = [numbers.start, numbers.end].map(key);
    let in_memory = lsm.live_in_memory(&start, &end).entries;
    (in_memory + lsm.keys_in_tables(&[[start, end]])) as usize
}

/// Returns adjacent runs of keys, each with the size of its values.
fn runs(random: &mut Prng) -> Vec<(Range<usize>, usize)> {
    let mut end = 0;
    Vec::from_iter((0..8).map(|_| {
        let value_bytes = VALUE_BYTES[random.below(VALUE_BYTES.len() as u64) as usize];
        let most = RUN_KEYS_MAX.min(RUN_BYTES_MAX / value_bytes.max(1)) >> random.below(4);
        let start = end;
        end += 1 + random.below(most as u64) as usize;
        (start..end, value_bytes)
    }))
}

#[test]
fn keys_are_counted_within_a_factor_of_two_for_any_sizes_of_values() {
    for seed in 0..cases(12) {
        let (lsm, random) = (open(seed), &mut Prng::new(seed));
        let runs = runs(random);
        let total = runs.last().expect("a run").0.end;
        let mut ranges = Vec::from_iter(runs.iter().map(|it| it.0.clone()));
        ranges.extend((0..40).map(|_| {
            let start = random.below(total as u64) as usize;
            let length = random.below((total - start) as u64) >> random.below(8);
            start..start + 1 + length as usize
        }));
        ranges.push(0..total);
        let check = |stage: &str| {
            for range in &ranges {
                let (found, exact) = (estimate(&lsm, range), range.len());
                assert!(
                    exact <= 2 * found && found <= 2 * exact,
                    "seed {seed}, {stage}: {found} keys in {range:?} of {runs:?}"
                );
            }
        };
        // Each layer has keys from all over the range.
        let layers = 1 + seed as usize % 3;
        for layer in 0..layers {
            lsm.flush().expect("flush");
            for (run, value_bytes) in &runs {
                let numbers = run.clone().filter(|it| it % layers == layer);
                fill(&lsm, numbers, *value_bytes, random);
            }
        }
        check("with a memtable");
        lsm.flush().expect("flush");
        check("flushed");
        lsm.settle().expect("settle");
        check("settled");
    }
}

#[test]
fn a_large_range_is_counted_without_reading_data() {
    let (lsm, random) = (open(1), &mut Prng::new(1));
    fill(&lsm, 0..6_000, 2_000, random);
    lsm.flush().expect("flush");
    let cached = || lsm.statistics().cache_bytes;
    lsm.live_in_tables(&key(10), &key(5_990));
    let with_indexes = cached();
    assert!(estimate(&lsm, &(10..5_990)).abs_diff(5_980) < 300);
    assert_eq!(cached(), with_indexes);
    assert_eq!(estimate(&lsm, &(10..90)), 80);
    assert!(cached() > with_indexes, "a small range reads its bounds");
}
