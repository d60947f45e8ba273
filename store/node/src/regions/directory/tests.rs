//! Regions come, change, and go.

use std::time::Duration;

use tinykv_replica::{Peer, Region, RegionEpoch};

use super::*;

fn region(group: u64, peer: u64, start: &'static str, end: &'static str) -> RegionChange {
    let region = Region {
        id: GroupId(group),
        start: Bytes::from_static(start.as_bytes()),
        end: Bytes::from_static(end.as_bytes()),
        epoch: RegionEpoch::FIRST,
        peers: Vec::new(),
    };
    let state = RegionState {
        region,
        open: true,
        machine: Bytes::new(),
        ..RegionState::default()
    };
    RegionChange::Region {
        peer: PeerId(peer),
        state: Arc::new(state),
    }
}

fn leader(group: u64, peer: u64) -> RegionChange {
    RegionChange::Leader {
        group: GroupId(group),
        peer: PeerId(peer),
        leader: Some(PeerId(peer)),
        term: Term(3),
        is_here: true,
    }
}

fn found(directory: &Directory, key: &str) -> Option<u64> {
    directory.find(key.as_bytes()).map(|entry| entry.group().0)
}

#[test]
fn keys_find_the_region_that_holds_them() {
    let directory = Directory::default();
    directory.apply(&region(1, 10, "", "k"));
    directory.apply(&region(2, 20, "m", ""));
    assert_eq!(found(&directory, ""), Some(1));
    assert_eq!(found(&directory, "jzz"), Some(1));
    assert_eq!(found(&directory, "k"), None);
    assert_eq!(found(&directory, "m"), Some(2));
    assert_eq!(found(&directory, "zz"), Some(2));
    directory.apply(&region(2, 20, "k", ""));
    assert_eq!(found(&directory, "k"), Some(2));
    assert_eq!(directory.all().len(), 2);
}

#[test]
fn the_nearest_region_is_found_only_if_it_holds_the_key() {
    let directory = Directory::default();
    directory.apply(&region(1, 10, "b", "k"));
    directory.apply(&region(2, 20, "m", ""));
    let nearest = |key: &'static str| directory.find_nearest(&key.into()).map(|it| it.group().0);
    assert_eq!(
        ["a", "b", "j", "k", "m", "z"].map(nearest),
        [None, Some(1), Some(1), None, Some(2), Some(2)]
    );
}

#[test]
fn leader_and_region_changes_apply_in_either_order() {
    let directory = Directory::default();
    directory.apply(&leader(1, 10));
    assert_eq!(found(&directory, "a"), None);
    directory.apply(&region(1, 10, "", ""));
    let entry = directory.find(b"a").expect("known now");
    assert!(entry.view().leads);
    assert_eq!(entry.view().term, Term(3));
    assert_eq!(directory.leader_count(), 1);
}

#[test]
fn removing_a_peer_revokes_its_lease_and_keeps_a_newer_peer() {
    let directory = Directory::default();
    directory.apply(&region(1, 10, "", ""));
    directory.apply(&leader(1, 10));
    let entry = directory.find(b"a").expect("known");
    let gone = RegionChange::Gone {
        group: GroupId(1),
        peer: PeerId(10),
    };
    directory.apply(&gone);
    assert!(entry.lease().load().is_none());
    assert_eq!(found(&directory, "a"), None);
    directory.apply(&region(1, 11, "", ""));
    directory.apply(&gone);
    assert_eq!(found(&directory, "a"), Some(1));
    assert!(!directory.find(b"a").expect("known").view().leads);
}

#[test]
fn a_lease_is_trusted_only_on_request_or_from_a_sole_voter() {
    let is_trusted = |directory: &Directory, second: fn(PeerId, StoreId) -> Peer| {
        let region = Region {
            id: GroupId(1),
            peers: vec![
                Peer::voter(PeerId(10), StoreId(1)),
                second(PeerId(20), StoreId(2)),
            ],
            ..Region::default()
        };
        let lease = Granted {
            group: region.id,
            term: Term(3),
            epoch: region.epoch,
            valid_until: Duration::from_secs(1),
            supporters: None,
        };
        directory.apply(&RegionChange::Region {
            peer: PeerId(10),
            state: Arc::new(RegionState::new(region, true, Bytes::new())),
        });
        directory.grant_lease(&lease);
        let entry = directory.group(GroupId(1)).expect("an entry");
        entry.lease().is_granted()
    };
    let directory = Directory::default();
    assert!(is_trusted(&directory, Peer::learner));
    assert!(!is_trusted(&directory, Peer::voter));
    let directory = Directory::default().with_lease_reads(true);
    assert!(is_trusted(&directory, Peer::voter));
}

#[test]
fn a_reader_that_holds_a_removed_entry_may_not_use_its_snapshot() {
    let (directory, group) = (Directory::default(), GroupId(1));
    directory.apply(&region(1, 10, "", ""));
    let progress = ReplicaProgress {
        group,
        version: Some(1),
        ..ReplicaProgress::default()
    };
    directory.publish_applied(progress);
    let entry = directory.group(group).expect("an entry");
    assert!(entry.reads().with(|it| it.allows_snapshot(progress, 1)));
    directory.apply(&RegionChange::Gone {
        group,
        peer: PeerId(10),
    });
    directory.apply(&region(1, 10, "", ""));
    directory.publish_applied(progress);
    assert!(!entry.reads().with(|it| it.allows_snapshot(progress, 1)));
}
