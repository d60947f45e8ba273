//! Tests backup, restore and clone through the command-line tool, on clusters of real processes.

mod archive;
mod bad_input;
mod bucket;
mod encryption;
mod expiry;
mod faults;
mod fence;
mod history;
mod keep;
mod locks;
mod moment;
mod role;
mod round_trip;
mod s3;
mod size;
mod standby;
mod status;

use std::path::PathBuf;
use std::time::Duration;

use tinykv_client::{Bytes, Options, RawClient};
use tinykv_env::Prng;
use tinykv_harness::fixtures::{await_archive, await_cut};
use tinykv_harness::operator::split;
use tinykv_harness::resp::Connection;
use tinykv_harness::{Cluster, FakeClock, pause_between_polls, scenario};
use tokio::time::Instant;

const PATIENCE: Duration = Duration::from_secs(60);

/// Starts a cluster that is split at `k1` to `k4`. Commands run in its log directory.
async fn cluster(stores: usize) -> Cluster {
    start(Cluster::new(crate::binary(), 1, stores).expect("a plan")).await
}

/// Starts one store and one member whose wall clock is ahead. Returns `None` if the test is skipped.
async fn cluster_with_clock(seconds_ahead: i64) -> Option<(FakeClock, Cluster)> {
    if let Some(reason) = FakeClock::missing_requirement() {
        tinykv_harness::skip("an archive with a wrong clock", &reason);
        return None;
    }
    let mut planned = Cluster::new(crate::binary(), 1, 1).expect("a plan");
    let clock = FakeClock::new(planned.log_dir().join("clock")).expect("a clock");
    clock.set(seconds_ahead).expect("written");
    for node in planned.nodes() {
        planned.site(node).environment = clock.environment();
    }
    Some((clock, start(planned).await))
}

/// Starts a primary that archives the key `k001` in `a`, and its standby.
async fn primary_and_standby() -> (Cluster, Cluster) {
    let (primary, standby) = tokio::join!(cluster(1), cluster(1));
    primary.json("put k001 v");
    primary.json("archive start a --wait");
    let archive = primary.log_dir().join("a");
    standby.json(&format!("standby follow {} --wait", archive.display()));
    (primary, standby)
}

async fn start(mut planned: Cluster) -> Cluster {
    let credentials = planned.log_dir().join("credentials").display().to_string();
    for node in planned.nodes() {
        // The stores find no root certificates, as on a system without ca-certificates.
        let variables = [
            ("TINYKV_BACKUP_CREDENTIALS", credentials.as_str()),
            ("SSL_CERT_FILE", "/dev/null"),
            ("SSL_CERT_DIR", ""),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        planned.site(node).environment.extend(variables);
    }
    let cluster = scenario::start(planned).await.expect("it starts");
    split(&cluster.placements(), &["k1", "k2", "k3", "k4"], PATIENCE)
        .await
        .expect("it splits");
    cluster
}

fn client(placements: &[String]) -> RawClient {
    RawClient::new(placements, Options { deadline: PATIENCE })
}

/// Writes `k000` to `k499`, each with 4 KiB of incompressible data.
async fn fill(cluster: &Cluster, seed: u64) {
    let mut random = Prng::new(seed);
    let mut value = || {
        (0..512)
            .flat_map(|_| random.next_u64().to_le_bytes())
            .collect::<Bytes>()
    };
    let pairs: Vec<_> = (0..500)
        .map(|number| (format!("k{number:03}").into(), value()))
        .collect();
    while let Err(error) = client(&cluster.placements()).batch_put(pairs.clone()).await {
        assert!(error.is_undetermined(), "{error}");
    }
}

/// Waits until a condition holds.
fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(began.elapsed() < PATIENCE, "never: {what}");
        pause_between_polls();
    }
}

/// Returns whether the first store's Redis port refuses a write because its cluster is closed.
fn is_read_only(cluster: &Cluster) -> bool {
    let reply =
        Connection::open(&cluster.resp()[0]).and_then(|mut it| it.call(&["SET", "k002", "v"]));
    reply.is_ok_and(|it| it.is_error("READONLY"))
}

/// Waits until all writes are archived in `a`, and returns the end of the archive.
fn archived_time(cluster: &Cluster) -> String {
    await_cut(cluster, cluster);
    let status = cluster.json("archive status a");
    let newest = status["periods"]
        .as_array()
        .and_then(|it| it.last()?["to"].as_str());
    newest.expect("it has a base").to_owned()
}

/// Returns the files in a directory, sorted by name.
fn files(cluster: &Cluster, folder: &str) -> Vec<PathBuf> {
    let entries = cluster
        .log_dir()
        .join(folder)
        .read_dir()
        .into_iter()
        .flatten()
        .flatten();
    let mut files: Vec<_> = entries.map(|entry| entry.path()).collect();
    files.sort();
    files
}
