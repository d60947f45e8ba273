//! Groups that move between the two shards of a node.

use futures::future::join_all;
use tinykv_node::handle::NodeHandle;
use tinykv_raft::GroupId;
use tinykv_replica::testing::MapMachine;
use tinykv_replica::{Outcome, home_shard};

use crate::cluster::{Cluster, target};
use crate::in_time;

/// Returns the name of the thread that runs a group.
async fn thread(node: &NodeHandle<MapMachine>, group: u64) -> Option<String> {
    let name = move |shard: &tinykv_replica::Shard<MapMachine>| {
        shard.peer(GroupId(group))?;
        std::thread::current().name().map(str::to_owned)
    };
    node.query(GroupId(group), name).await?
}

fn ids_at_home(shard: usize) -> impl Iterator<Item = u64> {
    (1..).filter(move |it| home_shard(GroupId(*it), 2) == shard)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_split_child_moves_to_its_home_shard_without_a_restart() {
    in_time(async {
        let parent = ids_at_home(0).next().expect("some id");
        let child = ids_at_home(1).find(|it| *it > 50).expect("some id");
        let cluster = Cluster::start_supported(3).await;
        cluster.create(parent, &[1, 2, 3]);
        cluster.split(parent, "m", child).await;
        for store in 1..=3 {
            cluster.put(parent, "z", &store.to_string()).await;
            let node = cluster.node(store);
            let is_home = async || thread(&node, child).await.filter(|it| it == "shard-1");
            cluster.eventually("the move", is_home).await;
            cluster.holds(store, parent, "z", &store.to_string()).await;
        }
        cluster.end().await;
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn busy_groups_move_to_separate_shards_without_losing_requests() {
    in_time(async {
        let groups: Vec<u64> = ids_at_home(0).take(2).collect();
        let cluster = Cluster::start_supported(1).await;
        let node = cluster.node(1);
        for group in &groups {
            cluster.create(*group, &[1]);
            cluster.leader(*group).await;
        }
        while thread(&node, groups[0]).await == thread(&node, groups[1]).await {
            let read = |group: &u64| node.read(target(&node, *group), None);
            let reads = join_all(groups.iter().cycle().take(200).map(read));
            let puts = join_all(groups.iter().map(|group| cluster.put(*group, "k", "v")));
            let (reads, _) = tokio::join!(reads, puts);
            assert!(
                reads.iter().all(|it| matches!(it, Outcome::Ok(_))),
                "{reads:?}"
            );
        }
        for group in &groups {
            cluster.put(*group, "k", "after").await;
            cluster.holds(1, *group, "k", "after").await;
        }
        cluster.end().await;
    })
    .await;
}
