//! A caller that keeps a reserve can always fill a disk, delete a third, and write again (L12).

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use tinykv_env::{Env, Prng, SimEnv};
use tinykv_lsm::{Lsm, LsmOptions, PressureCause, WriteBatch};

use crate::support::cases;

/// Large enough that rounding each file up to a page matters little.
const TABLE_BYTES: u64 = 512 << 10;
const TICK: Duration = Duration::from_millis(250);
/// The time within which the tree must get out of any wait.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// A tree on a small disk, used as a store uses it.
struct Scene {
    seed: u64,
    env: SimEnv,
    lsm: Lsm,
    random: Prng,
    model: BTreeMap<Bytes, Bytes>,
}

impl Scene {
    fn new(seed: u64) -> Scene {
        let mut random = Prng::new(seed);
        let env = SimEnv::new(seed);
        env.set_capacity(Some(random.between(12, 30) * TABLE_BYTES));
        let options = LsmOptions {
            memtable_bytes_max: TABLE_BYTES >> random.below(2),
            table_bytes_max: TABLE_BYTES,
            level_base_bytes: 4 * TABLE_BYTES,
            manifest_bytes_max: 8 << 10,
            ..LsmOptions::default()
        };
        let lsm = Lsm::open(env.shared(), Path::new("/tree"), options).expect("open");
        lsm.separate_values(12_000);
        Scene {
            seed,
            env,
            lsm,
            random,
            model: BTreeMap::new(),
        }
    }

    fn is_full(&self) -> bool {
        self.lsm.spare_bytes() < self.lsm.step_bytes() + TABLE_BYTES
    }

    fn takes_deletes(&self) -> bool {
        let pressure = self.lsm.pressure();
        let is_exempt = self.is_full() && pressure.cause != PressureCause::Memtables;
        (pressure.fraction < 1.0 || is_exempt) && self.lsm.waiting_portions() == 0
    }

    /// Runs jobs until `is_done`. No job may fail.
    fn wait(&self, what: &str, is_done: impl Fn(&Scene) -> bool) {
        let until = self.env.now() + WAIT_MAX;
        while !is_done(self) {
            match self.lsm.plan() {
                Some(job) => {
                    let kind = job.kind();
                    job.run()
                        .unwrap_or_else(|error| panic!("seed {}: {kind:?}: {error}", self.seed));
                }
                None => self.env.advance(TICK),
            }
            let (seed, levels) = (self.seed, self.lsm.statistics().levels);
            assert!(self.env.now() < until, "seed {seed}: no {what}: {levels:?}");
        }
    }

    /// Writes until the disk is full. Jobs run only when writes would otherwise have to stop, or all
    /// the time.
    fn fill(&mut self) {
        let value_bytes_max = [400, 4_000, 24_000, 100_000][self.random.below(4) as usize];
        let (is_sorted, do_jobs_lag) = (self.random.chance(3), self.random.chance(2));
        for count in 0.. {
            let pressure_max = if do_jobs_lag { 1.0 } else { 0.01 };
            self.wait("room to write", |it| {
                it.lsm.pressure().fraction < pressure_max || it.is_full()
            });
            if self.is_full() {
                // Flushes and compactions free a little by themselves.
                self.lsm.settle().expect("no job fails");
                if self.is_full() {
                    return;
                }
            }
            let number = if is_sorted {
                count
            } else {
                self.random.below(1_000_000)
            };
            let key = Bytes::from(format!("{}/{number:06}", self.random.below(3)));
            let mut value =
                vec![0; self.random.between(value_bytes_max / 4, value_bytes_max) as usize];
            self.random.fill(&mut value);
            let mut batch = WriteBatch::new();
            batch.put(key.clone(), value.clone());
            self.lsm.write(&batch).expect("write");
            self.model.insert(key, value.into());
        }
    }

    /// Deletes a third of the keys: every third one, or runs of them as ranges.
    fn delete_a_third(&mut self) {
        let keys: Vec<Bytes> = self.model.keys().cloned().collect();
        let run = [1, 1, 10, keys.len() / 3][self.random.below(4) as usize];
        for deleted in keys.chunks(run).step_by(3) {
            self.wait("room to delete", Scene::takes_deletes);
            let mut batch = WriteBatch::new();
            match deleted {
                [key] => batch.delete(key.clone()),
                [first, .., last] => batch.delete_range(first.clone(), [last, &[0][..]].concat()),
                [] => unreachable!("chunks are not empty"),
            };
            self.lsm.write(&batch).expect("write");
            for key in deleted {
                self.model.remove(key);
            }
        }
    }

    fn check_contents(&self) {
        let mut iter = self.lsm.snapshot().iter(b"", b"").expect("iterator");
        let mut found = BTreeMap::new();
        while iter.next().expect("read") {
            found.insert(Bytes::copy_from_slice(iter.key()), iter.value());
        }
        assert!(found == self.model, "seed {}", self.seed);
    }
}

#[test]
fn deleting_a_third_of_a_full_disk_always_makes_room() {
    for seed in 0..cases(40) {
        let mut scene = Scene::new(seed);
        for _ in 0..2 {
            scene.fill();
            let bytes = scene.lsm.largest_table_bytes();
            assert!(bytes < TABLE_BYTES * 3 / 2, "seed {seed}: {bytes} bytes");
            scene.delete_a_third();
            scene.wait("room after the deletes", |it| {
                !it.is_full() && it.lsm.pressure().fraction < 1.0
            });
        }
        scene.check_contents();
    }
}
