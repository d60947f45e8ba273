//! Counts of the bytes and reads that large trees need, at a small scale.

use std::path::Path;

use bytes::Bytes;
use tinykv_env::{Call, Fault, Prng, SimEnv, SystemError};
use tinykv_lsm::{Ingest, Lsm, LsmOptions, WriteBatch};

use crate::support::Tens;

fn key(number: u64) -> Bytes {
    format!("k{number:05}").into()
}

fn open(env: &SimEnv) -> Lsm {
    open_with_memtables(env, 64 << 10)
}

fn open_with_memtables(env: &SimEnv, memtable_bytes_max: u64) -> Lsm {
    let options = LsmOptions {
        memtable_bytes_max,
        level_base_bytes: 512 << 10,
        table_bytes_max: 512 << 10,
        cache_bytes_max: 512 << 10,
        ..LsmOptions::default()
    };
    Lsm::open(env.shared(), Path::new("/tree"), options).expect("open")
}

/// Writes incompressible values, and returns the table bytes written for each byte.
fn write(lsm: &Lsm, keys: impl Iterator<Item = u64>, value_bytes: usize) -> f64 {
    let (before, mut random) = (lsm.statistics(), Prng::new(1));
    for number in keys {
        let mut value = vec![0; value_bytes];
        random.fill(&mut value);
        lsm.write(WriteBatch::new().put(key(number), value))
            .expect("write");
        lsm.settle().expect("settle");
    }
    let after = lsm.statistics();
    let written = after.flush_bytes + after.compaction_write_bytes
        - before.flush_bytes
        - before.compaction_write_bytes;
    written as f64 / (after.bytes_in - before.bytes_in) as f64
}

/// Writes at least `keys` values of 100 bytes, and leaves level 0 empty.
fn fill(lsm: &Lsm, keys: u64) {
    let is_needed = |number: &u64| *number < keys || lsm.statistics().levels[0].bytes > 0;
    write(lsm, (0..).take_while(is_needed), 100);
}

fn stored(lsm: &Lsm) -> u64 {
    lsm.statistics().levels.iter().map(|it| it.bytes).sum()
}

#[test]
fn sorted_keys_are_written_twice_if_memtables_are_small() {
    let written = write(&open(&SimEnv::new(1)), 0..20_000, 1_000);
    assert!(written < 2.1, "{written}");
}

#[test]
fn sorted_keys_are_written_once_if_memtables_are_large() {
    let lsm = open_with_memtables(&SimEnv::new(1), 128 << 10);
    let written = write(&lsm, 0..20_000, 1_000);
    assert!(written < 1.1, "{written}");
    assert_eq!(lsm.statistics().compaction_write_bytes, 0);
}

#[test]
fn compactions_do_not_copy_large_values() {
    let (lsm, mut random) = (open(&SimEnv::new(1)), Prng::new(2));
    lsm.separate_values(4_096);
    assert!(write(&lsm, 0..2_000, 8_000) < 1.1);
    let half = lsm.approximate_size(&key(500), &key(1_500));
    assert!((7_500_000..8_600_000).contains(&half), "{half}");
    let written = write(&lsm, (0..6_000).map(|_| random.below(2_000)), 8_000);
    assert!(
        written < 3.0 && stored(&lsm) < 2_000 * 8_000 * 3 / 2,
        "{written}, {}",
        stored(&lsm)
    );
}

#[test]
fn a_get_reads_one_block() {
    let (env, mut random) = (SimEnv::new(1), Prng::new(2));
    let lsm = open(&env);
    write(&lsm, 0..99_000, 100);
    let before = env.calls(&[Call::Read]);
    for _ in 0..10_000 {
        assert!(
            lsm.snapshot()
                .get(&key(random.below(99_000)))
                .expect("get")
                .is_some()
        );
    }
    assert!(env.calls(&[Call::Read]) - before < 10_500);
}

#[test]
fn dropping_an_aligned_range_only_removes_files() {
    let lsm = open(&SimEnv::new(1));
    lsm.align_tables(Box::new(Tens));
    for _ in 0..2 {
        write(&lsm, (0..4_000).map(|it| it * 7 % 4_000), 100);
    }
    let before = lsm.statistics().levels[6];
    lsm.ingest(&Ingest {
        drop: vec![(key(1_000), key(2_000))],
        ..Ingest::default()
    })
    .expect("drop");
    assert_eq!(
        (before.entries, lsm.statistics().levels[6].entries),
        (4_000, 3_000)
    );
}

#[test]
fn an_iterator_that_must_not_wait_gives_up_on_long_work() {
    let lsm = open(&SimEnv::new(1));
    let mut batch = WriteBatch::new();
    for number in 1..5_000 {
        batch.delete(key(number));
    }
    lsm.write(batch.put(key(0), "first")).expect("write");
    let mut iter = lsm.snapshot().try_iter(&[], &[]).expect("iterate");
    assert!(iter.next().expect("in memory"));
    assert!(iter.next().expect_err("too many deletes").is_would_block());
}

#[test]
fn a_busy_system_is_not_mistaken_for_a_refused_wait() {
    let env = SimEnv::new(1);
    let lsm = open(&env);
    write(&lsm, 0..1_000, 100);
    env.inject(Fault::from_nth(SystemError::Busy, 1));
    assert!(
        !lsm.snapshot()
            .get(&key(0))
            .expect_err("EAGAIN")
            .is_would_block()
    );
}

#[test]
fn drops_under_scattered_writes_rewrite_only_their_neighbours() {
    let (lsm, mut random) = (open(&SimEnv::new(1)), Prng::new(3));
    write(&lsm, 0..20_000, 1_000);
    let before = (lsm.statistics().compaction_write_bytes, stored(&lsm));
    for start in (1_000..20_000).step_by(4_000) {
        write(&lsm, (0..50).map(|_| random.below(20_000)), 10);
        let drop = vec![(key(start), key(start + 2_000))];
        lsm.ingest(&Ingest {
            drop,
            ..Ingest::default()
        })
        .expect("drop");
        lsm.settle().expect("settle");
    }
    let (written, freed) = (
        lsm.statistics().compaction_write_bytes - before.0,
        before.1 - stored(&lsm),
    );
    assert!(written < freed / 4, "{written} bytes to free {freed}");
}

#[test]
fn the_half_after_a_table_start_consists_of_whole_files() {
    let lsm = open(&SimEnv::new(1));
    write(&lsm, 0..4_000, 1_000);
    assert_eq!(lsm.table_start_near_middle(&key(10), &key(20)), None);
    let middle = lsm
        .table_start_near_middle(&key(0), &key(4_000))
        .expect("many tables");
    let drop = vec![(middle, key(4_000))];
    lsm.ingest(&Ingest {
        drop,
        ..Ingest::default()
    })
    .expect("drop");
    let left = lsm.statistics().levels[6].entries;
    assert!((1_200..2_800).contains(&left), "{left}");
    assert!(lsm.snapshot().get(&key(left - 1)).expect("get").is_some());
}

#[test]
fn wide_tables_do_not_shift_the_middle_of_a_narrow_range() {
    let (lsm, mut random) = (open(&SimEnv::new(1)), Prng::new(4));
    write(&lsm, 0..4_000, 1_000);
    lsm.separate_values(4_096);
    for _ in 0..20 {
        let mut value = vec![0; 20_000];
        random.fill(&mut value);
        lsm.write(WriteBatch::new().put(key(0), value).put(key(4_000), ""))
            .expect("write");
        lsm.flush().expect("flush");
    }
    let middle = lsm
        .approximate_middle(&key(1_000), &key(1_200))
        .expect("a key");
    assert!((key(1_070)..key(1_130)).contains(&middle), "{middle:?}");
}

#[test]
fn values_are_collected_in_short_jobs() {
    let (lsm, mut batch) = (open(&SimEnv::new(1)), WriteBatch::new());
    lsm.separate_values(4_096);
    write(&lsm, 0..2_000, 16_000);
    for number in (0..2_000).step_by(2) {
        batch.delete(key(number));
    }
    lsm.write(&batch).expect("write");
    lsm.flush().expect("flush");
    while let Some(job) = lsm.plan() {
        let written = job.run().expect("run").bytes_written;
        assert!(written < 1 << 20, "{written}");
    }
    assert!(stored(&lsm) < 1_400 * 16_000, "{}", stored(&lsm));
}

#[test]
fn flushes_of_few_deletes_do_not_rewrite_a_level() {
    for (seed, keys) in (2_000..20_000).step_by(2_000).enumerate() {
        let (lsm, mut random) = (open(&SimEnv::new(1)), Prng::new(seed as u64));
        fill(&lsm, keys);
        let before = lsm.statistics().compaction_write_bytes;
        for _ in 0..10 {
            let mut batch = WriteBatch::new();
            lsm.write(batch.delete(key(random.below(keys))))
                .expect("write");
            lsm.flush().expect("flush");
            lsm.settle().expect("settle");
        }
        let written = lsm.statistics().compaction_write_bytes - before;
        assert!(written < 16 << 10, "{written} bytes among {keys} keys");
    }
}

#[test]
fn a_busy_range_does_not_take_scattered_writes_down() {
    for (seed, busy) in [0, 4_000, 20_000].into_iter().enumerate() {
        let (lsm, mut random) = (open(&SimEnv::new(1)), Prng::new(seed as u64));
        fill(&lsm, 18_000);
        let before = (lsm.statistics().compaction_write_bytes, stored(&lsm));
        write(&lsm, (0..30).map(|_| random.below(18_000)), 10);
        write(&lsm, busy..busy + 500, 1_000);
        let written = lsm.statistics().compaction_write_bytes - before.0;
        assert!(written < before.1 * 2 / 3, "{written} bytes at key {busy}");
    }
}
