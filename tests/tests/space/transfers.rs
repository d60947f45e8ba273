//! Bulk data reaches a store without being copied or rewritten needlessly.

use std::fmt::Write;

use tinykv_harness::{Cluster, Node, scenario};

use super::{MIB, binary, pairs, wait_until, with_client, within_limit};

#[test]
fn a_store_that_missed_less_than_a_region_gets_no_snapshot() {
    let planned = Cluster::new(binary(), 1, 3).expect("a plan");
    let mut cluster = within_limit(scenario::start(planned.with_store_arguments(&[
        "--memory=128MiB",
        "--region-split-flow=0",
        "--region-split-qps=0",
        "--region-split-size=1GiB",
    ])));
    let write = |cluster: &Cluster, mib| {
        with_client(cluster, async |client| {
            client.batch_put(pairs("k", mib)).await
        })
    };
    let applied = |cluster: &Cluster, bytes: u64| {
        within_limit(cluster.until_metric("tinykv_engine_bytes_in_total", bytes..))
    };
    write(&cluster, 48);
    applied(&cluster, 3 * 48 * MIB);
    within_limit(scenario::stop(&mut cluster, Node::Store(2)));
    write(&cluster, 32);
    cluster.start(Node::Store(2)).expect("started");
    within_limit(scenario::wait(&mut cluster));
    applied(&cluster, (2 * 48 + 3 * 32) * MIB);
    assert!(within_limit(cluster.metric("tinykv_snapshot_bytes_total")) < MIB);
}

#[test]
fn a_sorted_file_is_loaded_as_tables_that_move_unchanged() {
    let planned = Cluster::new(binary(), 1, 2).expect("a plan");
    let mut cluster = planned.with_store_arguments(&[
        "--memory=128MiB",
        "--region-split-flow=0",
        "--region-split-qps=0",
    ]);
    cluster.start_stores(1);
    cluster.json("config set replica_count 1");
    let mut text = String::new();
    for number in 0..40_000 {
        writeln!(text, "k{number:06}\t{number:01000}").expect("a string");
    }
    std::fs::write(cluster.log_dir().join("sorted.tsv"), &text).expect("written");
    assert_eq!(
        cluster.json("import sorted.tsv --header=no")["records"],
        40_000
    );
    // These fill memtables, so that the tables become files.
    with_client(&cluster, async |client| {
        for _ in 0..12 {
            client.put("z", vec![0; 1 << 20]).await?;
        }
        client.delete("k020000").await
    });
    let old = cluster.json("store list")[0]["id"].to_string();
    cluster.start(Node::Store(1)).expect("started");
    wait_until(&cluster, || cluster.json("store list")[1]["state"] == "up");
    let new = cluster.json("store list")[1]["id"].as_u64().expect("an id");
    within_limit(tinykv_harness::operator::move_peer(
        &cluster.placements(),
        "k",
        old.parse().expect("an id"),
        new,
        super::TIME_LIMIT,
    ));
    let sent = within_limit(cluster.metric("tinykv_snapshot_bytes_total"));
    assert!(
        sent < 20 * MIB,
        "{sent} bytes, so the tables were not sent compressed"
    );
    with_client(&cluster, async |client| {
        for number in (0..40_000).step_by(500) {
            let expected = (number != 20_000).then(|| format!("{number:01000}").into());
            assert_eq!(client.get(format!("k{number:06}")).await?, expected);
        }
        Ok::<(), tinykv_client::Error>(())
    });
}
