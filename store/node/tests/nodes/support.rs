//! Leases that the heartbeats between nodes renew.

use std::sync::mpsc;

use tinykv_node::handle::NodeHandle;
use tinykv_raft::GroupId;
use tinykv_replica::home_shard;
use tinykv_replica::testing::MapMachine;

use crate::cluster::Cluster;
use crate::in_time;

fn has_lease(node: &NodeHandle<MapMachine>, group: u64) -> bool {
    let lease = node
        .directory()
        .group(GroupId(group))
        .and_then(|it| it.lease().load());
    lease.is_some_and(|it| it.is_valid(node.now()))
}

/// Waits until a leader's lease has outlasted its own last round, and returns its store.
async fn supported_leader(cluster: &Cluster, stores: &[u64], group: u64) -> u64 {
    let is_supported = |store: &u64| {
        let node = cluster.node(*store);
        let lease = node
            .directory()
            .group(GroupId(group))
            .and_then(|it| it.lease().load());
        let now = node.now();
        lease.is_some_and(|it| it.valid_until.get() <= now && it.is_valid(now))
    };
    cluster
        .eventually("a lease by support alone", async || {
            stores.iter().copied().find(is_supported)
        })
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn support_renews_leases_and_survives_restarts() {
    in_time(async {
        let mut cluster = Cluster::start_supported(3).await;
        cluster.create(1, &[1, 2, 3]);
        for round in ["first", "second"] {
            cluster.put(1, "k", round).await;
            let leader = supported_leader(&cluster, &[1, 2, 3], 1).await;
            let (others, node) = ((1..=3).filter(|it| *it != leader), cluster.node(leader));
            for store in others.clone() {
                cluster.holds(store, 1, "k", round).await;
            }
            for store in others.clone() {
                cluster.kill(store).await;
            }
            cluster
                .eventually("the end of the lease", async || {
                    (!has_lease(&node, 1)).then_some(())
                })
                .await;
            for store in others {
                cluster.start_node(store).await;
            }
        }
        supported_leader(&cluster, &[1, 2, 3], 1).await;
        cluster.end().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stuck_shard_loses_its_lease_before_another_leader_has_one() {
    in_time(async {
        // The first shard sends the heartbeats, so it must notice that the second one is stuck.
        let group = (1..)
            .find(|it| home_shard(GroupId(*it), 2) == 1)
            .expect("some id");
        let cluster = Cluster::start_supported(3).await;
        cluster.create(group, &[1, 2, 3]);
        let leader = supported_leader(&cluster, &[1, 2, 3], group).await;
        let node = cluster.node(leader);
        let (resume, resumed) = mpsc::channel::<()>();
        let stuck = node.query(GroupId(group), move |_| resumed.recv().is_err());
        let replaced = async {
            let others: Vec<u64> = (1..=3).filter(|it| *it != leader).collect();
            let is_replaced = async || {
                others
                    .iter()
                    .find(|it| has_lease(&cluster.node(**it), group))
            };
            cluster.eventually("another leader", is_replaced).await;
            assert!(!has_lease(&node, group));
            drop(resume);
        };
        assert_eq!(tokio::join!(stuck, replaced).0, Some(true));
        cluster.end().await;
    })
    .await;
}
