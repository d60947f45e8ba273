//! The time for which a split leaves keys without a leader.

use tinykv_raft::GroupId;

use super::Cluster;

#[test]
fn a_child_elects_its_leader_without_a_tick() {
    // The messages of each run have other delays.
    for pause_ms in (0..1_000).step_by(100) {
        let mut cluster = Cluster::with_leaders(3, 1, None);
        cluster.run_for(pause_ms);
        for store in &mut cluster.stores {
            store.next_tick = u64::MAX;
        }
        let child = cluster.split_at(GroupId(1), "g1k1");
        cluster.until("the child is led", |it| it.leader_store(child).is_some());
    }
}
