use super::*;

/// Records samples at the limit or below it for `time`, and returns each verdict.
fn observe(resources: &Resources, now: &mut Duration, sample: Sample, time: Duration) -> Vec<bool> {
    let (until, mut verdicts) = (*now + time, Vec::new());
    while *now < until {
        resources.record(&[sample], *now);
        verdicts.push(resources.report()[0].is_exhausted);
        *now += SAMPLE_INTERVAL;
    }
    verdicts
}

#[test]
fn only_a_lasting_shortage_is_reported_and_it_does_not_flap() {
    for resource in Resource::ALL {
        let (resources, mut now) = (Resources::default(), Duration::ZERO);
        let [low, full] = [10, 100].map(|used| Sample::new(resource, Usage::of_slots(used, 100)));
        let mut run = |sample, time| observe(&resources, &mut now, sample, time);
        let peak = resource.peak_time_max();
        for _ in 0..5 {
            assert!(!run(full, peak).contains(&true), "{resource:?}");
            assert_eq!(run(low, SAMPLE_INTERVAL), [false]);
        }
        assert_eq!(run(full, peak + SAMPLE_INTERVAL).last(), Some(&true));
        for _ in 0..5 {
            assert!(!run(low, RELIEF_TIME_MIN).contains(&false), "{resource:?}");
            assert_eq!(run(full, SAMPLE_INTERVAL), [true]);
        }
        let verdicts = run(low, RELIEF_TIME_MIN + SAMPLE_INTERVAL);
        assert_eq!(verdicts.last(), Some(&false));
    }
}

#[test]
fn a_disk_with_free_bytes_is_full_only_if_nothing_else_explains_its_errors() {
    let is_short = |available_bytes, other: Resource| {
        let file_system = FileSystem {
            total_bytes: 1_000,
            available_bytes,
            inodes: None,
            is_read_only: false,
        };
        let disk = DiskState {
            is_low: true,
            reserve_bytes: 100,
            ..DiskState::default()
        };
        let other = Sample::new(other, Usage::of_slots(9, 9));
        disk_sample(file_system, disk, &[other]).is_short
    };
    assert!(is_short(500, Resource::Memory));
    assert!(!is_short(500, Resource::Inodes));
    assert!(is_short(50, Resource::Inodes));
}
