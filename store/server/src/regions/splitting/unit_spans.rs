//! Recent key ranges of Redis units. A unit that a split divides needs locks, and is several times slower.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_raft::GroupId;

/// Maximum number of samples of one region, and the minimum interval between them.
const SAMPLES_MAX: usize = 256;
const INTERVAL: Duration = Duration::from_millis(50);

/// Age at which a sample is ignored.
const AGE_MAX: Duration = Duration::from_mins(1);

/// Number of leading bytes that are kept of each key.
const KEY_BYTES_MAX: usize = 128;

/// Samples of the units of each region.
#[derive(Debug, Default)]
pub(crate) struct UnitSpans(Mutex<BTreeMap<GroupId, VecDeque<Sample>>>);

/// A time, and a unit's lowest and highest key.
type Sample = (Duration, [Box<[u8]>; 2]);

impl UnitSpans {
    /// Offers a unit's lowest and highest key as a sample.
    pub(crate) fn record(&self, region: GroupId, span: &[Bytes; 2], now: Duration) {
        let mut regions = self.0.lock();
        let is_within =
            |it: &VecDeque<Sample>, age| it.back().is_some_and(|(at, _)| now < *at + age);
        match regions.get(&region) {
            Some(samples) if is_within(samples, INTERVAL) => return,
            Some(_) => {}
            None if span[0] == span[1] => return,
            None => regions.retain(|_, samples| is_within(samples, AGE_MAX)),
        }
        let samples = regions.entry(region).or_default();
        if samples.len() == SAMPLES_MAX {
            samples.pop_front();
        }
        let span = span
            .each_ref()
            .map(|key| key[..key.len().min(KEY_BYTES_MAX)].into());
        samples.push_back((now, span));
    }

    /// Returns whether more than 1 % of the recent units have keys on both sides of a boundary.
    pub(crate) fn is_often_crossed(&self, region: GroupId, boundary: &[u8], now: Duration) -> bool {
        let regions = self.0.lock();
        let recent = regions
            .get(&region)
            .into_iter()
            .flatten()
            .filter(|(at, _)| now < *at + AGE_MAX);
        let crossing = recent
            .clone()
            .filter(|(_, [low, high])| **low < *boundary && *boundary <= **high);
        crossing.count() * 100 > recent.count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_recent_and_frequent_units_mark_a_boundary_as_crossed() {
        let (spans, region) = (UnitSpans::default(), GroupId(1));
        spans.record(region, &["b", "d"].map(Bytes::from), INTERVAL);
        let crossed =
            [b"b", b"c", b"d", b"e"].map(|it| spans.is_often_crossed(region, it, INTERVAL));
        assert_eq!(crossed, [false, true, true, false]);
        assert!(!spans.is_often_crossed(region, b"c", INTERVAL + AGE_MAX));
        for step in 2..=100 {
            spans.record(region, &["c", "c"].map(Bytes::from), INTERVAL * step);
        }
        assert!(!spans.is_often_crossed(region, b"c", INTERVAL * 100));
    }
}
