use std::assert_matches;

use tinykv_placement::problems::Probe;
use tinykv_proto::placement::{
    OperatorStatus, OverviewResponse, RegionStatus, Settings, StoreStatus, Zone,
};
use tinykv_proto::{metapb, pdpb};

use super::region::region_from_proto;
use super::{Overview, feeds};

fn store(id: u64, state: &str, silent_ms: Option<u64>) -> StoreStatus {
    StoreStatus {
        store: Some(metapb::Store {
            id,
            address: format!("127.0.0.1:{}", 20159 + id),
            ..metapb::Store::default()
        }),
        state: state.to_owned(),
        silent_ms,
        ..StoreStatus::default()
    }
}

fn answer(stores: Vec<StoreStatus>, total: u64, complete: u64) -> OverviewResponse {
    OverviewResponse {
        settings: Some(Settings {
            replica_count: 3,
            replicas_wanted: 3,
            ..Settings::default()
        }),
        members: vec![pdpb::Member {
            member_id: 9,
            name: "p".to_owned(),
            client_urls: vec!["http://127.0.0.1:2379".to_owned()],
            ..pdpb::Member::default()
        }],
        leader_member_id: 9,
        stores,
        regions_total: total,
        regions_complete: complete,
        ..OverviewResponse::default()
    }
}

#[test]
fn a_fully_replicated_cluster_is_healthy() {
    let stores = (1..=3).map(|id| store(id, "up", Some(10))).collect();
    let overview = Overview::of(&answer(stores, 6, 6));
    assert!(overview.healthy, "{:?}", overview.problems);
    assert!(overview.members[0].leader);
    assert_eq!(
        overview.one_line(),
        "3 of 3 stores up, 6 of 6 regions have their 3 replicas"
    );
}

#[test]
fn an_unhealthy_cluster_lists_its_problems() {
    let stores = vec![
        store(1, "up", Some(10)),
        store(2, "disconnected", Some(21_000)),
        store(3, "joined", None),
    ];
    let overview = Overview::of(&answer(stores, 6, 4));
    assert!(!overview.healthy);
    assert_eq!(
        overview.problems,
        [
            "store 2 (127.0.0.1:20161) is disconnected: silent for 21 s",
            "store 3 (127.0.0.1:20162) is joined: no heartbeat yet",
            "2 of 6 regions are waiting for replicas",
        ]
    );
    let overview = Overview::of(&OverviewResponse::default());
    assert_eq!(
        overview.problems,
        ["the placement driver has no leader", "no store has joined"]
    );
}

#[test]
fn a_store_problem_is_reported_with_its_remedy() {
    let mut stores: Vec<StoreStatus> = (1..=3).map(|id| store(id, "up", Some(10))).collect();
    stores[1].is_out_of_space = true;
    stores[2].unreachable_from = vec![1, 2];
    stores[2].unreachable_reason = "connection refused".to_owned();
    let overview = Overview::of(&answer(stores, 6, 6));
    assert!(!overview.healthy);
    assert_eq!(
        overview.problems,
        [
            "store 2 (127.0.0.1:20161) has no space for writes: add a store, make its disk larger, \
             or delete data",
            "store 3 cannot be reached at 127.0.0.1:20162 from store 1, 2: connection refused; \
             check its --advertise-addr and the network",
        ]
    );
}

#[test]
fn a_stuck_operator_is_a_problem_after_half_a_minute() {
    let stores = (1..=3).map(|id| store(id, "up", Some(10))).collect();
    let mut answer = answer(stores, 6, 6);
    let operator = |id, stuck_ms| OperatorStatus {
        id,
        region_id: 7,
        kind: "replace-replica".to_owned(),
        steps: vec!["add learner".to_owned(), "exchange".to_owned()],
        step: 1,
        stuck_ms,
        ..OperatorStatus::default()
    };
    answer.operators = vec![operator(1, None), operator(2, Some(20_000))];
    assert_eq!(Overview::of(&answer).problems, [""; 0]);
    let stuck = [operator(3, Some(31_000)), operator(4, Some(45_000))];
    answer.operators.extend(stuck);
    assert_eq!(
        Overview::of(&answer).problems,
        [
            "operator 4 (replace-replica) of region 7 has been stuck for 45 s at the step \
          `exchange` (other stuck operators: 1)"
        ]
    );
}

#[test]
fn the_last_reports_about_a_drained_store_are_not_problems() {
    let mut stores = vec![
        store(1, "up", Some(10)),
        store(2, "tombstone", Some(60_000)),
    ];
    stores[1].unreachable_from = vec![1];
    stores[1].maintenance_failure = "permission denied".to_owned();
    assert_eq!(Overview::of(&answer(stores, 6, 6)).problems, [""; 0]);
}

#[test]
fn failing_compactions_are_a_problem_while_the_store_reports_them() {
    let mut stores: Vec<StoreStatus> = (1..=3).map(|id| store(id, "up", Some(10))).collect();
    stores[0].maintenance_failure = "permission denied".to_owned();
    let problems = Overview::of(&answer(stores.clone(), 6, 6)).problems;
    assert_matches!(&problems[..], [one] if one.ends_with("permission denied"));

    stores[0].state = "disconnected".to_owned();
    let problems = Overview::of(&answer(stores, 6, 6)).problems;
    assert_matches!(&problems[..], [one] if one.contains("is disconnected"));
}

#[test]
fn damage_and_failing_tasks_are_problems_and_past_damage_is_a_note() {
    let with = |edit: fn(&mut StoreStatus)| {
        let mut status = store(1, "up", Some(10));
        edit(&mut status);
        Overview::of(&answer(vec![status], 6, 6))
    };
    for (overview, text) in [
        (
            with(|it| it.task_failure = "cannot trim".to_owned()),
            "cannot trim",
        ),
        (
            with(|it| it.damaged_region_ids = vec![4, 5]),
            "2 of its replicas",
        ),
        (
            with(|it| it.irreparable_region_ids = vec![4]),
            "every replica of region 4",
        ),
        (
            with(|it| it.integrity.get_or_insert_default().damage = "7.sst".to_owned()),
            "7.sst",
        ),
    ] {
        assert_matches!(&overview.problems[..], [one] if one.contains(text),
            "{text}");
        assert!(overview.is_started, "a playground must still start");
    }
    let repaired = with(|it| {
        let pass = it
            .integrity
            .get_or_insert_default()
            .verification
            .get_or_insert_default();
        (pass.age_ms, pass.found) = (Some(5_000), 1);
    });
    assert!(repaired.healthy && repaired.notes[0].contains("check its disk"));
    assert!(super::integrity::describe(&repaired.integrity).contains("1 damaged file"));
}

#[test]
fn an_unfinished_upgrade_and_a_wrong_clock_are_not_problems() {
    let stores = (1..=3).map(|id| store(id, "up", Some(10))).collect();
    let mut answer = answer(stores, 6, 6);
    assert_eq!(Overview::of(&answer).notes, [""; 0]);
    (answer.cluster_version, answer.cluster_version_possible) = (9, 10);
    answer.clock_ahead_ms = -61_500;
    let overview = Overview::of(&answer);
    assert!(overview.healthy);
    assert!(overview.notes[0].contains("`tinykv-ctl config set cluster_version 10` raises it"));
    assert!(overview.notes[1].contains("is 61.5 s behind the cluster time"));
}

#[test]
fn peers_are_shown_by_their_stores() {
    let peer = |id, store_id, role| metapb::Peer {
        id,
        store_id,
        role,
        ..metapb::Peer::default()
    };
    let region = region_from_proto(&RegionStatus {
        region: Some(metapb::Region {
            id: 2,
            start_key: bytes::Bytes::from_static(b"a\0"),
            peers: vec![peer(12, 3, 0), peer(10, 1, 0), peer(11, 2, 1)],
            ..metapb::Region::default()
        }),
        leader: Some(peer(10, 1, 0)),
        ..RegionStatus::default()
    });
    assert_eq!(region.peers_line(), "1* 2(learner) 3");
    assert_eq!(region.start_key, "a\\x00");
}

#[test]
fn a_member_that_does_not_answer_is_a_problem() {
    let stores = (1..=3).map(|id| store(id, "up", Some(10))).collect();
    let mut overview = Overview::of(&answer(stores, 6, 6));
    overview.apply_probes(vec![Probe::Ready]);
    assert!(overview.healthy);
    assert_eq!(overview.members[0].state, Some("up"));
    overview.apply_probes(vec![Probe::Silent("refused".to_owned())]);
    assert!(!overview.healthy);
    assert_eq!(
        overview.problems,
        ["placement member p does not answer (127.0.0.1:2379: refused)"]
    );
}

#[test]
fn feed_stats_are_summed_over_stores_with_feeds() {
    let mut stores: Vec<_> = (1..=3).map(|id| store(id, "up", Some(10))).collect();
    assert!(Overview::of(&answer(stores.clone(), 6, 6)).feeds.is_none());
    for (store, lag_ms) in stores.iter_mut().zip([40, 61_000]) {
        store.feeds = Some(pdpb::FeedStats {
            regions: 20,
            region_ids: (1..=16).collect(),
            journal_bytes: 1_024,
            oldest_ms: 90_000,
            watchers: 3,
            lag_ms,
        });
    }
    let all = Overview::of(&answer(stores, 6, 6)).feeds.expect("feeds");
    assert_eq!(
        feeds::summary(&all),
        "change feeds: 2.0 KiB of journals in 40 regions; 6 watchers (counted per region); lag: 1m 1s"
    );
    assert_eq!(
        feeds::row(&all.stores[0]),
        [
            "1",
            "3",
            "40ms",
            "1.0 KiB",
            "1m 30s",
            "1 2 3 4 5 and 15 more"
        ]
    );
}

#[test]
fn recovery_is_suggested_only_if_no_route_reaches_the_silent_stores() {
    let silent = |id| store(id, "disconnected", Some(9_000));
    let mut answer = answer(vec![store(1, "up", Some(10)), silent(2), silent(3)], 6, 0);
    answer.regions_without_majority = 6;
    let suggests = |answer: &OverviewResponse, probes: &[Probe]| {
        let probes = (2..).zip(probes.iter().cloned()).collect();
        Overview::with_probes(answer, &probes)
            .commands
            .concat()
            .contains("recover")
    };
    let dead = || Probe::Silent("refused".to_owned());
    assert!(suggests(&answer, &[dead(), dead()]));
    assert!(!suggests(&answer, &[]));
    assert!(!suggests(&answer, &[dead(), Probe::Ready]));
    let links = &mut answer.stores[0].network.get_or_insert_default().links;
    links.push(pdpb::Link {
        store_id: 3,
        round_trip_us: 100,
    });
    assert!(!suggests(&answer, &[dead(), dead()]));
}

#[test]
fn a_restart_is_a_problem_before_placement_has_noticed_it() {
    let answer = answer(vec![store(1, "up", Some(10))], 6, 6);
    let is_healthy = |probe| Overview::with_probes(&answer, &[(1, probe)].into()).healthy;
    assert!(is_healthy(Probe::Ready));
    assert!(!is_healthy(Probe::Silent("refused".to_owned())));
    assert!(!is_healthy(Probe::NotReady("starting".to_owned())));
}

#[test]
fn the_verdict_begins_with_whether_keys_are_served() {
    for (state, degraded, unavailable, read_only, text) in [
        ("up", 0, 0, 0, "all keys are served"),
        (
            "up",
            1,
            0,
            0,
            "all keys are served, but 1 of 6 regions is degraded",
        ),
        (
            "up",
            1,
            2,
            2,
            "all keys can be read, but 2 of 6 regions are unavailable for writes",
        ),
        (
            "up",
            1,
            2,
            0,
            "some keys are not served: 2 of 6 regions are unavailable",
        ),
        (
            "up",
            0,
            6,
            0,
            "no keys are served: 6 of 6 regions are unavailable",
        ),
        (
            "joined",
            0,
            6,
            0,
            "keys may still be served: 6 of 6 regions are not reporting to placement",
        ),
    ] {
        let mut answer = answer(vec![store(1, state, Some(10))], 6, 0);
        answer.stores[0].regions = 6;
        let counts = answer.health.get_or_insert_default();
        (counts.degraded, counts.unavailable, counts.read_only) =
            (degraded, unavailable, read_only);
        assert_eq!(Overview::of(&answer).availability.text, text);
    }
}

#[test]
fn a_move_is_not_a_problem() {
    let mut answer = answer(vec![store(1, "up", Some(10))], 6, 5);
    answer.health.get_or_insert_default().moving = 1;
    assert!(Overview::of(&answer).healthy);
}

#[test]
fn too_few_stores_and_a_host_with_a_majority_are_problems_of_a_started_cluster() {
    let with_counts = |stores: u32, replica_count| {
        let running = (1..=stores.into()).map(|id| store(id, "up", Some(10)));
        let mut answer = answer(running.collect(), 6, 6);
        answer.settings = Some(Settings {
            replica_count,
            replicas_wanted: stores.min(replica_count),
            ..Settings::default()
        });
        answer
    };
    for (stores, count, possible) in [(1, 3, 1), (2, 3, 1), (4, 5, 3)] {
        let overview = Overview::of(&with_counts(stores, count));
        assert!(!overview.healthy && overview.is_started);
        let remedy = format!("sets replica_count to {possible}");
        assert_matches!(&overview.problems[..], [one] if one.ends_with(&remedy));
        assert!(Overview::of(&with_counts(stores, possible)).healthy);
    }

    let mut answer = with_counts(3, 3);
    answer.zones = Vec::from(["zone=a", "host=kv-1"].map(|name| Zone {
        name: name.to_owned(),
        stores: vec![1, 2],
        majorities: 4,
    }));
    let overview = Overview::of(&answer);
    assert!(!overview.healthy && overview.is_started);
    assert_matches!(&overview.problems[..], [one] if one.starts_with("host kv-1 has the majority of 4 of 6"));
    assert_matches!(&overview.notes[..], [one] if one.starts_with("zone=a has the majority"));
}
