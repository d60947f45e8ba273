//! The entries that an absent peer lacks outlive a change of leader.

use tinykv_raft::GroupId;

use super::Cluster;

const GROUP: GroupId = GroupId(1);

#[test]
fn all_peers_retain_exactly_the_entries_that_one_lacks() {
    let mut cluster = Cluster::with_leaders(3, 1, Some(10));
    for store in &mut cluster.stores {
        store.cut_one_in = 0;
    }
    let retained = |cluster: &Cluster| {
        [0, 1].map(|it| cluster.stores[it].retained.get(&GROUP).copied().flatten())
    };
    cluster.hand_to(GROUP, 1);
    cluster.run_for(3_000);
    assert_eq!(retained(&cluster), [None; 2]);
    let last = cluster.stores[2].applied(GROUP);
    cluster.deaf.insert((3, GROUP));
    for leader in [2, 1, 2] {
        cluster.append_until_acked(GROUP, "g1k0");
        cluster.hand_to(GROUP, leader);
        cluster.run_for(3_000);
        assert_eq!(retained(&cluster), [Some(last); 2]);
    }
    // The release must not depend on another flush.
    for store in &mut cluster.stores {
        store.habits.flush_one_in = 0;
    }
    cluster.deaf.clear();
    cluster.run_for(3_000);
    assert_eq!(retained(&cluster), [None; 2]);
}

#[test]
fn a_peer_that_takes_no_entries_of_a_small_region_catches_up_by_snapshot() {
    let mut cluster = Cluster::with_leaders(3, 1, Some(10));
    for store in &mut cluster.stores {
        store.cut_one_in = 0;
    }
    cluster.hand_to(GROUP, 1);
    cluster.run_for(3_000);
    cluster.full = Some(3);
    cluster.append_until_acked(GROUP, "g1k0");
    let applied = |cluster: &Cluster| [0, 2].map(|it| cluster.stores[it].applied(GROUP));

    cluster.run_for(3_000);
    let [leader, follower] = applied(&cluster);
    assert!(follower < leader, "a brief stall costs no snapshot");
    cluster.run_for(10_000);
    assert_eq!(applied(&cluster), [leader; 2]);
}
