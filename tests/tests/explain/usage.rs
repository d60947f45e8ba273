//! `rule list` and the metrics show the use of each prefix (F5).

use serde_json::Value;
use tinykv_harness::health::{leading_member, overview};
use tinykv_harness::resp::Connection;
use tinykv_harness::{Cluster, http};

use super::{client, ctl, items, number, planned, until};

/// Returns the usage of the rules, by prefix, once placement answers.
async fn usages(cluster: &Cluster) -> Option<Vec<Value>> {
    let output = ctl(cluster, "rule list").output().await.expect("it runs");
    let rules: Value = serde_json::from_slice(&output.stdout).ok()?;
    Some(items(&rules).iter().map(|it| it["usage"].clone()).collect())
}

#[tokio::test]
async fn a_prefix_shows_its_own_keys_or_nothing_also_under_a_new_leader() {
    let mut cluster = tinykv_harness::scenario::start(planned(3, 1))
        .await
        .expect("started");
    let client = client(&cluster);
    for (prefix, count) in [("shop/", 20), ("shop/\"café/", 10), ("shopping/", 40)] {
        for index in 0..count {
            let put = client.put(format!("{prefix}{index}"), vec![b'v'; 1000]);
            put.await.expect("written");
        }
    }
    cluster.json("rule set --prefix shop/\"café/ --replicas 1");
    // A rule without parts changes no other.
    for prefix in ["shop/", "shop/\"café/"] {
        cluster.json(&format!("rule set --prefix {prefix}"));
    }

    for round in 0..2 {
        until("the use is known", async || {
            let usages = usages(&cluster).await.unwrap_or_default();
            for (usage, keys) in usages.iter().zip([30, 10]).filter(|it| !it.0.is_null()) {
                assert_eq!(number(&usage["keys"]), keys, "round {round}: {usages:?}");
                assert!(number(&usage["size_bytes"]) >= keys * 1000, "{usage}");
            }
            usages.len() == 2 && usages.iter().all(Value::is_object)
        })
        .await;
        let whole = overview(&cluster.placements()).await.expect("an answer");
        let leader = leading_member(&cluster, &whole).expect("a leader");
        let metrics = http::get(cluster.address(leader), "/metrics").await;
        let metrics = metrics.expect("served");
        for line in [
            r#"tinykv_placement_prefix_keys{prefix="shop/"} 30"#,
            r#"tinykv_placement_prefix_keys{prefix="shop/\"café/"} 10"#,
        ] {
            assert!(metrics.contains(line), "{line} is not in {metrics}");
        }
        cluster.kill(leader).expect("killed");
        cluster.start(leader).expect("started");
    }
}

#[tokio::test]
async fn the_reads_of_a_prefix_include_those_that_followers_serve() {
    let started = tinykv_harness::scenario::start(planned(1, 3)).await;
    let cluster = started.expect("started");
    // The first store leads all regions, and each store reads only the prefix with its number.
    for store in 0..3 {
        let put = client(&cluster)
            .put(format!("{store}/key"), vec![b'v'; 10_000])
            .await;
        put.expect("written");
        cluster.json(&format!("rule set --prefix {store}/"));
    }
    for store in &cluster.stores()[1..] {
        cluster.json(&format!("store evict-leader {store} --wait"));
    }
    let open = |address: &String| Connection::open(address).expect("a connection");
    let mut connections = Vec::from_iter(cluster.resp().iter().map(open));
    until("all reads are counted", async || {
        for (store, connection) in connections.iter_mut().enumerate() {
            connection
                .call(&["GET", &format!("{store}/key")])
                .expect("a reply");
        }
        let usages = usages(&cluster).await.unwrap_or_default();
        let is_read = |it: &&Value| it["read_bytes_per_second"].as_u64() > Some(1_000);
        usages.iter().filter(is_read).count() == 3
    })
    .await;
}
