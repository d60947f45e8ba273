use bytes::Bytes;
use tinykv_keys::KeyView;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{Peer, Region, RegionEpoch};

use super::*;
use crate::convert::{region_to_proto, state_copy};
use crate::state::{Command, Reply, RowChange, StoreRecord};
use crate::timestamps::LOGICAL_BITS;

const BOUND_MS: u64 = 9_000_000;

fn apply(state: &mut State, command: Command) {
    let reply = state.apply(command, &mut Vec::new());
    assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
}

fn region(id: u64, [start, end]: [&'static str; 2], version: u64, store: u64) -> Region {
    Region {
        id: GroupId(id),
        start: start.into(),
        end: end.into(),
        epoch: RegionEpoch {
            conf_ver: 1,
            version,
        },
        peers: vec![Peer::voter(PeerId(id + 100), StoreId(store))],
    }
}

/// Returns a cluster with the member `one`, and the stores 1000 and 1001.
fn cluster(version: u32) -> State {
    let member = MemberRecord {
        id: PeerId(1),
        name: "one".into(),
        url: "http://one:1".into(),
        incarnation: 1,
        start_number: 1,
        process: 0,
    };
    let mut state = State::default();
    for command in [
        Command::InitCluster {
            cluster_id: 7,
            version,
        },
        Command::RegisterMember(member),
        Command::ReserveIds { count: 1_000 },
        Command::Bootstrap {
            store: StoreRecord::serving(1_000),
            regions: vec![region(1_010, ["", ""], 1, 1_000)],
        },
        Command::PutStore(StoreRecord::serving(1_001)),
    ] {
        apply(&mut state, command);
    }
    state
}

fn report(store_id: u64, state: &State) -> Report {
    Report {
        cluster_id: 7,
        store_id,
        copy: state_copy(state),
        timestamp_bound_ms: BOUND_MS,
        ..Report::default()
    }
}

fn plan(reports: &[Report]) -> Result<Plan, PlanError> {
    let reports = reports
        .iter()
        .map(|it| (it.store_id.to_string(), it.clone()));
    Survey {
        reports: reports.collect(),
    }
    .plan("one")
}

#[test]
fn the_newest_copy_and_policy_are_written_wherever_they_were() {
    let (old, mut new) = (cluster(7), cluster(7));
    apply(&mut new, Command::KeepPrefix { prefix: "k".into() });
    apply(
        &mut new,
        Command::SetRule(crate::state::PlacementRule::parse("p", 1, "", "")),
    );
    apply(
        &mut new,
        Command::EvictLeaders {
            store: StoreId(1_001),
        },
    );
    let enforced = Policy {
        revision: 1,
        is_enabled: true,
        ..Policy::default()
    };
    for (holder, source) in [(0, "member "), (1_001, "store 1001")] {
        let lagging = Report {
            policy: enforced.encode().into(),
            ..report(1_000, &old)
        };
        let plan = plan(&[lagging, report(holder, &new)]).expect("a plan");
        assert_eq!(plan.source, source);
        let rows = plan.state.all_rows().filter_map(|change| match change {
            RowChange::Put(row) => Some(row),
            RowChange::Delete { .. } => None,
        });
        let written = State::restore(rows).expect("valid rows");
        assert_eq!(written, plan.state);
        assert_eq!(written.kept_prefixes(), new.kept_prefixes());
        assert_eq!(written.placement_rules().resolved()[0].replicas, Some(1));
        assert_eq!(written.evicted_stores(), new.evicted_stores());
        assert!(written.policy().is_enabled && written.has_removed_member(PeerId(1)));
    }
}

#[test]
fn ids_timestamps_and_routes_need_no_new_copy() {
    let mut state = cluster(7);
    let revision = state.revision();
    let regions = vec![region(1_010, ["", "m"], 2, 1_000)];
    apply(&mut state, Command::UpdateRegions { regions });
    apply(&mut state, Command::ReserveIds { count: 1 });
    apply(&mut state, Command::RaiseTimestampBound { bound_ms: 1 });
    assert_eq!(state.revision(), revision);
}

#[test]
fn every_attempt_gets_a_later_generation() {
    let first = plan(&[report(1_000, &cluster(7))]).expect("a plan").state;
    let second = plan(&[report(1_000, &first), report(1_001, &cluster(7))])
        .expect("a plan")
        .state;
    let interrupted = Report {
        generation: 2,
        ..report(1_000, &first)
    };
    let third = plan(&[interrupted]).expect("a plan").state;
    assert_eq!([first, second, third].map(|it| it.generation()), [1, 2, 3]);
}

#[test]
fn wall_clocks_count_only_if_all_stores_have_restarted() {
    let running = report(1_000, &cluster(7));
    let restarted = Report {
        uses_wall_clock: true,
        timestamp_bound_ms: 2 * BOUND_MS,
        ..report(1_001, &cluster(7))
    };
    let bound =
        |reports: &[Report]| plan(reports).expect("a plan").state.timestamp_bound_ms() - 5_000;
    assert_eq!(bound(&[running, restarted.clone()]), BOUND_MS);
    assert_eq!(bound(&[restarted]), 2 * BOUND_MS);
}

#[test]
fn the_safe_point_rises_as_far_as_the_lost_group_could_raise_it() {
    let safe_point = |state: &State| {
        plan(&[report(1_000, state)])
            .expect("a plan")
            .state
            .history()
            .safe_point
    };
    let mut state = cluster(7);
    assert_eq!(
        safe_point(&state) >> LOGICAL_BITS,
        BOUND_MS + 5_000 - 600_000
    );
    apply(
        &mut state,
        Command::HoldHistory {
            name: "job".into(),
            at: 77,
            until_ms: u64::MAX,
            now_ms: 0,
        },
    );
    assert_eq!(safe_point(&state), 77);
}

#[test]
fn stale_replicas_are_ignored_and_losses_are_named() {
    let regions = [
        region(1_010, ["", ""], 1, 1_000),
        region(1_010, ["", "g"], 3, 1_000),
        region(1_011, ["m", ""], 2, 1_002),
    ];
    let regions = regions
        .iter()
        .filter_map(|it| region_to_proto(it, KeyView::Stored))
        .collect();
    let plan = plan(&[Report {
        regions,
        ..report(1_000, &cluster(7))
    }])
    .expect("a plan");
    assert_eq!(plan.state.routes().gaps(), [(&b"g"[..], &b"m"[..])]);
    assert_eq!(plan.absent_stores, [1_001, 1_002].map(StoreId).into());
    assert_eq!(plan.regions_without_majority(), 1);
    assert!(plan.state.has_left(StoreId(1_002)) && !plan.state.has_left(StoreId(1_001)));
}

#[test]
fn unsafe_rebuilds_have_no_plan() {
    let good = || report(1_000, &cluster(7));
    let policy = Bytes::from("{");
    for (reports, words) in [
        (vec![report(1_000, &cluster(6))], "cluster version 7"),
        (vec![report(0, &cluster(7))], "no store"),
        (
            vec![Report {
                is_placement_up: true,
                ..good()
            }],
            "is working",
        ),
        (vec![Report { policy, ..good() }], "cannot be read"),
        (vec![good(), Report::default()], "different clusters"),
    ] {
        let error = plan(&reports).expect_err(words).to_string();
        assert!(error.contains(words), "{error}");
    }
}

#[test]
fn a_survivor_on_an_older_copy_is_not_the_source() {
    let begin = |state: &mut State, number| {
        apply(
            state,
            Command::BeginLeadership {
                number,
                bound_ms: 0,
            },
        )
    };
    let (mut lost, mut restored) = (cluster(8), cluster(8));
    begin(&mut lost, 1);
    (2..5).for_each(|number| begin(&mut restored, number));
    let plan = plan(&[report(0, &restored), report(1_000, &lost)]).expect("a plan");
    assert_eq!(plan.source, "store 1000");
}
