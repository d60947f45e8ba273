//! Benchmark adapter for TinyKV's embedded engine.

use std::path::Path;

use tinykv_engine::{Direction, Durability, Standalone, StandaloneOptions};

use super::embedded::EmbeddedEngine;

/// Opens an engine with a cache of `cache_bytes`, and with the default filters and compression.
pub(super) fn open(dir: &Path, cache_bytes: u64) -> Standalone {
    let mut options = StandaloneOptions::default();
    options.engine.lsm.cache_bytes_max = cache_bytes;
    Standalone::open_dir(dir, options).expect("opened")
}

impl EmbeddedEngine for Standalone {
    fn put(&self, key: &[u8], value: &[u8], synced: bool) {
        let durability = match synced {
            true => Durability::Synced,
            false => Durability::Buffered,
        };
        Standalone::put(self, key.to_vec(), value.to_vec(), durability).expect("written");
    }

    fn get(&self, key: &[u8]) -> bool {
        Standalone::get(self, key).expect("read").is_some()
    }

    fn seek(&self, key: &[u8]) {
        let scan = self.scan(key, b"", Direction::Forward).expect("a scan");
        scan.take(1).for_each(|pair| drop(pair.expect("read")));
    }

    fn walk(&self, count: u64, reverse: bool) -> u64 {
        let direction = match reverse {
            true => Direction::Backward,
            false => Direction::Forward,
        };
        let scan = self.scan(b"", b"", direction).expect("a scan");
        let pairs = scan.take(usize::try_from(count).unwrap_or(usize::MAX));
        pairs.fold(0, |read, pair| {
            pair.expect("read");
            read + 1
        })
    }
}
