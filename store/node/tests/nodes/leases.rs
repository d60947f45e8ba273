//! Reads under a lease, and without one.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use tinykv_node::handle::NodeHandle;
use tinykv_node::regions::directory::ReadShell;
use tinykv_node::regions::lease::Lease;
use tinykv_raft::GroupId;
use tinykv_replica::testing::MapMachine;
use tinykv_replica::{Answer, Freshness, Outcome};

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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_confirms_hibernating_groups_in_one_exchange() {
    const GROUPS: u64 = 8;
    in_time(async {
        let mut cluster = Cluster::start_sleepy(3).await;
        for group in 1..=GROUPS {
            cluster.create(group, &[1, 2, 3]);
            cluster.put(group, "k", "v").await;
        }

        // A busy machine may wake a group, or make a read ask again, so each store tries until neither
        // happens.
        for store in 1..=3 {
            let node = cluster.node(store);
            let questions = async || {
                let name = "tinykv_peer_read_questions_total";
                cluster.metric(store, name).await
            };
            loop {
                cluster.hibernating(&[1, 2, 3], GROUPS as usize).await;
                let before = (questions().await, node.stats().transport_sent);
                let confirmed = join_all((1..=GROUPS).map(|group| confirm(&node, group))).await;
                if !confirmed.contains(&false)
                    && questions().await <= before.0 + 2
                    && node.stats().transport_sent == before.1
                    && node.stats().hibernating == GROUPS as usize
                {
                    break;
                }
            }
        }

        // Either follower completes the majority, but the leader alone does not.
        let leader = cluster.leader(1).await;
        let (node, mut followers) = (cluster.node(leader), (1..=3).filter(|it| *it != leader));
        cluster.kill(followers.next().expect("a follower")).await;
        while !confirm(&node, 1).await {
            cluster.put(1, "k", "v").await;
        }
        cluster.kill(followers.next().expect("a follower")).await;
        assert!(!confirm(&node, 1).await);
        cluster.end().await;
    })
    .await;
}

struct Shell<'a>(&'a NodeHandle<MapMachine>);

impl ReadShell for Shell<'_> {
    fn now(&self) -> Duration {
        self.0.now()
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        Box::pin(tokio::time::sleep(time))
    }

    fn send_questions(&self) {
        self.0.send_questions();
    }
}

/// Returns whether a majority confirms a read of the node's replica.
async fn confirm(node: &NodeHandle<MapMachine>, group: u64) -> bool {
    let (directory, shell) = (node.directory(), Shell(node));
    let entry = directory.group(GroupId(group)).expect("a replica");
    let freshness = Freshness::Since(directory.arrival());
    directory
        .confirm(&entry, freshness, Duration::MAX, &shell)
        .await
}

/// The lease in which group 1 is read here.
fn lease(node: &NodeHandle<MapMachine>) -> Option<Arc<Lease>> {
    node.directory().group(GroupId(1))?.lease().load()
}
