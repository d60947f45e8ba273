//! Writes that depend on each other across regions, which a backup of one moment must not tear (B3).
//!
//! They stay out of the history. A moment may order two concurrent writes differently from a
//! reader, so it is not a read of all keys there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tinykv_backup::manifest;
use tinykv_machine::probe;
use tinykv_proto::backup::{Family, Manifest};

use super::Application;
use super::calls::Pipeline;
use crate::transactions::{BackupHost, text};

/// Counters in the first and the last region that one transaction increments.
const PAIR: [&str; 2] = ["a:pair", "z:pair"];

/// Counters of which the second is incremented only after the first.
const CHAIN: [&str; 2] = ["a:chain", "z:chain"];

impl Application {
    /// Runs a backup while the counters rise, and checks them if it is of one moment.
    pub(super) async fn back_up_under_writes(&self, host: &Arc<BackupHost>) -> Option<Manifest> {
        let is_over = AtomicBool::new(false);
        let backup = async {
            let backup = host.back_up().await;
            is_over.store(true, Ordering::Relaxed);
            backup
        };
        let writes = async {
            while !is_over.load(Ordering::Relaxed) {
                self.increment(&PAIR).await;
                if self.increment(&CHAIN[..1]).await {
                    self.increment(&CHAIN[1..]).await;
                }
                self.pause(20).await;
            }
        };
        let backup = futures::join!(Box::pin(backup), Box::pin(writes)).0?;
        if backup.is_one_moment {
            check_counters(host, &backup).await;
        }
        Some(backup)
    }

    /// Increments counters in one unit, and returns whether it is known to have run.
    async fn increment(&self, keys: &[&str]) -> bool {
        let pipeline = Pipeline {
            units: vec![keys.iter().map(|key| format!("INCR {key}")).collect()],
            ..Pipeline::default()
        };
        self.send_units(&pipeline)
            .await
            .is_some_and(|it| !it.is_empty())
    }
}

async fn check_counters(host: &BackupHost, backup: &Manifest) {
    let mut values = BTreeMap::new();
    for file in manifest::files(backup).filter(|it| it.family() == Family::Raw) {
        let pairs = host.pairs(file).await.into_iter();
        values.extend(pairs.map(|it| (text(&it.key), text(&it.value))));
    }
    let count = |key: &str| -> u64 {
        let value = values.get(key);
        value.map_or(0, |it| it.parse().expect("it is a counter"))
    };
    let (pair, chain) = (PAIR.map(count), CHAIN.map(count));
    assert!(
        pair[0] == pair[1],
        "B3: a backup has half of a transaction: {pair:?}"
    );
    assert!(
        chain[0] >= chain[1],
        "B3: a backup has a write without an earlier one: {chain:?}"
    );
    if pair[0] > 0 && backup.parts.len() > 1 {
        probe::hit("backup_held_transactions_whole");
    }
}
