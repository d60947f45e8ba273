//! Wall clocks that jump, fail-over, and starts after any pause.

use proptest::prelude::*;

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const HOUR: Duration = Duration::from_secs(3_600);
/// Any day.
const TODAY: Duration = Duration::from_secs(1_700_000_000);

/// A clock that leads since `now` = 0, with the right time.
fn leading() -> PhysicalClock {
    let mut clock = PhysicalClock::default();
    clock.begin(Duration::ZERO, TODAY, Duration::ZERO);
    assert_eq!(clock.at(Duration::ZERO), Some(TODAY));
    clock
}

#[test]
fn time_slews_toward_a_wall_clock_jump_and_back_after_its_correction() {
    let mut clock = leading();
    let ahead = TODAY + 8 * HOUR;
    assert_eq!(
        clock.advance(ahead + 20 * SECOND, 20 * SECOND),
        Some(TODAY + 21 * SECOND)
    );
    assert_eq!(clock.ahead_ms(ahead + 20 * SECOND, 20 * SECOND), 28_799_000);
    assert_eq!(
        clock.advance(TODAY + 40 * SECOND, 40 * SECOND),
        Some(TODAY + 40 * SECOND)
    );
    assert_eq!(clock.ahead_ms(TODAY + 40 * SECOND, 40 * SECOND), 0);
    assert_eq!(
        clock.advance(TODAY, 60 * SECOND),
        Some(TODAY + 59 * SECOND),
        "behind as well"
    );
    assert_eq!(clock.ahead_ms(TODAY, 60 * SECOND), -59_000);
}

#[test]
fn a_new_leader_continues_from_the_time_of_the_old_leader() {
    let mut clock = PhysicalClock::default();
    clock.on_leader_time(TODAY, 100 * SECOND);
    let wrong = TODAY + 8 * HOUR;
    assert!(!clock.needs_time_from_members(TODAY, wrong));
    clock.begin(TODAY + 3 * SECOND, wrong, 102 * SECOND);
    assert_eq!(clock.at(102 * SECOND), Some(TODAY + 2 * SECOND));
}

#[test]
fn after_a_short_restart_the_wall_clock_is_trusted() {
    for wall in [TODAY - 3 * SECOND, TODAY, TODAY + 9 * SECOND] {
        let mut clock = PhysicalClock::default();
        clock.begin(TODAY, wall, SECOND);
        assert_eq!(clock.at(SECOND), Some(wall));
    }
}

/// A process that begins 8 hours after the last bound, or before it, with stores 1 and 2.
fn undecided(wall: Duration) -> PhysicalClock {
    let mut clock = PhysicalClock::default();
    clock.begin(TODAY, wall, SECOND);
    assert_eq!(clock.advance(wall, 2 * SECOND), None);
    clock
}

fn stores() -> impl Iterator<Item = StoreId> {
    [StoreId(1), StoreId(2)].into_iter()
}

#[test]
fn after_a_long_outage_the_wall_clock_is_used_if_no_store_kept_time() {
    let morning = TODAY + 8 * HOUR;
    let mut clock = undecided(morning);
    clock.on_store_time(StoreId(1), None, stores(), morning, 2 * SECOND);
    assert_eq!(clock.at(2 * SECOND), None, "the other one may have gone on");
    clock.on_store_time(StoreId(2), None, stores(), morning, 2 * SECOND);
    assert_eq!(clock.at(2 * SECOND), Some(morning));

    let mut alone = undecided(morning);
    assert_eq!(alone.advance(morning, 6 * SECOND), Some(morning));
}

#[test]
fn the_time_of_a_running_store_overrides_the_wall_clock() {
    for wall in [TODAY + 8 * HOUR, TODAY - 8 * HOUR] {
        let mut clock = undecided(wall);
        clock.on_store_time(StoreId(1), None, stores(), wall, 2 * SECOND);
        let reported = TODAY + 30 * SECOND;
        clock.on_store_time(StoreId(2), Some(reported), stores(), wall, 2 * SECOND);
        assert_eq!(clock.at(2 * SECOND), Some(reported));
        // Only the first one counts.
        clock.on_store_time(StoreId(1), Some(TODAY), stores(), wall, 2 * SECOND);
        assert_eq!(clock.at(3 * SECOND), Some(reported + SECOND));
    }
}

#[test]
fn a_clock_that_was_set_back_does_not_take_time_below_the_bound() {
    let mut clock = undecided(TODAY - 8 * HOUR);
    assert_eq!(clock.advance(TODAY - 8 * HOUR, 6 * SECOND), Some(TODAY));
}

proptest! {
    /// Walls jump at any step, by up to ten hours either way.
    #[test]
    fn time_advances_steadily_despite_wall_clock_jumps(
        steps in prop::collection::vec((1..5_000_u64, prop::option::weighted(0.2, -36_000..36_000_i64)), 1..200),
    ) {
        let mut clock = leading();
        let (mut now, mut time) = (Duration::ZERO, TODAY);
        let mut error_ms = 0_i64;
        let wall = |now: Duration, error_ms: i64| {
            let right = i64::try_from((TODAY + now).as_millis()).expect("small");
            Duration::from_millis(u64::try_from(right + error_ms).expect("after the epoch"))
        };
        for (passed, jump) in steps {
            let passed = Duration::from_millis(passed);
            now += passed;
            error_ms += jump.map_or(0, |seconds| seconds * 1_000);
            let next = clock.advance(wall(now, error_ms), now).expect("it leads");
            let advanced = next.checked_sub(time).expect("never back");
            prop_assert!(advanced >= passed * 19 / 20 - Duration::from_nanos(1));
            prop_assert!(advanced <= passed * 21 / 20);
            time = next;
        }
        // No more jumps: it converges, a twentieth of the time that passes.
        let difference = wall(now, error_ms).abs_diff(time);
        now += difference * SLEW_DIVISOR + SECOND;
        prop_assert_eq!(clock.advance(wall(now, error_ms), now), Some(wall(now, error_ms)));
    }

    /// Members whose wall clocks differ by hours lead in turn; each hears the leader every second.
    #[test]
    fn time_advances_steadily_across_leader_changes(turns in prop::collection::vec((0..3_usize, 1..30_u64), 1..40)) {
        let mut members = [leading(), PhysicalClock::default(), PhysicalClock::default()];
        let walls = [TODAY, TODAY + 8 * HOUR, TODAY - 8 * HOUR];
        let (mut now, mut time) = (Duration::ZERO, TODAY);
        for member in &mut members[1..] {
            member.on_leader_time(TODAY, now);
        }
        for (leader, seconds) in turns {
            members[leader].begin(time + 3 * SECOND, walls[leader] + now, now);
            for _ in 0..seconds {
                now += SECOND;
                let next = members[leader].advance(walls[leader] + now, now).expect("it leads");
                let advanced = next.checked_sub(time).expect("never back");
                // Between two reports the others carry time on without the correction.
                prop_assert!(advanced >= SECOND * 9 / 10 && advanced <= SECOND * 11 / 10);
                time = next;
                for member in &mut members {
                    member.on_leader_time(time, now);
                }
            }
        }
    }
}

#[test]
fn a_restart_after_a_pause_keeps_the_lag() {
    let seconds = Duration::from_secs;
    let (start, pause) = (seconds(1_800_000_000), Duration::from_hours(8));
    let mut clock = PhysicalClock::default();
    clock.begin(Duration::ZERO, start, Duration::ZERO);
    assert_eq!(
        clock.new_lag(Duration::ZERO, start + seconds(2), seconds(1)),
        None
    );
    let woken = start + pause + seconds(1);
    assert_eq!(
        clock.new_lag(Duration::ZERO, woken, seconds(1)),
        Some(pause)
    );
    assert_eq!(clock.new_lag(pause, woken, seconds(1)), None);
    assert_eq!(
        clock.new_lag(pause, start + seconds(1), seconds(1)),
        Some(Duration::ZERO)
    );

    // The cluster is down for a minute. In the second case the wall clock has come back meanwhile.
    for wall in [start + pause + seconds(60), start + seconds(60)] {
        let mut clock = PhysicalClock::default();
        clock.restore_lag(pause);
        clock.begin(start, wall, Duration::ZERO);
        assert_eq!(
            clock.advance(wall, STORE_REPORTS_TIMEOUT),
            Some(start + seconds(60))
        );
    }
}
