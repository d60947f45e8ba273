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
mod resp_units;
#[cfg(feature = "tikv-client")]
mod tikv_changes;
#[cfg(feature = "tikv-client")]
mod tikv_errors;
mod tikv_python;
#[cfg(feature = "tikv-client")]
mod tikv_rust;
#[cfg(feature = "tikv-client")]
mod tikv_transactions;

use std::process::Output;
use std::time::Duration;

use tinykv_cluster::operator::split;
use tinykv_cluster::{Cluster, scenario, skip};

use crate::{binary, within_limit};

/// Environment variable with the path of a Python that has the clients installed. CI creates one.
const PYTHON: &str = "TINYKV_TEST_PYTHON";

/// Timeout for the splits that precede a test.
const SPLIT_LIMIT: Duration = Duration::from_secs(60);

/// Split keys within the tests' key range. With the bootstrap's splits, they yield far more than
/// eight regions.
const BORDERS: [&str; 8] = [
    "k020", "k040", "k060", "k080", "k100", "k120", "k140", "k160",
];

/// Starts a cluster that is split at `BORDERS`.
fn cluster() -> Cluster {
    let planned = Cluster::new(binary(), 1, 3).expect("a plan");
    within_limit(async {
        let cluster = scenario::start(planned).await?;
        let done = split(&cluster.placements(), &BORDERS, SPLIT_LIMIT).await;
        done.map_err(|problem| format!("{problem}\n{}", cluster.logs()))?;
        Ok(cluster)
    })
}

/// Prints a client program's output, and asserts that the program succeeded.
#[track_caller]
fn assert_success(output: &Output, cluster: &Cluster) {
    println!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(
        output.status.success(),
        "the client ended with {}\n{}{}",
        output.status,
        String::from_utf8_lossy(&output.stderr),
        cluster.logs()
    );
}

/// Returns the key for a number. The numbers 0 to 199 span nine regions.
fn key(number: u32) -> String {
    format!("k{number:03}")
}
