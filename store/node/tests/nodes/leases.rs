//! Reads under a lease, and without one.

use std::assert_matches;
use std::sync::Arc;

use tinykv_node::handle::NodeHandle;
use tinykv_node::regions::lease::Lease;
use tinykv_raft::GroupId;
use tinykv_replica::testing::MapMachine;
use tinykv_replica::{Answer, Outcome};

use crate::cluster::{Cluster, target};
use crate::in_time;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_lease_read_is_served_if_lease_reads_are_disabled() {
    in_time(async {
        let mut cluster = Cluster::start_without_lease_reads(3).await;
        cluster.create(1, &[1, 2, 3]);
        for number in 0..50 {
            cluster.put(1, "k", &number.to_string()).await;
            let leader = cluster.node(cluster.leader(1).await);
            assert!(lease(&leader).is_none(), "after write {number}");
        }
        let leader = cluster.leader(1).await;
        let node = cluster.node(leader);
        let read = node.read(target(&node, 1), None).await;
        assert_matches!(read, Outcome::Ok(Answer::Read(_)));
        // Alone it cannot know whether another leads.
        for store in (1..=3).filter(|store| *store != leader) {
            cluster.kill(store).await;
        }
        let alone = node.read(target(&node, 1), None).await;
        assert!(!matches!(alone, Outcome::Ok(_)), "{alone:?}");
        cluster.end().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_gets_a_lease_if_lease_reads_are_enabled() {
    in_time(async {
        let cluster = Cluster::start(3).await;
        cluster.create(1, &[1, 2, 3]);
        cluster.put(1, "k", "v").await;
        let leases = async || lease(&cluster.node(cluster.leader(1).await));
        cluster.eventually("a lease", leases).await;
        cluster.end().await;
    })
    .await;
}

/// The lease in which group 1 is read here.
fn lease(node: &NodeHandle<MapMachine>) -> Option<Arc<Lease>> {
    node.directory().group(GroupId(1))?.lease().load()
}
