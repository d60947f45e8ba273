use tinykv_proto::explain::{Bucket, RegionTraffic};
use tinykv_replica::Region;

use super::*;
use crate::view::RegionView;

const STORE: StoreId = StoreId(1);

#[test]
fn bands_preserve_the_total_load_and_the_hottest_region() {
    let (mut view, mut monitor) = (ClusterView::default(), Monitor::default());
    let latencies = [(100, 60), (200, 39), (9_000, 1)]
        .map(|(us, calls)| Bucket {
            us,
            calls,
            reads: if us == 100 { calls } else { 0 },
        })
        .into();
    let mut answer = SampleResponse {
        failed_calls: 0,
        over_ms: 1_000,
        latencies,
        regions: Vec::new(),
    };
    for region_id in 0..1_000 {
        let region = Region {
            id: GroupId(region_id),
            start: format!("{region_id:04}").into(),
            ..Region::default()
        };
        view.regions
            .insert(region.id, RegionView::from_route(region));
        let keys_written = if region_id == 777 { 501 } else { 1 };
        answer.regions.push(RegionTraffic {
            region_id,
            keys_written,
            ..RegionTraffic::default()
        });
    }
    monitor.record(&view, &[(STORE, answer)], 1);
    let Sample {
        bands,
        p50_us,
        p99_us,
        ..
    } = &monitor.samples[0];
    assert_eq!((*p50_us, *p99_us), (Some(100), Some(200)));
    let Calls { reads, writes, .. } = &monitor.samples[0].calls;
    assert_eq!((reads.per_s, reads.p99_us), (60.0, Some(100)));
    assert_eq!((writes.per_s, writes.p99_us), (40.0, Some(9_000)));
    assert!(bands.len() <= bands::BANDS_MAX && bands.iter().any(|it| it.region == 777));
    assert_eq!(bands.iter().map(|it| it.writes).sum::<f32>(), 1_500.0);
}

#[test]
fn a_stores_sample_has_only_its_own_calls() {
    let answer = |us, calls| SampleResponse {
        failed_calls: calls / 10,
        over_ms: 1_000,
        latencies: vec![Bucket {
            us,
            calls,
            reads: 0,
        }],
        regions: Vec::new(),
    };
    let answers = [(STORE, answer(100, 90)), (StoreId(2), answer(9_000, 10))];
    let mut monitor = Monitor::default();
    monitor.record(&ClusterView::default(), &answers, 1);
    let sample = &monitor.samples[0];
    let figures = |it: &Calls| (it.writes.per_s, it.writes.p50_us, it.failed_per_s);
    let of_store = |id| sample.of_store(StoreId(id)).map(|it| figures(it.calls));
    assert_eq!(figures(&sample.calls), (100.0, Some(100), 10.0));
    assert_eq!(of_store(1), Some((90.0, Some(100), 9.0)));
    assert_eq!(of_store(2), Some((10.0, Some(9_000), 1.0)));
    assert_eq!(of_store(3), None);
}

#[test]
fn the_disk_forecast_ignores_compaction_noise() {
    for (bytes_per_sample, expected_hours) in [(0, None), (-1_000, None), (1_000, Some(10))] {
        let mut monitor = Monitor::default();
        for round in 0..2_000_i64 {
            monitor.record(
                &ClusterView::default(),
                &[],
                1_800_000_000_000 + 5_000 * round.cast_unsigned(),
            );
            let free = 9_500_000 - round * bytes_per_sample - round % 7 * 20_000;
            monitor
                .samples
                .back_mut()
                .expect("recorded")
                .free_bytes
                .insert(STORE, free.cast_unsigned());
        }
        assert_eq!(monitor.samples.len(), 720);
        assert_eq!(
            monitor.full_in_ms(STORE).map(|ms| ms / 3_600_000),
            expected_hours
        );
    }
}
