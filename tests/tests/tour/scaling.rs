//! Tests that regions split and move by themselves, and that the cluster says why.

use tinykv_harness::bench::Bench;
use tinykv_harness::{Cluster, Node, http};

use crate::binary;

/// Waits until `explain` shows an operator with these words.
fn until_explained(cluster: &Cluster, store: &serde_json::Value, words: &str) {
    let question = ["explain", "store", &store["id"].to_string()];
    cluster.poll_until(&question, |answer| answer.contains(words));
}

fn until_split(cluster: &Cluster, regions_before: usize) {
    cluster.poll_until(&["region", "list"], |list| {
        count_regions(&serde_json::from_str(list).expect("JSON")) > regions_before
    });
}

fn count_regions(list: &serde_json::Value) -> usize {
    list.as_array().expect("a list").len()
}

#[tokio::test]
async fn a_growing_region_splits_and_a_new_store_gets_replicas() {
    let arguments = ["--memory=128MiB", "--region-split-size=1MiB"];
    let planned = Cluster::new(binary(), 1, 4).expect("a plan");
    let mut cluster = planned.with_store_arguments(&arguments);
    cluster.start_stores(3);
    let before = count_regions(&cluster.json("region list"));
    let load = "put --keys 100000 --value-size 4096 --callers 2";
    let load = Bench::start(&cluster, load).expect("started");
    until_split(&cluster, before);
    load.stop().await.expect("stopped");

    cluster.start_stores(4);
    let address = cluster.address(Node::Store(3));
    let stores = cluster.json("store list");
    let mut stores = stores.as_array().expect("a list").iter();
    let new = stores
        .find(|it| it["address"] == address)
        .expect("it joined");
    until_explained(&cluster, new, "balance-regions");
    let page = http::get(&cluster.placements()[0], "/dashboard").await;
    assert!(page.expect("a page").contains("TinyKV"));
}

#[tokio::test]
async fn a_busy_region_splits() {
    let planned = Cluster::new(binary(), 1, 1).expect("a plan");
    let mut cluster = planned.with_store_arguments(&["--region-split-qps=50"]);
    cluster.start_stores(1);
    let before = count_regions(&cluster.json("region list"));
    let load = Bench::start(&cluster, "get --keys 1000 --rate 200").expect("started");
    until_split(&cluster, before);
    load.stop().await.expect("stopped");
}
