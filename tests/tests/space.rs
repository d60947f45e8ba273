//! Garbage leaves the disk, sizes are true, and placement looks after space and processor time.

mod garbage;
mod large_values;
mod placement;
mod resources;
mod transfers;
mod way_out;

use bytes::Bytes;
use tinykv_client::RawClient;
use tinykv_env::Prng;
use tinykv_harness::{Cluster, Node, Tmpfs, load, pause_between_polls, scenario, skip};
use tokio::time::Instant;

use crate::{TIME_LIMIT, binary, metric, within_limit};

const MIB: u64 = 1 << 20;

/// Plans a cluster with small memtables and regions.
fn planned(stores: usize) -> Cluster {
    Cluster::new(binary(), 1, stores)
        .expect("a plan")
        .with_store_arguments(&["--memory=256MiB", "--region-split-size=4MiB"])
}

/// Starts a cluster whose stores have disks of their own.
fn on_disks(stores: usize, test: &str) -> Option<(Cluster, Vec<Tmpfs>)> {
    let cluster = planned(stores);
    let disks = (0..stores).map(|it| Tmpfs::create(cluster.data_dir(Node::Store(it)), 2_048 * MIB));
    let Some(disks) = disks.collect() else {
        skip(test, "mounting a tmpfs needs root");
        return None;
    };
    Some((within_limit(scenario::start(cluster)), disks))
}

/// Returns this many MiB of random values that a transaction still stores inline.
fn pairs(prefix: &str, mib: u64) -> Vec<(Bytes, Bytes)> {
    pairs_of(4_096, prefix, mib)
}

/// Returns this many MiB of random values of one size, ordered by key.
fn pairs_of(value_bytes: u64, prefix: &str, mib: u64) -> Vec<(Bytes, Bytes)> {
    let mut random = Prng::new(mib);
    let pair = |number| {
        let mut value = vec![0; value_bytes as usize];
        random.fill(&mut value);
        (format!("{prefix}{number:06}").into(), value.into())
    };
    (0..mib * MIB / value_bytes).map(pair).collect()
}

/// Returns the size of the first store's tables, with their large values.
fn table_mib(cluster: &Cluster) -> u64 {
    metric(cluster, 0, "tinykv_engine_level_bytes") / MIB
}

fn takes_writes(cluster: &Cluster) -> bool {
    cluster.ctl(&["put", "probe", "1"]).status.success()
}

fn with_client<E: ToString>(cluster: &Cluster, work: impl AsyncFnOnce(RawClient) -> Result<(), E>) {
    within_limit(async {
        work(load::client(&cluster.placements(), TIME_LIMIT).await?)
            .await
            .map_err(|it| it.to_string())
    });
}

/// Returns a field of a store in `store list`.
fn store_field(cluster: &Cluster, store: usize, name: &str) -> u64 {
    let list = cluster.json("store list");
    let mut stores = list.as_array().expect("a list").iter();
    stores
        .find(|it| it["address"] == cluster.address(Node::Store(store)))
        .and_then(|it| it[name].as_u64())
        .expect(name)
}

/// Returns the output of a command that may fail.
fn output(cluster: &Cluster, command: &str) -> String {
    String::from_utf8_lossy(&cluster.ctl(&Vec::from_iter(command.split(' '))).stdout).into_owned()
}

#[track_caller]
fn wait_until(cluster: &Cluster, mut is_done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_done() {
        assert!(
            began.elapsed() < TIME_LIMIT,
            "{}\n{}",
            cluster.logs(),
            ["status", "operator list --ended", "region list"]
                .map(|it| output(cluster, &format!("{it} --output=table")))
                .join("\n"),
        );
        (0..5).for_each(|_| pause_between_polls());
    }
}
