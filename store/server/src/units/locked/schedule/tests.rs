use super::*;
use crate::serve::call::Destination;

const RULE: BacklogRule = BacklogRule::STANDARD;
const BACKLOG_MIN: usize = RULE.0;
const LATE: Duration = Duration::from_secs(1);

/// Adds a call with one key.
fn arrive(
    schedule: &Schedule,
    call: &Arc<Call>,
    key: usize,
    arrival: Arrival,
) -> (Wait, Vec<Group>) {
    arrive_with(schedule, call, key, Cost::Quick, arrival)
}

fn arrive_with(
    schedule: &Schedule,
    call: &Arc<Call>,
    key: usize,
    cost: Cost,
    arrival: Arrival,
) -> (Wait, Vec<Group>) {
    let to = Destination::new(None, "", Duration::from_secs(2)).expect("a destination");
    let (job, _) = Job::new(to, call, RULE.begin(Duration::ZERO, to.deadline));
    let keys = BTreeSet::from([key.to_string().into()]);
    schedule.push(job, keys, cost, arrival).expect("room")
}

/// Adds new calls with one key each, and returns the groups that start.
fn push(schedule: &Schedule, keys: impl Iterator<Item = usize>) -> Vec<Group> {
    keys.flat_map(|key| arrive(schedule, &Arc::default(), key, Arrival::New).1)
        .collect()
}

#[test]
fn promoted_calls_start_in_order_before_the_backlog() {
    let schedule = Schedule::new(2, RULE);
    let mut running = push(&schedule, [7; 10].into_iter()).remove(0);
    let promoted = [Arc::default(), Arc::default()];
    for call in &promoted {
        arrive(&schedule, call, 7, Arrival::Promoted);
    }
    for call in &promoted {
        running = schedule.finish(&running, false).remove(0);
        assert!(Arc::ptr_eq(&running.jobs[0].call, call));
    }
}

#[test]
fn the_backlog_of_a_postponed_call_counts_from_its_first_arrival() {
    for (finished, refusal) in [
        (BACKLOG_MIN - 1, None),
        (BACKLOG_MIN, Some(Overload::Backlog)),
    ] {
        let (schedule, call) = (Schedule::new(2, RULE), Arc::default());
        let (wait, mut running) = arrive(&schedule, &call, 7, Arrival::New);
        push(&schedule, [7; 2 * BACKLOG_MIN].into_iter());
        for _ in 0..finished {
            running = schedule.finish(&running[0], false);
        }
        arrive(&schedule, &call, 7, Arrival::Postponed(wait));
        assert_eq!(schedule.withdraw(running[0].home, &call, LATE), refusal);
    }
}

#[test]
fn a_late_call_goes_last_in_its_group() {
    let (schedule, late) = (Schedule::new(2, RULE), Arc::default());
    let wait = RULE.wait_until(Duration::ZERO);
    let (_, mut running) = arrive(&schedule, &late, 7, Arrival::Postponed(wait));
    push(&schedule, [7; 2].into_iter());
    schedule.absorb_waiting(&mut running[0], Duration::from_millis(1));
    let is_late = running[0]
        .jobs
        .iter()
        .map(|it| Arc::ptr_eq(&it.call, &late));
    assert_eq!(Vec::from_iter(is_late), [false, false, true]);
}

#[test]
fn a_backlog_of_unrelated_calls_shares_transactions_until_one_fails() {
    let schedule = Schedule::new(2, RULE);
    let mut running = push(&schedule, 0..200);
    assert_eq!(running.len(), RUNNING_MAX);
    schedule.absorb_waiting(&mut running[0], Duration::ZERO);
    assert_eq!(running[0].jobs.len(), UNRELATED_CALLS_MAX);
    assert_eq!(running[0].keys.len(), UNRELATED_CALLS_MAX);

    let mut next = schedule.finish(&running[0], true).remove(0);
    schedule.absorb_waiting(&mut next, Duration::ZERO);
    assert_eq!(next.jobs.len(), 1);
}

#[test]
fn waiting_batches_share_a_transaction_unless_they_may_need_a_silent_region() {
    let (schedule, mut running) = (Schedule::new(2, RULE), Vec::new());
    for key in 0..40 {
        let call = Arc::new(Call {
            spans_regions: true,
            units_max: (key == 39).then_some(1),
            ..Call::default()
        });
        running.extend(arrive(&schedule, &call, key % 39, Arrival::New).1);
    }
    assert_eq!(running.len(), BATCHES_MAX);
    schedule.absorb_waiting(&mut running[0], Duration::ZERO);
    assert_eq!(running[0].jobs.len(), 40 - BATCHES_MAX);
    let mut apart = schedule.finish(&running[0], false).remove(0);
    push(&schedule, [0].into_iter());
    schedule.absorb_waiting(&mut apart, Duration::ZERO);
    assert_eq!(apart.jobs.len(), 1);
}

/// Adds new calls of one cost, and returns them and the groups that start.
fn push_with(
    schedule: &Schedule,
    keys: impl Iterator<Item = usize>,
    cost: Cost,
) -> (Vec<Arc<Call>>, Vec<Group>) {
    let (mut calls, mut running) = (Vec::new(), Vec::new());
    for key in keys {
        let call = Arc::default();
        running.extend(arrive_with(schedule, &call, key, cost, Arrival::New).1);
        calls.push(call);
    }
    (calls, running)
}

#[test]
fn few_calls_that_may_be_long_run_at_once_and_quick_ones_pass_them() {
    for cost in [Cost::MaybeLong, Cost::Long] {
        let schedule = Schedule::new(2, RULE);
        let (calls, running) = push_with(&schedule, 0..10, cost);
        assert_eq!(running.len(), 4);
        for key in 100..200 {
            let quick = push(&schedule, [key].into_iter()).remove(0);
            assert!(schedule.finish(&quick, false).is_empty());
        }
        assert_eq!(schedule.withdraw(running[0].home, &calls[9], LATE), None);
        assert_eq!(schedule.finish(&running[0], false).len(), 1);
    }
}

#[test]
fn the_last_calls_of_a_long_backlog_are_refused_too() {
    for cost in [Cost::MaybeLong, Cost::Long] {
        let schedule = Schedule::new(2, RULE);
        let (calls, running) = push_with(&schedule, 0..4 + 2 * BACKLOG_MIN, cost);
        for call in &calls[4..] {
            assert_eq!(
                schedule.withdraw(running[0].home, call, LATE),
                Some(Overload::Backlog)
            );
        }
    }
}

#[test]
fn calls_that_may_be_long_share_a_group_only_without_a_backlog() {
    for (waiting, shared) in [(BACKLOG_MIN - 1, BACKLOG_MIN), (BACKLOG_MIN, 1)] {
        let schedule = Schedule::new(2, RULE);
        let keys = (0..4).chain(vec![0; waiting]);
        let (_, mut running) = push_with(&schedule, keys, Cost::MaybeLong);
        schedule.absorb_waiting(&mut running[0], Duration::ZERO);
        assert_eq!(running[0].jobs.len(), shared);
    }
}

#[test]
fn calls_behind_one_similar_long_call_are_no_backlog() {
    let schedule = Schedule::new(2, RULE);
    let (_, running) = push_with(&schedule, 7..8, Cost::Long);
    let (calls, _) = push_with(&schedule, [7; 100].into_iter(), Cost::MaybeLong);
    assert_eq!(schedule.withdraw(running[0].home, &calls[99], LATE), None);
    assert_eq!(
        schedule.withdraw(running[0].home, &calls[99], 2 * LATE),
        Some(Overload::NoTurn)
    );
}
