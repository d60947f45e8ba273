//! Records that another thread has encoded reach the disk as if the writer had.

use std::path::Path;

use tinykv_env::{Env, Prng};
use tinykv_raft::{HardState, LogIndex, Term};
use tinykv_wal::{Batch, BatchEncoding, Record, WalReader};

use crate::limits::{GROUP, birth, entries, open};
use crate::trace::{DIR, Life};

/// Writes random batches, each joined from several parts, and returns the segment's bytes.
fn segment(seed: u64, encode: impl Fn(&WalReader, &Batch) -> Option<BatchEncoding>) -> Vec<u8> {
    let (mut life, mut random) = (Life::new(seed), Prng::new(seed));
    life.options.segment_bytes = 4 << 20;
    let (mut wal, _) = open(&life);
    let mut parts = vec![birth(GROUP)];
    let mut next = 1;
    for _ in 0..10 {
        for _ in 0..random.below(4) {
            let (count, bytes) = (1 + random.below(3), 1 << random.below(16));
            let mut part = entries(GROUP, next, count, bytes);
            let hard_state = HardState {
                term: Term(1),
                vote: None,
                commit: LogIndex(next - 1),
            };
            let record = Record::HardState {
                group: GROUP,
                hard_state,
            };
            part.records.insert(random.below(2) as usize, record);
            parts.push(part);
            next += count;
        }
        let encodings = Vec::from_iter(parts.iter().filter_map(|it| encode(&wal.reader(), it)));
        let batch = Batch::from(Vec::from_iter(parts.drain(..).flat_map(|it| it.records)));
        wal.append_encoded(&batch, &encodings).expect("append");
        wal.sync().expect("sync");
    }
    let file = life.env.open(&Path::new(DIR).join("000001.wal"));
    let mut contents = vec![0; life.options.segment_bytes as usize];
    let read = file.and_then(|it| it.read_exact_at(&mut contents, 0));
    read.expect("the first segment");
    contents
}

#[test]
fn an_encoded_batch_writes_the_same_bytes() {
    for seed in 0..20 {
        let encoded = segment(seed, |log, batch| Some(log.encode(batch)));
        assert!(encoded == segment(seed, |_, _| None), "seed {seed}");
    }
}
