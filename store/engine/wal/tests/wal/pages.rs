//! The log writes whole pages, so that the kernel never has to read one first.

use std::path::Path;

use tinykv_env::{Env, Prng};

use crate::limits::{GROUP, birth, entries, open};
use crate::trace::{DIR, Life};

const PAGE_BYTES: usize = 4096;
const STALE: u8 = 0xaa;

#[test]
fn a_write_that_enters_a_page_fills_it_and_touches_no_later_one() {
    for seed in 0..50 {
        let (mut life, mut random) = (Life::new(seed), Prng::new(seed));
        life.options.segment_bytes = 256 << 10;
        let (mut wal, _) = open(&life);
        let file = life.env.open(&Path::new(DIR).join("000001.wal"));
        let file = file.expect("the first segment");
        let mut contents = vec![STALE; life.options.segment_bytes as usize];
        file.write_at(&contents[PAGE_BYTES..], PAGE_BYTES as u64)
            .expect("stale bytes, as in a recycled file");
        wal.append(&birth(GROUP)).expect("append");
        for index in 1..20 {
            let batch = entries(GROUP, index, 1, random.below(6_000) as usize);
            let end = wal.append(&batch).expect("append").0 as u32 as usize;
            file.read_exact_at(&mut contents, 0).expect("read");
            let (padding, later) = contents[end..].split_at(end.next_multiple_of(PAGE_BYTES) - end);
            assert!(padding.iter().all(|it| *it == 0), "seed {seed}");
            assert!(later.iter().all(|it| *it == STALE), "seed {seed}");
            if random.chance(3) {
                wal.sync().expect("sync");
            }
        }
    }
}
