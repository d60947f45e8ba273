use super::*;

const MS: Duration = Duration::from_millis(1);

/// A leader that writes one entry after the other.
#[derive(Default)]
struct Leader {
    detector: StallDetector,
    now: Duration,
}

impl Leader {
    /// Writes for `seconds`, and returns whether it is stalled then.
    fn write(&mut self, own_ms: u32, others_ms: u32, seconds: u32) -> bool {
        let end = self.now + 1_000 * seconds * MS;
        while self.now < end {
            let (own, others) = (own_ms * MS, others_ms * MS);
            self.now += own;
            let times = WriteTimes { own, others };
            self.detector.on_leader_waiting(times, self.now);
            self.detector.on_persisted(own, self.now);
            self.detector.on_leader_write(times, self.now);
        }
        self.detector.stalled_since().is_some()
    }
}

#[test]
fn a_stall_is_measured_relative_to_other_stores() {
    for (own_ms, others_ms, is_stalled) in [
        (40, 1, false),
        (60, 1, true),
        (2_000, 5, true),
        (300, 150, false),
        (4_000, 2_000, false),
    ] {
        let verdict = Leader::default().write(own_ms, others_ms, 9);
        assert_eq!(verdict, is_stalled, "{own_ms} against {others_ms}");
    }
}

#[test]
fn an_occasional_slow_write_is_not_a_stall() {
    let mut leader = Leader::default();
    for _ in 0..20 {
        assert!(!leader.write(900, 1, 1) && !leader.write(1, 1, 1));
    }
}

#[test]
fn a_stall_lasts_until_writes_have_been_quick_for_a_while() {
    let mut leader = Leader::default();
    assert!(leader.write(200, 1, 60));
    assert!(leader.write(1, 1, 2));
    assert!(leader.write(1_500, 1, 1), "the recovery begins again");
    assert!(leader.write(1, 1, 3));
    assert!(!leader.write(1, 1, 4));
}

#[test]
fn an_idle_follower_notices_a_hang_and_probes_for_its_end() {
    let mut detector = StallDetector::default();
    assert!(!detector.on_tick(None, HUNG_WITHOUT_BASELINE_AFTER));
    let mut now = 2 * HUNG_WITHOUT_BASELINE_AFTER;
    detector.on_tick(Some(HUNG_WITHOUT_BASELINE_AFTER), now);
    assert_eq!(detector.stalled_since(), Some(now));
    for _ in 0..200 {
        now += 50 * MS;
        if detector.on_tick(None, now) {
            detector.on_persisted(MS, now + MS);
        }
    }
    assert_eq!(detector.stalled_since(), None);
}
