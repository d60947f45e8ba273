//! Reads that step over many dead entries cause the compactions that remove them.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tinykv_env::SimEnv;
use tinykv_lsm::{CompactionFilter, Lsm, LsmOptions, WriteBatch};

const JOBS: u64 = 2_000;

/// Drops the jobs but the last, once it is switched on.
#[derive(Debug, Default)]
struct Expired(AtomicBool);

impl CompactionFilter for Expired {
    fn drops(&self, key: &[u8], _: &[u8]) -> bool {
        self.0.load(Ordering::Relaxed) && key.starts_with(b"job") && key < job(JOBS).as_bytes()
    }
}

fn job(number: u64) -> String {
    format!("job{number:05}")
}

/// Returns a tree with a queue, beside five times as many other keys.
fn queue(env: &SimEnv, filter: &Arc<Expired>) -> Lsm {
    let options = LsmOptions {
        compaction_filter: Some(Arc::<Expired>::clone(filter)),
        ..LsmOptions::default()
    };
    let lsm = Lsm::open(env.shared(), Path::new("/tree"), options).expect("open");
    let mut batch = WriteBatch::new();
    for number in 0..=JOBS {
        batch.put(job(number), "work");
        for other in 0..5 {
            batch.put(format!("other{number}/{other}"), "value");
        }
    }
    lsm.write(&batch).expect("write");
    lsm
}

/// Reads the queue as often as given, does the work that is due, and returns the entries of the tables.
fn entries_after_reads(lsm: &Lsm, filter: &Expired, reads: u32, is_backward: bool) -> u64 {
    for _ in 0..reads {
        let mut iter = lsm.snapshot().iter(b"job", b"joc").expect("an iterator");
        let mut live = 0;
        while if is_backward {
            iter.prev()
        } else {
            iter.next()
        }
        .expect("read")
        {
            if filter.drops(iter.key(), b"") {
                iter.mark_garbage()
            } else {
                live += 1;
            }
        }
        assert!(live == 1 || live == JOBS + 1, "{live}");
    }
    while let Some(job) = lsm.plan() {
        job.run().expect("a job");
    }
    let levels = lsm.statistics().levels;
    levels.iter().map(|level| level.entries).sum()
}

#[test]
fn deletes_that_reads_often_skip_are_compacted_away() {
    for (is_flushed, is_backward) in [(false, false), (false, true), (true, false), (true, true)] {
        let (env, filter) = (SimEnv::new(1), Arc::default());
        let lsm = queue(&env, &filter);
        if is_flushed {
            lsm.flush().expect("flush");
        }
        let before = entries_after_reads(&lsm, &filter, 100, is_backward);
        assert_eq!(before > 0, is_flushed, "live keys cause no flush");
        let mut batch = WriteBatch::new();
        for number in 0..JOBS {
            batch.delete(job(number));
        }
        lsm.write(&batch).expect("write");
        assert_eq!(entries_after_reads(&lsm, &filter, 3, is_backward), before);
        let after = entries_after_reads(&lsm, &filter, 50, is_backward);
        assert_eq!(after, 5 * (JOBS + 1) + 1);
    }
}

#[test]
fn a_sweep_removes_garbage_from_the_last_level() {
    let (env, filter) = (SimEnv::new(2), Arc::<Expired>::default());
    let lsm = queue(&env, &filter);
    lsm.flush().expect("flush");
    lsm.revisit();
    assert_eq!(entries_after_reads(&lsm, &filter, 1, false), 6 * (JOBS + 1));
    filter.0.store(true, Ordering::Relaxed);
    let after = entries_after_reads(&lsm, &filter, 50, false);
    assert_eq!(after, 5 * (JOBS + 1) + 1);
}
