//! Tests of the simulator itself: the same seed gives the same run, and a few seeds pass. `lab sim`
//! runs batches, and checks that they hit every required fault.

use std::time::Duration;

use tinykv_env::Prng;

use super::{Conditions, Network, Profile, Report, Schedule, Trace, check_coverage, run};

/// Returns the trace hash of a simulation that only passes messages, to test the event loop alone.
fn toy_trace(seed: u64) -> u64 {
    let mut random = Prng::new(seed);
    let mut network = Network::new(Conditions::generate(&mut random));
    let mut schedule = Schedule::new();
    let mut trace = Trace::new(false);
    for node in 0..5u64 {
        schedule.after(Duration::ZERO, (node, 0u64));
    }
    while let Some((node, hops)) = schedule.next(Duration::from_secs(1)) {
        trace.line(schedule.now(), format_args!("node {node} hop {hops}"));
        let to = random.below(5);
        for delay in network.send(node, to, &mut random) {
            schedule.after(delay + Duration::from_micros(1), (to, hops + 1));
        }
        if trace.lines() > 10_000 {
            break;
        }
    }
    trace.hash()
}

#[test]
fn the_event_loop_gives_the_same_trace_for_the_same_seed() {
    for seed in 0..20 {
        assert_eq!(toy_trace(seed), toy_trace(seed), "seed {seed}");
    }
    assert_ne!(toy_trace(1), toy_trace(2));
}

#[test]
fn events_come_in_the_order_of_time_and_then_of_scheduling() {
    let mut schedule = Schedule::new();
    schedule.after(Duration::from_millis(2), "c");
    schedule.after(Duration::from_millis(1), "a");
    schedule.after(Duration::from_millis(1), "b");
    let mut next = || schedule.next(Duration::from_secs(1));
    assert_eq!(
        [next(), next(), next(), next()],
        [Some("a"), Some("b"), Some("c"), None]
    );
    assert_eq!(schedule.now(), Duration::from_secs(1));
}

#[test]
fn a_cluster_gives_the_same_trace_for_the_same_seed() {
    // Seed 8 runs watchers, seed 25 Redis connections, and seed 37 units.
    for seed in [0, 1, 2, 8, 25, 37] {
        let (first, second) = (
            run(seed, Profile::Quick, false),
            run(seed, Profile::Quick, false),
        );
        assert_eq!(first.violation, None, "seed {seed}");
        assert_eq!(first.report, second.report, "seed {seed}");
    }
}

#[test]
fn sample_seeds_run_without_violations() {
    let mut total = Report::default();
    for seed in 1_000..1_025 {
        let outcome = run(seed, Profile::Quick, false);
        assert_eq!(
            outcome.violation, None,
            "replay: cargo run -p tinykv-lab -- sim --seed {seed}"
        );
        total.add(&outcome.report);
    }
    assert!(total.operations > 1_000, "{total}");
}

#[test]
fn a_seed_batch_without_coverage_is_rejected() {
    assert!(check_coverage(&Report::default(), Profile::Quick).is_err());
}

/// Runs every other row of the table of promotions, from `first` on. Unless `TINYKV_TEST_ALL_PROMOTIONS` is
/// set, only every seventh of those runs. Seven divides the length of no column, so each value occurs.
fn run_table_of_promotions(first: usize) {
    let rows = crate::world::table_seeds().skip(first).step_by(2);
    let step = std::env::var_os("TINYKV_TEST_ALL_PROMOTIONS").map_or(7, |_| 1);
    for seed in rows.step_by(step) {
        assert_eq!(
            run(seed, Profile::Quick, false).violation,
            None,
            "replay: cargo run -p tinykv-lab -- sim --seed {seed}"
        );
    }
}

#[test]
fn the_even_rows_of_the_table_of_promotions_hold() {
    run_table_of_promotions(0);
}

#[test]
fn the_odd_rows_of_the_table_of_promotions_hold() {
    run_table_of_promotions(1);
}
