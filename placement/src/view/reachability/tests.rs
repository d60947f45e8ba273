//! Tests the reachability of stores, as derived from their reports.

use std::collections::BTreeMap;

use tinykv_raft::{GroupId, PeerId, Term};
use tinykv_replica::{Peer, Region};

use super::*;
use crate::state::{Settings, StoreRecord};
use crate::view::{ClusterView, RegionReport, RegionStats, StoreStats};

const SECOND: Duration = Duration::from_secs(1);

/// Region 1 on stores 1 to 3.
fn region() -> Region {
    Region {
        id: GroupId(1),
        peers: [1, 2, 3]
            .map(|n| Peer::voter(PeerId(n * 10), StoreId(n)))
            .to_vec(),
        ..Region::default()
    }
}

/// Its leader, on store 1, finds all peers caught up.
fn report() -> RegionReport {
    RegionReport {
        region: region(),
        leader: Peer::voter(PeerId(10), StoreId(1)),
        term: Term(5),
        pending: Default::default(),
        down: BTreeMap::new(),
        stats: RegionStats::default(),
    }
}

fn world() -> ClusterView {
    let mut view = ClusterView::default();
    for id in 1..=3 {
        view.sync_store(StoreRecord::serving(id), Duration::ZERO);
    }
    view.sync_region(&region(), &[], SECOND);
    view
}

#[test]
fn a_store_is_unreachable_if_most_stores_cannot_reach_it() {
    let settings = Settings::default();
    let mut view = world();
    let tell = |view: &mut ClusterView, from, at| {
        let unreached = UnreachableReport {
            store: StoreId(3),
            address: "kv-3:20160".to_owned(),
            reason: "no such name".to_owned(),
        };
        let stats = StoreStats {
            unreached: vec![unreached],
            ..StoreStats::default()
        };
        view.on_store_heartbeat(StoreId(from), stats, &settings, at * SECOND);
    };
    let out_of_reach = |view: &ClusterView, at: u32| {
        let stores = view.stores.keys().filter(|it| {
            view.reachability
                .is_unreachable(**it, &view.regions, at * SECOND)
        });
        stores.map(|store| store.0).collect::<Vec<_>>()
    };
    view.on_region_heartbeat(report(), 100 * SECOND)
        .expect("not stale");
    tell(&mut view, 2, 100);
    assert_eq!(out_of_reach(&view, 100), [0; 0], "store 1 reaches it");
    let behind = RegionReport {
        pending: [PeerId(30)].into(),
        ..report()
    };
    view.on_region_heartbeat(behind, 101 * SECOND)
        .expect("not stale");
    assert_eq!(out_of_reach(&view, 101), [3]);
    assert!(
        view.reachability
            .is_link_down(StoreId(2), StoreId(3), 101 * SECOND)
    );
    let by: Vec<StoreId> = view
        .reachability
        .reports_about(StoreId(3), 101 * SECOND)
        .map(|(from, _)| from)
        .collect();
    assert_eq!(by, [StoreId(2)]);
    view.on_store_heartbeat(StoreId(2), StoreStats::default(), &settings, 102 * SECOND);
    assert_eq!(out_of_reach(&view, 102), [0; 0], "it is reached again");
    tell(&mut view, 2, 103);
    view.sync_store(
        StoreRecord {
            start_number: 77,
            ..StoreRecord::serving(3)
        },
        103 * SECOND,
    );
    assert_eq!(out_of_reach(&view, 103), [0; 0], "it was started anew");
    for (at, expected) in [(105, 0), (113, 1)] {
        tell(&mut view, 2, at);
        let shown = view
            .reachability
            .settled_reports_about(StoreId(3), at * SECOND);
        assert_eq!(shown.count(), expected, "at {at} s");
    }
}
