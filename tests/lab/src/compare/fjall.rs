//! Benchmark adapter for Fjall, another storage engine written in Rust.

use std::path::Path;

use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};

use super::embedded::EmbeddedEngine;

pub(super) struct Fjall {
    database: Database,
    keys: Keyspace,
}

pub(super) fn open(dir: &Path, cache_bytes: u64) -> Fjall {
    let database = Database::builder(dir).cache_size(cache_bytes).open();
    let database = database.expect("opened");
    let keys = database.keyspace("keys", KeyspaceCreateOptions::default);
    Fjall {
        keys: keys.expect("a keyspace"),
        database,
    }
}

impl EmbeddedEngine for Fjall {
    fn put(&self, key: &[u8], value: &[u8], synced: bool) {
        self.keys.insert(key, value).expect("written");
        // Without `persist`, the write may remain in a user-space buffer.
        let mode = match synced {
            true => PersistMode::SyncData,
            false => PersistMode::Buffer,
        };
        self.database.persist(mode).expect("persisted");
    }

    fn get(&self, key: &[u8]) -> bool {
        self.keys.get(key).expect("read").is_some()
    }

    fn seek(&self, key: &[u8]) {
        for item in self.keys.range(key..).take(1) {
            item.into_inner().expect("read");
        }
    }

    fn walk(&self, count: u64, reverse: bool) -> u64 {
        let count = usize::try_from(count).unwrap_or(usize::MAX);
        let items = self.keys.iter();
        let read = |read, item: fjall::Guard| {
            item.into_inner().expect("read");
            read + 1
        };
        match reverse {
            true => items.rev().take(count).fold(0, read),
            false => items.take(count).fold(0, read),
        }
    }
}
