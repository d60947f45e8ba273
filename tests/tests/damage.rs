//! Three stores find and repair damage without an operator, and `status` follows (D10).

use std::time::Duration;

use serde_json::Value;
use tinykv_client::{Bytes, Options, RawClient};
use tinykv_env::Prng;
use tinykv_harness::rot::{damage_table, wait_until_repaired};
use tinykv_harness::{Cluster, Node, scenario};
use tokio::time::{Instant, interval};

const PATIENCE: Duration = Duration::from_secs(120);

/// Starts a cluster whose stores 1 and 2 hold the returned pairs in tables, since they got them in
/// snapshots.
async fn filled(arguments: &[&str]) -> (Cluster, RawClient, Vec<(Bytes, Bytes)>) {
    let mut cluster = Cluster::new(crate::binary(), 1, 3)
        .expect("a plan")
        .with_store_arguments(arguments);
    cluster.start_stores(1);
    let client = RawClient::new(&cluster.placements(), Options { deadline: PATIENCE });
    let mut random = Prng::new(1);
    let mut value = || {
        (0..128)
            .flat_map(|_| random.next_u64().to_le_bytes())
            .collect()
    };
    let pairs: Vec<(Bytes, Bytes)> = (0..100)
        .map(|it| (format!("k{it:03}").into(), value()))
        .collect();
    while let Err(error) = client.batch_put(pairs.clone()).await {
        assert!(error.is_undetermined(), "{error}");
    }
    for store in 1..3 {
        cluster.start(Node::Store(store)).expect("started");
    }
    scenario::wait(&mut cluster).await.expect("replicated");
    (cluster, client, pairs)
}

async fn status_where(cluster: &Cluster, holds: impl Fn(&Value) -> bool) -> Value {
    let (deadline, mut look) = (
        Instant::now() + PATIENCE,
        interval(Duration::from_millis(200)),
    );
    loop {
        let status = serde_json::from_slice(&cluster.ctl(&["status"]).stdout).unwrap_or_default();
        if holds(&status) {
            return status;
        }
        assert!(Instant::now() < deadline, "{status}\n{}", cluster.logs());
        look.tick().await;
    }
}

#[tokio::test]
async fn two_rotten_replicas_of_three_are_found_and_rebuilt() {
    let (cluster, client, pairs) = filled(&["--verify-every-s=1"]).await;
    for table in [1, 2].map(|store| damage_table(&cluster, Node::Store(store), 50)) {
        // A compaction may have removed the table.
        let Some(table) = table else { continue };
        wait_until_repaired(&cluster, &table)
            .await
            .expect("repaired");
    }
    status_where(&cluster, |it| {
        it["healthy"] == true && it["integrity"]["verification"]["age_ms"].is_u64()
    })
    .await;
    cluster.poll_until(&["check"], |_| true);
    for (key, value) in pairs {
        assert_eq!(client.get(key).await.expect("read"), Some(value));
    }
}

#[tokio::test]
async fn a_scheduled_comparison_reports_a_difference_until_its_peer_is_removed() {
    let (mut cluster, ..) = filled(&[]).await;
    let node = Node::Store(2);
    for stopped in [Node::Store(0), node] {
        cluster.kill(stopped).expect("killed");
    }
    scenario::insert_stray_key(cluster.data_dir(node)).expect("inserted");
    cluster.start(node).expect("started");
    // The first store has the lowest id, so all regions belong to its pass.
    cluster.add_arguments(Node::Store(0), &["--compare-every-s=1"]);
    cluster.start(Node::Store(0)).expect("started");
    let status = status_where(&cluster, |it| it["problems"].to_string().contains("differ")).await;

    let region = status["integrity"]["different_regions"][0].to_string();
    let mut stores = status["stores"].as_array().expect("a list").iter();
    let store = stores
        .find(|it| it["address"] == cluster.address(node))
        .expect("listed")["id"]
        .to_string();
    status_where(&cluster, |it| {
        // A removal is cancelled while another voter lags, so it is repeated.
        cluster.ctl(&["region", "remove-peer", &region, "--store", &store]);
        it["integrity"]["different_regions"]
            .as_array()
            .is_some_and(Vec::is_empty)
    })
    .await;
}
