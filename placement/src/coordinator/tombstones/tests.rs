//! Tombstones go only when every store holds exactly what it should, and has for a while.

use tinykv_replica::{Peer, Region, RegionEpoch};

use super::*;
use crate::state::StoreRecord;
use crate::view::{RegionView, StoreView};

const SECOND: Duration = Duration::from_secs(1);
/// The peer that was removed, and its region.
const REMOVED: (GroupId, PeerId) = (GroupId(1), PeerId(9));

/// Stores 1 to 3, all with a peer of region 1 at epoch 5.1; a peer of it was removed from store 3, where
/// its successor lives.
struct World {
    view: ClusterView,
    tombstones: TombstoneCollector,
    now: Duration,
}

impl World {
    fn new() -> World {
        let mut view = ClusterView::default();
        for id in 1..=3 {
            let store = StoreView::from_record(StoreRecord::serving(id), Duration::ZERO);
            view.stores.insert(StoreId(id), store);
        }
        let region = Region {
            id: GroupId(1),
            epoch: epoch(5),
            peers: [1, 2, 3]
                .map(|id| Peer::voter(PeerId(id * 10), StoreId(id)))
                .to_vec(),
            ..Region::default()
        };
        view.regions
            .insert(GroupId(1), RegionView::from_route(region));
        World {
            view,
            tombstones: TombstoneCollector::default(),
            now: 100 * SECOND,
        }
    }

    /// A heartbeat of a store that holds its peer at this `conf_ver`; the tombstones that go.
    fn beat(&mut self, store: u64, conf_ver: u64) -> Vec<(GroupId, PeerId)> {
        let mut presence = PeerDigest::default();
        presence.add(GroupId(1), PeerId(store * 10), epoch(conf_ver));
        self.tell(store, presence)
    }

    fn tell(&mut self, store: u64, presence: PeerDigest) -> Vec<(GroupId, PeerId)> {
        let remains = TombstoneReport {
            tombstones: [REMOVED].into_iter().filter(|_| store == 3).collect(),
            presence: Some(presence),
        };
        let (store, now) = (StoreId(store), self.now);
        let collected = self.tombstones.on_report(store, &remains, &self.view, now);
        collected.deletable
    }

    /// A heartbeat of each of these a second, all well; whether a tombstone has gone by then.
    fn pass(&mut self, seconds: u32, stores: &[u64]) -> bool {
        let mut has_gone = false;
        for _ in 0..seconds {
            self.now += SECOND;
            for store in stores {
                has_gone |= !self.beat(*store, 5).is_empty();
            }
        }
        has_gone
    }
}

fn epoch(conf_ver: u64) -> RegionEpoch {
    let version = 1;
    RegionEpoch { conf_ver, version }
}

#[test]
fn a_tombstone_is_collected_after_all_stores_report_the_expected_peers() {
    let mut world = World::new();
    assert!(!world.pass(5, &[1, 2, 3]), "a message may be under way");
    assert!(world.pass(3, &[1, 2, 3]));
}

#[test]
fn the_tombstone_of_a_current_member_is_never_collected() {
    let mut world = World::new();
    let region = &mut world
        .view
        .regions
        .get_mut(&GroupId(1))
        .expect("there")
        .region;
    region.peers[0].id = REMOVED.1;
    let mut presence = PeerDigest::default();
    presence.add(GroupId(1), REMOVED.1, epoch(5));
    for _ in 0..20 {
        world.now += SECOND;
        assert_eq!(world.tell(1, presence), []);
        assert_eq!(world.beat(2, 5), []);
        assert_eq!(world.beat(3, 5), []);
    }
}

#[test]
fn a_silent_or_stale_store_blocks_tombstone_collection() {
    let mut world = World::new();
    assert!(!world.pass(30, &[1, 3]), "store 2 is silent");
    for _ in 0..20 {
        assert!(!world.pass(1, &[1, 3]));
        assert_eq!(world.beat(2, 4), [], "it has yet to apply the removal");
    }
    for _ in 0..20 {
        assert!(!world.pass(1, &[1, 3]));
        let mut presence = PeerDigest::default();
        presence.add(GroupId(1), PeerId(20), epoch(5));
        presence.add(GroupId(2), PeerId(21), epoch(1));
        assert_eq!(
            world.tell(2, presence),
            [],
            "it has a peer of a region that is gone"
        );
    }
    assert!(world.pass(8, &[1, 2, 3]));
}

#[test]
fn a_removed_store_does_not_block_tombstone_collection() {
    let mut world = World::new();
    world.view.regions.clear();
    let left = world.view.stores.get_mut(&StoreId(2)).expect("there");
    left.record.life = StoreLifecycle::Tombstone;
    let mut has_gone = false;
    for _ in 0..8 {
        world.now += SECOND;
        for store in [1, 3] {
            has_gone |= !world.tell(store, PeerDigest::default()).is_empty();
        }
    }
    assert!(has_gone, "its region is gone altogether");
}

#[test]
fn a_region_change_restarts_the_collection_delay() {
    let mut world = World::new();
    assert!(!world.pass(5, &[1, 2, 3]));
    let now = world.now;
    world.tombstones.on_cluster_change(now);
    assert!(!world.pass(5, &[1, 2, 3]));
    assert!(world.pass(3, &[1, 2, 3]));
}

#[test]
fn peer_reports_are_requested_only_if_a_store_has_tombstones() {
    let mut world = World::new();
    let remains = TombstoneReport::default();
    let store = StoreId(1);
    let answer = world
        .tombstones
        .on_report(store, &remains, &world.view, world.now);
    assert_eq!(answer, TombstoneResponse::default());
    world.beat(3, 5);
    let answer = world
        .tombstones
        .on_report(store, &remains, &world.view, world.now);
    assert!(answer.wants_presence);
}
