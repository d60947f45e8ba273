use std::collections::BTreeSet;

use proptest::prelude::*;

use super::*;

const A: StoreId = StoreId(1);
const B: StoreId = StoreId(2);

fn wait(waiter: u64, holder: u64) -> LockWait {
    let key = Bytes::from(format!("{holder}"));
    LockWait {
        waiter,
        holder,
        key,
    }
}

fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

#[test]
fn a_cycle_within_one_report_is_detected_immediately() {
    let mut waits = LockWaits::default();
    let report = vec![wait(1, 2), wait(2, 3), wait(3, 1), wait(4, 1), wait(5, 9)];
    let found = waits.on_report(A, report, false, ms(0));
    assert_eq!(found, [[wait(3, 1), wait(1, 2), wait(2, 3)]]);
}

#[test]
fn a_cross_store_cycle_is_reported_to_the_store_of_the_youngest_waiter() {
    let mut waits = LockWaits::default();
    let (old, young) = (vec![wait(1, 2)], vec![wait(2, 1)]);
    assert!(waits.on_report(A, old.clone(), false, ms(0)).is_empty());
    assert!(waits.on_report(B, young.clone(), false, ms(50)).is_empty());
    assert!(waits.on_report(A, old.clone(), true, ms(100)).is_empty());
    // The wait at A was first reported at 0 and the one at B at 50. The common moment is 50, but A
    // has not reported since.
    assert!(waits.on_report(B, young.clone(), true, ms(150)).is_empty());
    assert!(waits.on_report(A, old, true, ms(200)).is_empty());
    let found = waits.on_report(B, young, true, ms(250));
    assert_eq!(found, [[wait(2, 1), wait(1, 2)]]);
}

#[test]
fn waits_that_never_overlap_are_not_a_deadlock() {
    let mut waits = LockWaits::default();
    for round in 0..10 {
        let now = ms(round * 100);
        let (at_a, at_b) = match round % 2 {
            0 => (vec![wait(1, 2)], Vec::new()),
            _ => (Vec::new(), vec![wait(2, 1)]),
        };
        assert!(waits.on_report(A, at_a, true, now).is_empty());
        assert!(waits.on_report(B, at_b, true, now).is_empty());
    }
}

#[test]
fn the_waits_of_a_silent_store_expire() {
    let mut waits = LockWaits::default();
    waits.on_report(A, vec![wait(1, 2)], false, ms(0));
    waits.on_report(A, vec![wait(1, 2)], true, ms(100));
    for round in 12..20 {
        let found = waits.on_report(B, vec![wait(2, 1)], true, ms(round * 100));
        assert!(found.is_empty(), "{found:?}");
    }
}

/// Steps after the last change: enough for three reports of each store.
const QUIET_STEPS: usize = 16;

proptest! {
    /// Waits begin and end at random, and two stores report them. Whatever is called a deadlock was one at some
    /// moment, and one that stays is found.
    #[test]
    fn all_deadlocks_are_detected_without_false_positives(
        changes in prop::collection::vec((0..2_usize, 1..5_u64, 1..5_u64, any::<bool>()), 1..60),
    ) {
        let mut waits = LockWaits::default();
        let mut there = [BTreeSet::new(), BTreeSet::new()];
        let mut ended = BTreeSet::new();
        // A report is made, and arrives at the next step of its store.
        let mut sent: [Option<Vec<LockWait>>; 2] = [None, None];
        let mut past = Vec::new();
        let mut found_at_last = 0;
        let changes_end = changes.len();
        let quiet = (0..QUIET_STEPS).map(|step| (step % 2, 1, 1, false));
        for (step, (at, waiter, holder, begins)) in changes.into_iter().chain(quiet).enumerate() {
            let wait = wait(waiter, holder);
            // Once a transaction has let a key go, it does not lock it again while the other one waits.
            if waiter != holder && begins && !ended.contains(&(at, wait.clone())) {
                there[at].insert(wait);
            } else if !begins && there[at].remove(&wait) {
                ended.insert((at, wait));
            }
            past.push(there.clone());
            let Some(report) = sent[at].take() else {
                sent[at] = Some(there[at].iter().cloned().collect());
                continue;
            };
            let circles = waits.on_report([A, B][at], report, true, ms(step as u64 * 10));
            for circle in &circles {
                let had = |there: &[BTreeSet<LockWait>; 2], wait| there.iter().any(|it| it.contains(wait));
                let was_there = past.iter().any(|there| circle.iter().all(|wait| had(there, wait)));
                prop_assert!(was_there, "{circle:?}");
            }
            // A deadlock that has just ended can still be reported until each store has delivered a
            // new report.
if step >= changes_end + 6 {
                found_at_last += circles.len();
            }
        }
        let last: Vec<&LockWait> = there.iter().flatten().collect();
        let graph = WaitGraph::new(last.iter().copied());
        let is_stuck = last.iter().any(|wait| graph.find_cycle(wait).is_some());
        prop_assert_eq!(found_at_last > 0, is_stuck);
    }
}
