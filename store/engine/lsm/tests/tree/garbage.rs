//! Garbage leaves a tree without reads or further writes, and nothing else is rewritten.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use tinykv_env::{Prng, SimEnv};
use tinykv_lsm::{CompactionFilter, DeadlineState, JobKind, Lsm, LsmOptions, WriteBatch};

use crate::space::leave;
use crate::support::{Driver, Model, Step, cases, check, history, rest, tiny};

const NEVER: u8 = u8::MAX;

/// A value's first byte is its deadline.
#[derive(Debug, Default)]
struct Deadlines {
    due: AtomicU64,
    droppable: AtomicU64,
}

impl CompactionFilter for Deadlines {
    fn drops(&self, _: &[u8], value: &[u8]) -> bool {
        u64::from(value[0]) <= self.droppable.load(Relaxed)
    }

    fn header_bytes(&self, _: &[u8]) -> Option<usize> {
        Some(1)
    }

    fn deadline(&self, _: &[u8], value: &[u8]) -> Option<u64> {
        (value[0] != NEVER).then_some(value[0].into())
    }

    fn deadline_state(&self, _: &[u8], deadline: u64) -> DeadlineState {
        match deadline {
            _ if deadline <= self.droppable.load(Relaxed) => DeadlineState::Droppable,
            _ if deadline <= self.due.load(Relaxed) => DeadlineState::Due,
            _ => DeadlineState::Future,
        }
    }
}

struct Tree {
    env: SimEnv,
    lsm: Lsm,
    filter: Arc<Deadlines>,
    model: BTreeMap<Bytes, Bytes>,
    random: Prng,
}

fn key(number: u64) -> Bytes {
    format!("k{number:05}").into()
}

impl Tree {
    fn new(seed: u64) -> Tree {
        let (env, filter) = (SimEnv::new(seed), Arc::<Deadlines>::default());
        let options = LsmOptions {
            memtable_bytes_max: 256 << 10,
            table_bytes_max: 128 << 10,
            level_base_bytes: 256 << 10,
            level_multiplier: 4,
            compaction_filter: Some(filter.clone()),
            ..LsmOptions::default()
        };
        let lsm = Lsm::open(env.shared(), Path::new("/tree"), options).expect("open");
        Tree {
            env,
            lsm,
            filter,
            model: BTreeMap::new(),
            random: Prng::new(seed),
        }
    }

    fn put(&mut self, number: u64, bytes: usize, deadline: u8) {
        let mut value = vec![deadline; bytes];
        self.random.fill(&mut value[1..]);
        self.model.insert(key(number), value.clone().into());
        self.lsm
            .write(WriteBatch::new().put(key(number), value))
            .expect("write");
        self.lsm.settle().expect("settle");
    }

    fn delete(&mut self, number: u64) {
        self.model.remove(&key(number));
        self.lsm
            .write(WriteBatch::new().delete(key(number)))
            .expect("write");
    }

    fn wait_a_day(&self) {
        self.env.advance(Duration::from_hours(24));
        rest(&self.env, &self.lsm);
    }

    fn stored(&self) -> u64 {
        self.lsm.statistics().levels.iter().map(|it| it.bytes).sum()
    }
}

#[test]
fn tables_shrink_to_the_live_data_after_any_mix_of_garbage() {
    for seed in 0..cases(36) {
        let mut tree = Tree::new(seed);
        // Tables and value files each tolerate a fifth of garbage.
        let space_max = if seed % 36 < 24 {
            1.3
        } else {
            tree.lsm.separate_values(4_096);
            1.5
        };
        // A few large values hold most bytes, so that counts of entries are misleading.
        for number in (0..2_000).map(|it| it * 7 % 2_000) {
            let deadline = if tree.random.below(4) < seed % 3 {
                1
            } else {
                NEVER
            };
            tree.put(number, if number % 10 == 0 { 8_000 } else { 200 }, deadline);
        }
        tree.lsm.flush().expect("flush");
        for number in (0..2_000).step_by(10) {
            match seed % 4 {
                _ if tree.random.chance(3) => {}
                0 => tree.delete(number),
                1 => tree.put(number, 10, NEVER),
                2 => tree.put(number, 10, 1),
                _ => tree.put(number, 8_000, 1),
            }
        }
        if seed % 4 == 3 {
            tree.lsm.flush().expect("flush");
        }
        tree.filter.droppable.store(1, Relaxed);
        tree.model.retain(|_, value| value[0] == NEVER);
        tree.wait_a_day();

        let live = tree
            .model
            .iter()
            .map(|(key, value)| key.len() + value.len())
            .sum::<usize>() as f64;
        assert!(
            (tree.stored() as f64) < space_max * live,
            "seed {seed}: {} for {live}",
            tree.stored()
        );
        let estimate = tree.lsm.live_in_tables(&key(0), &key(2_000)) as f64;
        assert!(
            (0.85..1.2).contains(&(estimate / live)),
            "seed {seed}: {estimate} for {live}"
        );
        for key in (0..2_000).map(key) {
            let found = tree
                .lsm
                .snapshot()
                .get(&key)
                .expect("get")
                .filter(|it| it[0] == NEVER);
            assert_eq!(found.as_ref(), tree.model.get(&key), "seed {seed}");
        }
    }
}

#[test]
fn only_tables_with_droppable_entries_are_rewritten() {
    let mut tree = Tree::new(1);
    for number in 0..2_000 {
        tree.put(
            number,
            1_000,
            if number < 200 {
                2
            } else if number == 900 {
                1
            } else {
                NEVER
            },
        );
    }
    tree.lsm.flush().expect("flush");
    tree.wait_a_day();
    let (before, stored) = (tree.lsm.statistics(), tree.stored());
    tree.filter.droppable.store(1, Relaxed);
    tree.filter.due.store(2, Relaxed);
    tree.wait_a_day();
    assert_eq!(tree.lsm.statistics().compactions, before.compactions);
    assert!((180_000..230_000).contains(&tree.lsm.garbage_bytes()));
    let due = tree.lsm.due_garbage();
    assert!(due.iter().any(|it| it.is_worth_removing));
    assert!(
        due.iter()
            .flat_map(|it| &it.spans)
            .all(|it| it.key < key(200))
    );

    tree.lsm.take_resized();
    tree.filter.droppable.store(2, Relaxed);
    tree.wait_a_day();
    assert!(stored - tree.stored() > 200_000);
    assert!(
        tree.lsm.statistics().compaction_write_bytes - before.compaction_write_bytes < 128 << 10
    );
    assert!(
        tree.lsm
            .take_resized()
            .iter()
            .all(|[_, last]| *last < key(300))
    );
}

#[test]
fn a_full_disk_tolerates_less_garbage() {
    let mut tree = Tree::new(1);
    for number in 0..2_000 {
        tree.put(number, 1_000, if number % 10 == 0 { 1 } else { NEVER });
    }
    tree.lsm.flush().expect("flush");
    tree.wait_a_day();
    let stored = tree.stored();
    tree.filter.droppable.store(1, Relaxed);
    tree.wait_a_day();
    assert_eq!(tree.stored(), stored);

    // The simulated disk frees removed files only at a crash.
    loop {
        leave(&tree.env, 256 << 10);
        let Some(job) = tree.lsm.plan() else { break };
        job.run().expect("it fits");
    }
    assert!(
        tree.stored() < stored * 93 / 100,
        "{} of {stored}",
        tree.stored()
    );
}

#[test]
fn the_size_in_memory_excludes_replaced_and_deleted_values() {
    let mut tree = Tree::new(1);
    for number in (0..100).chain(0..100) {
        tree.put(number, 94, NEVER);
    }
    (0..40).for_each(|it| tree.delete(it));
    let live = tree.lsm.live_in_memory(b"", b"");
    assert_eq!((live.entries, live.bytes), (60, 6_000));
}

/// Level 0 stays deep here, so that its tables are rewritten between flushes, ingests and held jobs.
#[test]
fn rewrites_agree_with_the_model() {
    const KEYS: u64 = 40;
    let mut rewrites = 0;
    for seed in 0..cases(150) {
        let env = SimEnv::new(seed);
        let options = LsmOptions {
            l0_compaction_files: 2 + seed as usize % 6,
            l0_slowdown_files: 8,
            l0_stop_files: 16,
            ..tiny()
        };
        // Few full-size tables fit, so rewrites come first.
        env.set_capacity(Some(1 << 30));
        let options = LsmOptions {
            table_bytes_max: if seed % 3 == 0 { 2 << 10 } else { 1 << 28 },
            ..options
        };
        let mut driver = Driver::open(&env.shared(), Path::new("/tree"), options).expect("open");
        let mut model = Model::default();
        for (number, step) in history(seed, 150, KEYS).iter().enumerate() {
            env.advance(Duration::from_secs(30));
            driver.step(step).expect("step");
            match step {
                Step::Write(changes) => model.write(changes),
                Step::Ingest { drop, entries } => model.ingest(drop, entries),
                _ => {}
            }
            let is_rewrite = |kind| matches!(kind, JobKind::Compaction { from, to } if from == to);
            if let Some(job) = driver.lsm.plan().filter(|it| is_rewrite(it.kind())) {
                rewrites += 1;
                driver.held.push(job);
            }
            if number % 5 == 0 {
                driver.release().expect("release");
                check(
                    &driver.lsm.snapshot(),
                    &model.map,
                    &mut Prng::new(seed),
                    KEYS,
                    &format!("seed {seed}, step {number}"),
                );
            }
        }
    }
    assert!(rewrites > cases(150), "{rewrites}");
}

#[test]
fn a_range_with_one_flushed_key_does_not_look_empty() {
    let mut tree = Tree::new(1);
    (0..300).for_each(|it| tree.put(2 * it, 20, NEVER));
    let lsm = &tree.lsm;
    lsm.flush().expect("flush");
    for index in 0..600 {
        let (start, end) = (key(index), key(index + 1));
        let has_key = index % 2 == 0;
        if lsm.live_in_tables(&start, &end) == 0 {
            assert_eq!(lsm.live_within_blocks(&start, &end) > 0, has_key, "{index}");
        }
        assert_eq!(
            lsm.keys_in_tables(&[[start, end]]),
            u64::from(has_key),
            "{index}"
        );
    }
}
