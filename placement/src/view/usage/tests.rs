use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_env::Prng;
use tinykv_keys::{Bounds, KeyspaceMode, RoutingKey, prefixed_key};
use tinykv_raft::{GroupId, PeerId, Term};
use tinykv_replica::{Peer, Region, StoreId};

use super::*;
use crate::state::Settings;
use crate::view::{RegionReport, RegionStats, StoreStats};

const NOW: Duration = Duration::ZERO;

fn view(prefixes: &[&str]) -> ClusterView {
    let rules = prefixes
        .iter()
        .map(|it| PlacementRule::parse(it, 0, "", ""));
    ClusterView {
        rules: Arc::new(rules.collect()),
        ..ClusterView::default()
    }
}

/// Returns the regions between ascending bounds, which begin and end with the key space.
fn regions(bounds: impl IntoIterator<Item = Bytes>) -> Vec<Region> {
    let starts = BTreeSet::from_iter(bounds.into_iter().chain([Bytes::new()]));
    let ends = starts.iter().skip(1).cloned().chain([Bytes::new()]);
    let region = |(id, (start, end)): (u64, (&Bytes, Bytes))| Region {
        id: GroupId(id),
        start: start.clone(),
        end,
        ..Region::default()
    };
    (1..).zip(starts.iter().zip(ends)).map(region).collect()
}

fn report(view: &mut ClusterView, region: &Region, keys: u64) {
    let report = RegionReport {
        region: region.clone(),
        leader: Peer::voter(PeerId(1), StoreId(1)),
        term: Term(1),
        pending: BTreeSet::new(),
        down: BTreeMap::new(),
        stats: RegionStats {
            size_bytes: 100 * keys,
            keys,
            ..RegionStats::default()
        },
    };
    view.on_region_heartbeat(report, NOW).expect("one term");
}

fn keys_by_rule(view: &ClusterView) -> Vec<Option<u64>> {
    let all = view.usage_by_rule(NOW).into_iter();
    all.map(|(_, usage)| Some(usage?.keys)).collect()
}

/// Returns the routing keys of a key as a raw and an MVCC key, outside and inside the keyspace.
fn routing_keys(key: &[u8]) -> [Vec<u8>; 4] {
    let encoded = |key: &[u8]| RoutingKey::of_encoded(key).into_bytes();
    let prefixed = |mode| encoded(&prefixed_key(mode, 0, key).expect("keyspace 0"));
    [
        key.to_vec(),
        encoded(key),
        prefixed(KeyspaceMode::Raw),
        prefixed(KeyspaceMode::Transactional),
    ]
}

#[test]
fn a_rule_counts_its_keys_of_every_kind_and_those_of_longer_prefixes() {
    let prefixes = ["", "a", "a-long-prefix/", "a-long-prefix/b", "ab", "b"];
    for seed in 0..100 {
        let (mut random, mut view) = (Prng::new(seed), view(&prefixes));
        let mut keys = Vec::new();
        for _ in 0..40 {
            let prefix = prefixes[random.below(prefixes.len() as u64) as usize];
            let key = format!("{prefix}{}", char::from(b'a' + random.below(4) as u8));
            let kind = random.below(4) as usize;
            keys.push((routing_keys(key.as_bytes())[kind].clone(), key));
        }
        let further = keys.iter().step_by(3).map(|it| Bytes::from(it.0.clone()));
        for region in regions(view.rules.bounds().cloned().chain(further)) {
            let bounds = Bounds::new(&region.start, &region.end);
            let count = keys.iter().filter(|it| bounds.contains(&it.0)).count();
            report(&mut view, &region, count as u64);
        }
        let count = |prefix| keys.iter().filter(|it| it.1.starts_with(prefix)).count() as u64;
        let expected = prefixes.map(|it| Some(count(it)));
        assert_eq!(keys_by_rule(&view), expected, "seed {seed}");
    }
}

#[test]
fn a_region_that_two_ranges_of_a_rule_contain_counts_once() {
    let mut view = view(&["r"]);
    let all = regions(view.rules.bounds().cloned());
    all.iter().for_each(|it| report(&mut view, it, 1));
    let usage = view.usage_by_rule(NOW)[0].1.expect("all have reported");
    assert_eq!((usage.regions, usage.size_bytes), (4, 400));
}

#[test]
fn the_use_is_unknown_while_a_region_also_holds_other_keys() {
    let bounds = Vec::from_iter(view(&["shop/"]).rules.bounds().cloned());
    for missing in &bounds {
        let mut view = view(&["shop/"]);
        let made = bounds.iter().filter(|it| *it != missing).cloned();
        regions(made).iter().for_each(|it| report(&mut view, it, 1));
        assert_eq!(keys_by_rule(&view), [None], "without {missing:?}");
    }
}

#[test]
fn the_use_is_unknown_until_each_region_has_reported_its_present_range() {
    let mut view = view(&["shop/"]);
    let all = regions(view.rules.bounds().cloned());
    // A new leader knows only the routes.
    all.iter().for_each(|it| view.sync_region(it, &[], NOW));
    let (own, others): (Vec<_>, Vec<_>) = all.iter().partition(|it| it.start == "shop/");
    others.iter().for_each(|it| report(&mut view, it, 0));
    assert_eq!(keys_by_rule(&view), [None]);
    report(&mut view, own[0], 10);
    assert_eq!(keys_by_rule(&view), [Some(10)]);

    // After a split, the last report of the left part still includes the right one.
    let (mut left, mut right) = (own[0].clone(), own[0].clone());
    (left.end, right.start, right.id) = ("shop/m".into(), "shop/m".into(), GroupId(99));
    view.sync_region(&left, &[], NOW);
    report(&mut view, &right, 4);
    assert_eq!(keys_by_rule(&view), [None]);
    report(&mut view, &left, 6);
    assert_eq!(keys_by_rule(&view), [Some(10)]);
}

#[test]
fn the_reads_of_all_followers_add_up_and_fade() {
    let mut view = view(&[""]);
    report(&mut view, &regions([])[0], 0);
    let mut rate_after = |seconds: std::ops::Range<u64>, bytes| {
        let end = Duration::from_secs(seconds.end);
        for (second, store) in seconds.flat_map(|it| [(it, 2), (it, 3)]) {
            let stats = StoreStats {
                follower_reads: vec![(GroupId(1), bytes), (GroupId(99), bytes)],
                ..StoreStats::default()
            };
            let now = Duration::from_secs(second);
            view.on_store_heartbeat(StoreId(store), stats, &Settings::default(), now);
        }
        let usage = view.usage_by_rule(end)[0].1.expect("it has reported");
        usage.read_bytes_per_second
    };
    assert!((1_900..=2_100).contains(&rate_after(0..200, 1_000)));
    assert_eq!(rate_after(200..500, 0), 0);
}
