//! Links that are silent, broken or thin.

use bytes::Bytes;
use tinykv_client::WriteBatch;
use tinykv_harness::resp::command;

use super::*;

#[test]
fn a_write_does_not_wait_for_a_silent_leader() {
    network::within("hosts", |network| {
        // No ping times out before the deadline, so only the news of the election can end the wait.
        let planned = network.cluster(binary(), Host::Own, 1, 3).expect("a plan");
        let cluster = within_limit(scenario::start(
            planned.with_store_arguments(&["--ping-timeout-ms", "10000"]),
        ));
        pin_leaders(&cluster);
        lead(&cluster, "key", 0);
        assert_eq!(redis(&cluster, 1, "SET key 1"), Answer::ok());
        assert_eq!(redis(&cluster, 2, "GET key"), Answer::bulk("1"));
        network.unplug(Host::Own(Node::Store(0)));
        // A write that waited for its deadline would fail with another cause.
        until(&cluster, || match redis(&cluster, 1, "SET key 2") {
            Answer::Error(text) if text.contains("the region has another leader") => false,
            reply => {
                assert_eq!(reply, Answer::ok(), "{}", cluster.logs());
                true
            }
        });
        assert_eq!(redis(&cluster, 2, "GET key"), Answer::bulk("2"));
    });
}

#[test]
fn a_store_serves_around_a_broken_link_and_doctor_names_it() {
    on_hosts(1, |cluster, network| {
        assert_eq!(redis(cluster, 1, "HSET key field 1"), Answer::Integer(1));
        let mut subscriber = connect(cluster, 0);
        subscriber.call(&["SUBSCRIBE", "news"]).expect("subscribed");
        network.separate(Node::Store(0), Node::Store(1));
        until(cluster, || {
            redis(cluster, 1, "HGET key field") == Answer::bulk("1")
        });
        assert_eq!(redis(cluster, 1, "HINCRBY key field 1"), Answer::Integer(2));
        assert!(metric(cluster, 2, "tinykv_peer_connections_relayed_total") > 0);
        until(cluster, || {
            redis(cluster, 1, "PUBLISH news hello") == Answer::Integer(1)
        });
        let message = ["message", "news", "hello"].map(Answer::bulk);
        assert_eq!(
            subscriber.read().expect("a message"),
            Answer::Array(message.into())
        );
        let sentence = format!(
            "store {} cannot reach store {}",
            id_of(cluster, 0),
            id_of(cluster, 1)
        );
        diagnosis::until_printed(cluster, "doctor", &sentence);
        let lagging = id_of(cluster, 1);
        until(cluster, || {
            let output = cluster.ctl(&["status"]).stdout;
            let status: serde_json::Value = serde_json::from_slice(&output).expect("JSON");
            let stores = status["network"]["stores"].as_array().expect("a list");
            stores
                .iter()
                .any(|it| it["id"] == lagging && it["lag_bytes"].as_u64() > Some(0))
        });
        assert_eq!([0, 1, 2].map(|it| page(cluster, it, "/readyz")), [200; 3]);
    });
}

#[test]
fn a_large_value_on_slow_links_causes_no_election() {
    on_hosts(1, |cluster, network| {
        assert_no_election_on_slow_links(cluster, network, || {
            set_random(cluster, "key", 6_000_000);
        });
    });
}

/// Copying a large value for two followers takes a shard about 10 ms of processor time. On a busy machine
/// that lasts for over half a second, which exceeds the shortest election timeout.
#[test]
fn a_shard_that_is_busy_with_a_large_value_causes_no_election() {
    network::within("hosts", |network| {
        // The followers of awake regions time out first.
        let planned = network.cluster(binary(), Host::Own, 1, 3).expect("a plan");
        let arguments = ["--shards", "1", "--hibernate-after-s", "0"];
        let cluster = &within_limit(scenario::start(planned.with_store_arguments(&arguments)));
        pin_leaders(cluster);
        lead(cluster, "key", 0);
        let keys = Vec::from_iter((10..30).map(|it| Bytes::from(format!("other{it}"))));
        let placements = cluster.placements();
        within_limit(operator::split_in_batches(&placements, &keys, PATIENCE));

        let set = command(&[b"SET", b"key", &random_value(6_000_000)]);
        assert_no_election_on_slow_links(cluster, network, || {
            let mut connection = connect(cluster, 0);
            connection.send(&set).expect("sent");
            let held = cluster.hold_thread(Node::Store(0), "shard-0", Duration::from_millis(600));
            held.expect("root may trace");
            assert_eq!(connection.read().expect("an answer"), Answer::ok());
        });
    });
}

/// Slows the links to the followers of `key`, and runs `write`.
fn assert_no_election_on_slow_links(
    cluster: &Cluster,
    network: &mut Network,
    write: impl FnOnce(),
) {
    let elections = || [0, 1, 2].map(|it| metric(cluster, it, "tinykv_elections_total"));
    set_random(cluster, "key", 1);
    let before = elections();
    for store in [1, 2] {
        network.limit_bandwidth(Host::Own(Node::Store(store)), 20);
    }
    write();
    assert_eq!(
        elections(),
        before,
        "{}{}",
        timelines(cluster),
        cluster.logs()
    );
}

/// Replicating the batch takes longer than the lifetime of a small transaction.
#[test]
fn a_large_raw_transaction_commits_on_slow_links() {
    on_hosts(1, |cluster, network| {
        cluster.ctl_ok(&["region", "split", "b", "--wait"]);
        for key in ["a", "key"] {
            lead(cluster, key, 0);
        }
        for store in [1, 2] {
            network.limit_bandwidth(Host::Own(Node::Store(store)), 10);
        }
        let value = Bytes::from(random_value(4_000_000));
        let batch = WriteBatch::new().put("a", "1").put("key", value.clone());
        let found = within_limit(async {
            let client = tinykv_harness::load::client(&cluster.placements(), PATIENCE).await?;
            client.write(batch).await.map_err(|it| it.to_string())?;
            client.get("key").await.map_err(|it| it.to_string())
        });
        assert!(found == Some(value));
        assert_eq!(redis(cluster, 0, "GET a"), Answer::bulk("1"));
    });
}

/// Returns the recent events of all regions. The logs do not show elections.
fn timelines(cluster: &Cluster) -> String {
    let regions = cluster.json("region list");
    let timeline = |region: &serde_json::Value| {
        let id = region["id"].to_string();
        let events = cluster.ctl(&["timeline", "region", &id]).stdout;
        format!("region {id}: {}\n", String::from_utf8_lossy(&events))
    };
    regions
        .as_array()
        .expect("a list")
        .iter()
        .map(timeline)
        .collect()
}

#[test]
fn snapshots_cross_a_slow_link_once() {
    const BYTES: usize = 1_500_000;
    network::within("hosts", |network| {
        let mut cluster = network.cluster(binary(), Host::Own, 1, 2).expect("a plan");
        cluster.start_stores(1);
        pin_leaders(&cluster);
        cluster.ctl_ok(&["region", "split", "b", "--wait"]);
        for key in ["a", "b"] {
            set_random(&cluster, key, BYTES);
        }
        // A ping waits behind the data for longer than its timeout.
        network.set_round_trip(Duration::from_millis(30));
        network.limit_bandwidth(Host::Own(Node::Store(1)), 2);
        let cluster = within_limit(scenario::start(cluster));
        let sent = metric(&cluster, 0, "tinykv_snapshot_bytes_total") as usize;
        assert!(
            (2 * BYTES..2 * BYTES + 10_000).contains(&sent),
            "{sent}\n{}",
            cluster.logs()
        );
    });
}

#[test]
fn the_first_batch_of_a_distant_client_spans_many_regions() {
    on_hosts(3, |cluster, network| {
        // One round trip for each region would take 12 s.
        let keys = Vec::from_iter((10..70).map(|it| Bytes::from(format!("key{it}"))));
        let placements = cluster.placements();
        within_limit(operator::split_in_batches(&placements, &keys, PATIENCE));
        lead_placement(cluster, "placement-2");
        network.set_round_trip(Duration::from_millis(200));
        let pairs = Vec::from_iter(keys.iter().map(|it| (it.clone(), it.clone())));
        let new_client =
            || tinykv_harness::load::client(&placements[1..2], Duration::from_secs(10));
        let found = within_limit(async {
            let written = new_client().await?.batch_put(pairs.clone()).await;
            written.map_err(|error| error.to_string())?;
            new_client()
                .await?
                .batch_get(keys)
                .await
                .map_err(|error| error.to_string())
        });
        assert_eq!(found, pairs);
    });
}
