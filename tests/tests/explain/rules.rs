//! Placement rules in a cluster of three zones.

use tinykv_harness::health::{leading_member, overview};
use tinykv_harness::{Cluster, Node};

use super::{client, items, number, planned, until};

#[tokio::test]
async fn leaders_are_in_the_preferred_zone_leave_when_it_is_lost_and_return() {
    let mut cluster = planned(3, 3);
    for (zone, label) in ["zone=a", "zone=b", "zone=c"].into_iter().enumerate() {
        cluster.add_arguments(Node::Placement(zone), &["--labels", label]);
        cluster.add_arguments(Node::Store(zone), &["--labels", label]);
    }
    let mut cluster = tinykv_harness::scenario::start(cluster)
        .await
        .expect("started");
    let (client, zone) = (client(&cluster), [Node::Placement(2), Node::Store(2)]);
    cluster.json("config set leader_settle_ms 200");
    cluster.assert_refused("rule set --cluster --leaders zone=d", "could not be met");
    let forecast = cluster.json("simulate rule --cluster --leaders zone=c");
    let leading = items(&forecast["stores"])
        .iter()
        .filter(|it| number(&it["leaders_after"]) > 0);
    assert_eq!(leading.count(), 1, "{forecast}");

    client.put("cache/1", "kept").await.expect("written");
    cluster.json("rule set --cluster --leaders zone=c");
    cluster.json("rule set --prefix cache/ --replicas 1 --require zone=a --leaders zone=a");
    until("leaders are in the zone", async || {
        is_placed(&cluster).await
    })
    .await;

    for node in zone {
        cluster.kill(node).expect("killed");
    }
    // A write on the connection to the killed store is undetermined.
    until("another zone leads", async || {
        client.put("other", "value").await.is_ok()
    })
    .await;
    assert_eq!(
        client.get("cache/1").await.expect("read"),
        Some("kept".into())
    );
    until("the rule is reported as unmet", async || {
        let whole = overview(&cluster.placements()).await;
        whole.is_some_and(|it| it.rules[0].leaders_elsewhere == it.rules[0].regions)
    })
    .await;

    for node in zone {
        cluster.start(node).expect("started");
    }
    until("leaders return", async || is_placed(&cluster).await).await;
}

/// Returns whether zone c leads placement and all regions, except those of `cache/` in zone a. These
/// are one without a keyspace, and one for each kind of key in the keyspace DEFAULT.
async fn is_placed(cluster: &Cluster) -> bool {
    overview(&cluster.placements()).await.is_some_and(|whole| {
        let counts = [0, 1, 2].map(|zone| {
            let address = cluster.address(Node::Store(zone));
            let store = whole
                .stores
                .iter()
                .find(|it| it.store.as_ref().is_some_and(|it| it.address == address));
            store.map(|it| (it.regions, it.leaders))
        });
        counts == [(12, 3), (9, 0), (9, 9)].map(Some)
            && leading_member(cluster, &whole) == Some(Node::Placement(2))
            && whole
                .rules
                .iter()
                .all(|it| it.regions_pending + it.leaders_elsewhere == 0)
    })
}
