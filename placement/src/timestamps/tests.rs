//! Timestamps under restarts, fail-over and clocks that jump.

use std::assert_matches;

use proptest::prelude::*;

use super::*;

#[test]
fn only_the_leader_allocates_timestamps() {
    let mut oracle = Oracle::default();
    assert_eq!(oracle.allocate(1, 5), Allocation::NotServing);
    oracle.begin(3, 0, 10, Oracle::first_bound(0, 10));
    assert_matches!(
        oracle.allocate(1, 10),
        Allocation::Allocated { term: 3, .. }
    );
    oracle.end();
    assert_eq!(oracle.allocate(1, 11), Allocation::NotServing);
}

#[test]
fn a_batch_fits_one_millisecond_and_returns_its_largest_timestamp() {
    let mut oracle = Oracle::default();
    oracle.begin(1, 0, 100, 3_100);
    let Allocation::Allocated { last, .. } = oracle.allocate(64, 100) else {
        panic!("drawn");
    };
    assert_eq!((last.physical_ms, last.logical), (100, 64));
    let full = oracle.allocate(BATCH_MAX, 100);
    let Allocation::Allocated { last, .. } = full else {
        panic!("drawn");
    };
    assert_eq!((last.physical_ms, last.logical), (101, BATCH_MAX - 1));
}

#[test]
fn timestamps_ignore_a_backward_clock_jump() {
    let mut oracle = Oracle::default();
    oracle.begin(1, 0, 500, 3_500);
    oracle.allocate(1, 700);
    let Allocation::Allocated { last, .. } = oracle.allocate(1, 20) else {
        panic!("drawn");
    };
    assert_eq!((last.physical_ms, last.logical), (700, 2));
}

#[test]
fn timestamps_stay_below_the_persisted_bound() {
    let mut oracle = Oracle::default();
    oracle.begin(7, 0, 100, 1_200);
    assert_eq!(oracle.wanted_bound(1_200), None, "nobody has asked");
    assert_eq!(oracle.allocate(1, 1_200), Allocation::BoundReached);
    assert_eq!(oracle.wanted_bound(1_200), Some((7, 4_200)));
    oracle.raise_bound(6, 9_000);
    assert_eq!(
        oracle.allocate(1, 1_200),
        Allocation::BoundReached,
        "of an earlier term"
    );
    oracle.raise_bound(7, 4_200);
    assert_matches!(oracle.allocate(1, 1_200), Allocation::Allocated { .. });
    assert_eq!(oracle.wanted_bound(1_200), None);
}

/// An event in a group of oracles that share one persisted bound.
#[derive(Clone, Copy, Debug)]
enum Event {
    Draw { count: u32, clock_ms: u64 },
    Persist { clock_ms: u64 },
    FailOver { to: usize, clock_ms: u64 },
}

fn event() -> impl Strategy<Value = Event> {
    let clock = 0..20_000_u64;
    prop_oneof![
        4 => (1..=BATCH_MAX, clock.clone())
            .prop_map(|(count, clock_ms)| Event::Draw { count, clock_ms }),
        2 => clock.clone().prop_map(|clock_ms| Event::Persist { clock_ms }),
        1 => (0..3_usize, clock)
            .prop_map(|(to, clock_ms)| Event::FailOver { to, clock_ms }),
    ]
}

proptest! {
    /// M9: each batch is above all earlier ones, regardless of clocks and leader changes.
    #[test]
    fn timestamps_strictly_increase(events in prop::collection::vec(event(), 1..200)) {
        let mut members = vec![Oracle::default(); 3];
        let mut bound_ms = 0_u64;
        let mut leader = 0_usize;
        let mut term = 0_u64;
        let mut largest = 0_u64;
        for event in events {
            match event {
                Event::FailOver { to, clock_ms } => {
                    members[leader].end();
                    leader = to;
                    term += 1;
                    let found = bound_ms;
                    bound_ms = bound_ms.max(Oracle::first_bound(found, clock_ms));
                    members[leader].begin(term, found, clock_ms, bound_ms);
                }
                Event::Persist { clock_ms } => {
                    if let Some((of_term, wanted)) = members[leader].wanted_bound(clock_ms) {
                        bound_ms = bound_ms.max(wanted);
                        members[leader].raise_bound(of_term, wanted);
                    }
                }
                Event::Draw { count, clock_ms } => {
                    if let Allocation::Allocated { last, term: of_term } = members[leader].allocate(count, clock_ms) {
                        prop_assert_eq!(of_term, term);
                        prop_assert!(last.physical_ms < bound_ms);
                        let first = last.version() - u64::from(count - 1);
                        prop_assert_eq!(first >> LOGICAL_BITS, last.physical_ms, "one millisecond");
                        prop_assert!(first > largest, "{} after {}", first, largest);
                        largest = last.version();
                    }
                }
            }
        }
    }
}
