//! Tests unmodified third-party clients against clusters of real processes.

mod applications;
mod failover;
mod juicefs;
mod notifications;
mod oracle;
mod pubsub;
mod redis;
#[cfg(feature = "go")]
mod redis_go;
mod redis_node;
mod redis_python;
mod redis_rust;
mod resp;
mod resp_clients;
mod resp_followers;
mod resp_load;
mod resp_regions;
mod resp_units;
mod tikv_changes;
mod tikv_errors;
mod tikv_rust;
mod tikv_transactions;

use std::time::Duration;

use tinykv_harness::fixtures::{BORDERS, PYTHON, assert_success, split_cluster};
use tinykv_harness::{Cluster, skip};

use crate::{binary, within_limit};

/// Timeout for the splits that precede a test.
const SPLIT_LIMIT: Duration = Duration::from_secs(60);

/// Starts a cluster that is split at `BORDERS`.
fn cluster() -> Cluster {
    split_cluster(binary())
}

/// Returns the key for a number. The numbers 0 to 199 span nine regions.
fn key(number: u32) -> String {
    format!("k{number:03}")
}
