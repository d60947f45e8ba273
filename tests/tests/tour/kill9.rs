//! Short versions of the `lab kill9` scenarios, which kill real processes.

use std::time::Duration;

use tinykv_harness::scenario;

use crate::{binary, within_limit};

#[test]
fn no_acknowledged_record_is_lost_while_stores_die_in_turn() {
    let report = within_limit(scenario::rolling(binary(), 6_000, 16, 4));
    assert_eq!(report.kills, 4, "{report:?}");
    assert!(report.acknowledged > 5_000, "{report:?}");
    // Every record was verified, and its write was either acknowledged or had an unknown outcome.
    assert_eq!(
        report.acknowledged + report.undetermined,
        report.records as u64,
        "{report:?}"
    );
}

#[test]
fn writes_resume_after_a_leader_store_dies() {
    let times = within_limit(scenario::failover(binary(), 3, 4));
    // The scenario fails unless every region accepts a write; `lab kill9 failover` bounds the time.
    assert!(!times.lost_leader.is_empty(), "no leader was killed");
}

#[test]
fn no_acknowledged_write_is_lost_when_everything_dies_at_once() {
    let report = within_limit(scenario::power(binary(), 3, 8));
    assert!(report.acknowledged > 100, "{report:?}");
}

#[test]
fn no_call_fails_and_no_read_is_stale_while_regions_split_and_move() {
    let report = within_limit(scenario::moves(binary(), 4, Duration::ZERO, 4));
    println!("{report:?}");
    assert_eq!((report.splits, report.transfers), (4, 4), "{report:?}");
    assert_eq!(report.moves, 4, "{report:?}");
    assert!(
        report.load.writes > 0 && report.load.reads > 0,
        "{report:?}"
    );
}

#[test]
fn no_id_or_timestamp_repeats_and_no_call_fails_in_placement_failovers() {
    let report = within_limit(scenario::placement(
        binary(),
        2,
        Duration::ZERO,
        Duration::from_secs(60),
        4,
    ));
    println!("{report:?}");
    assert_eq!(report.kills, 2, "{report:?}");
    assert!(report.drawn.ids > 0 && report.load.writes > 0, "{report:?}");
}

#[test]
fn check_names_only_the_diverged_store() {
    let report = within_limit(scenario::difference(binary()));
    println!("{report:?}");
    assert!(report.regions > 0 && report.planted_on > 0, "{report:?}");
    assert_eq!(report.codes, (Some(0), Some(1)), "{report:?}");
    assert_eq!(report.odd, [report.planted_on], "{report:?}");
}
