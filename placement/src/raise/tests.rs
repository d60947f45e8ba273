//! The raise of old clusters, and the founding of new ones.

use tinykv_process::version::CLUSTER_VERSION_MIN;
use tinykv_raft::GroupId;
use tinykv_replica::{Peer, Region, RegionEpoch};

use super::*;
use crate::state::{Command, MemberRecord, Reply, StoreRecord};

const STORES: [StoreId; 2] = [StoreId(1_001), StoreId(1_002)];
const SECOND: Duration = Duration::from_secs(1);

fn apply(state: &mut State, command: &Command) -> Reply {
    let decoded = Command::decode(&command.encode()).expect("what was encoded can be read");
    state.apply(decoded, &mut Vec::new())
}

/// Returns a cluster of three members and [`STORES`].
fn cluster(version: u32) -> State {
    let region = Region {
        id: GroupId(1_050),
        epoch: RegionEpoch::FIRST,
        peers: vec![Peer::voter(PeerId(1_051), STORES[0])],
        ..Region::default()
    };
    let mut log = vec![
        Command::InitCluster {
            cluster_id: 7,
            version,
        },
        Command::ReserveIds { count: 100 },
        Command::Bootstrap {
            store: StoreRecord::serving(STORES[0].0),
            regions: vec![region],
        },
        Command::PutStore(StoreRecord::serving(STORES[1].0)),
    ];
    log.extend((1..=3).map(|id| {
        Command::RegisterMember(MemberRecord {
            id: PeerId(id),
            name: format!("m{id}"),
            url: format!("http://m{id}:2379"),
            incarnation: id,
            start_number: 1,
            process: 0,
        })
    }));
    let mut state = State::default();
    for command in &log {
        apply(&mut state, command);
    }
    assert_eq!((state.members().len(), state.stores().len()), (3, 2));
    state
}

/// Returns the answers of three members of this release. The first `marked` have marked their directories.
fn members(marked: u64) -> MemberReports {
    let report = |id| {
        let required = if id <= marked { CLUSTER_VERSION_MAX } else { 0 };
        SupportedVersions::from_proto(CLUSTER_VERSION_MAX, required)
    };
    (1..=3).map(|id| (PeerId(id), Some(report(id)))).collect()
}

/// Returns a raise to which all stores have reported this release at `now`.
fn with_current_stores(state: &State, now: Duration) -> Raise {
    let mut raise = Raise::new(now);
    for store in STORES {
        raise.on_store(state, store, Program::Current, now);
    }
    raise
}

#[test]
fn a_new_leader_completes_the_raise_after_a_kill_at_any_point() {
    for (version, marked) in
        (1..CLUSTER_VERSION_MIN).flat_map(|it| (0..=3).map(move |marked| (it, marked)))
    {
        let mut state = cluster(version);
        assert!(state.awaits_raise());
        let mut raise = with_current_stores(&state, SECOND);
        let expected = if marked == 3 {
            RaiseStep::Commit
        } else {
            RaiseStep::Mark
        };
        assert_eq!(raise.next_step(&state, &members(marked), SECOND), expected);
        assert_eq!(
            raise.next_step(&state, &members(3), SECOND),
            RaiseStep::Commit
        );

        // The entry of the killed leader may be committed too.
        let command = state.raise_command(CLUSTER_VERSION_MAX);
        for _ in 0..2 {
            assert_eq!(apply(&mut state, &command), Reply::Done);
            assert_eq!(state.cluster_version(), CLUSTER_VERSION_MAX);
        }
        assert!(!state.awaits_raise());
    }
}

#[test]
fn a_store_is_skipped_only_after_its_silence() {
    let state = cluster(5);
    let mut raise = Raise::new(Duration::ZERO);
    let waits = RaiseStep::Wait(Obstacle::Silent(Process::Store(STORES[1])));
    for (now, expected) in [
        (SILENCE_MIN - SECOND, waits),
        (SILENCE_MIN, RaiseStep::Mark),
    ] {
        raise.on_store(&state, STORES[0], Program::Current, now);
        assert_eq!(raise.next_step(&state, &members(0), now), expected);
    }
    assert_eq!(raise.silent_stores(&state, SILENCE_MIN), [STORES[1]]);
}

#[test]
fn the_raise_waits_for_at_least_one_store() {
    let state = cluster(5);
    let step = Raise::new(Duration::ZERO).next_step(&state, &members(0), SILENCE_MIN * 100);
    let obstacle = Obstacle::Silent(Process::Store(STORES[0]));
    assert_eq!(step, RaiseStep::Wait(obstacle));
}

#[test]
fn a_running_old_store_prevents_the_marks_and_the_raise() {
    let state = cluster(8);
    let mut raise = with_current_stores(&state, Duration::ZERO);
    let last_release = Program::of(SupportedVersions::from_proto(CLUSTER_VERSION_MIN, 0));
    let waits = RaiseStep::Wait(Obstacle::Older(Process::Store(STORES[1])));
    for now in (1..60).map(Duration::from_secs) {
        raise.on_store(&state, STORES[1], last_release, now);
        for marked in [0, 3] {
            assert_eq!(raise.next_step(&state, &members(marked), now), waits);
        }
    }
    let sentence = raise.describe(&state);
    for words in [
        "store 1002 at a:1002 runs an older release",
        "stop all processes",
        "roll to release 0.1.5",
    ] {
        assert!(sentence.contains(words), "{sentence}");
    }
}

#[test]
fn a_store_that_has_stopped_reporting_may_have_been_rolled_back() {
    let state = cluster(8);
    let mut raise = with_current_stores(&state, Duration::ZERO);
    assert_eq!(
        raise.next_step(&state, &members(0), REPORT_LIFE),
        RaiseStep::Wait(Obstacle::Silent(Process::Store(STORES[0])))
    );
}

#[test]
fn an_old_or_silent_member_is_never_skipped() {
    let state = cluster(1);
    let third = Process::Member(PeerId(3));
    for (report, obstacle) in [
        (None, Obstacle::Silent(third)),
        (
            Some(SupportedVersions::from_proto(0, 0)),
            Obstacle::Older(third),
        ),
    ] {
        let mut reports = members(3);
        reports.insert(PeerId(3), report);
        let step = Raise::new(Duration::ZERO).next_step(&state, &reports, SILENCE_MIN * 100);
        assert_eq!(step, RaiseStep::Wait(obstacle));
    }
}

#[test]
fn a_new_cluster_starts_at_the_newest_version_and_an_old_one_keeps_its_own() {
    let mut new = State::default();
    assert!(!new.awaits_raise());
    let founding = new.init_command(7);
    apply(&mut new, &founding);
    for (mut state, version) in [(new, CLUSTER_VERSION_MAX), (cluster(1), 1), (cluster(9), 9)] {
        // Neither a later leader nor a repeated founding changes the cluster.
        for command in [state.init_command(8), founding.clone()] {
            assert_eq!(apply(&mut state, &command), Reply::Cluster { id: 7 });
            assert_eq!(state.cluster_version(), version);
        }
        assert_eq!(state.awaits_raise(), version == 1);
    }
}
