//! The leader's samples of the cluster's last hour: latencies, traffic by key, free space and
//! problems.
//!
//! The monitor does no I/O and keeps samples only in memory. A member has samples only for the
//! periods in which it was the leader.

mod bands;
#[cfg(test)]
mod tests;
mod usage;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use serde::Serialize;
use tinykv_proto::explain::{Bucket, SampleResponse};
use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use crate::problems::Problem;
use crate::view::ClusterView;

/// Time between two samples.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_secs(5);

const RETENTION_MS: u64 = 3_600_000;

/// A disk space forecast needs 15 minutes of samples and extends at most 30 days ahead.
const FORECAST_SAMPLES_MIN: usize = 180;
const FORECAST_MS_MAX: f64 = 30.0 * 86_400_000.0;

/// The samples of the last hour. Times are in milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub(crate) struct Monitor {
    samples: VecDeque<Sample>,
    /// The last known leader of each region.
    leaders: BTreeMap<GroupId, StoreId>,
    /// The time each problem was first seen, by problem id.
    problems: BTreeMap<String, u64>,
    pub(crate) usages: usage::Usages,
}

#[derive(Debug, Serialize)]
pub(crate) struct Sample {
    pub(crate) at_ms: u64,
    calls_per_s: f64,
    p50_us: Option<u64>,
    p99_us: Option<u64>,
    #[serde(flatten)]
    calls: Calls,
    /// The calls of each store that has answered.
    #[serde(skip)]
    store_calls: Vec<(StoreId, Calls)>,
    leader_changes: usize,
    bands: Vec<bands::Band>,
    #[serde(skip)]
    free_bytes: BTreeMap<StoreId, u64>,
}

/// One store's part of a [`Sample`].
#[derive(Debug, Serialize)]
pub(crate) struct StoreSample<'a> {
    at_ms: u64,
    #[serde(flatten)]
    calls: &'a Calls,
}

impl Sample {
    /// Returns a store's part, unless the store has not answered.
    pub(crate) fn of_store(&self, store: StoreId) -> Option<StoreSample<'_>> {
        let (_, calls) = self.store_calls.iter().find(|(id, _)| *id == store)?;
        let at_ms = self.at_ms;
        Some(StoreSample { at_ms, calls })
    }
}

/// The calls that one or more stores have served.
#[derive(Debug, Serialize)]
struct Calls {
    reads: CallStats,
    writes: CallStats,
    failed_per_s: f64,
}

impl Calls {
    fn aggregate(answers: &[(StoreId, SampleResponse)]) -> Calls {
        Calls {
            reads: CallStats::aggregate(answers, |it| it.reads),
            writes: CallStats::aggregate(answers, |it| it.calls.saturating_sub(it.reads)),
            failed_per_s: answers
                .iter()
                .map(|(_, it)| rate(it.failed_calls, it))
                .sum(),
        }
    }
}

/// The rate and the latencies of one kind of call.
#[derive(Debug, Serialize)]
struct CallStats {
    per_s: f64,
    p50_us: Option<u64>,
    p99_us: Option<u64>,
}

impl CallStats {
    /// Aggregates the calls that `count` selects from each bucket.
    fn aggregate(answers: &[(StoreId, SampleResponse)], count: fn(&Bucket) -> u64) -> CallStats {
        let (mut latencies, mut per_s) = (BTreeMap::new(), 0.0);
        for (_, answer) in answers {
            for bucket in answer.latencies.iter().filter(|it| count(it) > 0) {
                *latencies.entry(bucket.us).or_default() += count(bucket);
                per_s += rate(count(bucket), answer);
            }
        }
        CallStats {
            per_s,
            p50_us: percentile(&latencies, 50),
            p99_us: percentile(&latencies, 99),
        }
    }
}

impl Monitor {
    pub(crate) fn record(
        &mut self,
        view: &ClusterView,
        answers: &[(StoreId, SampleResponse)],
        at_ms: u64,
    ) {
        let all = CallStats::aggregate(answers, |it| it.calls);
        self.leaders.retain(|id, _| view.regions.contains_key(id));
        let led = view
            .regions
            .iter()
            .filter_map(|(id, region)| Some((*id, region.leader?.store)));
        let heard = view
            .stores
            .iter()
            .filter(|(id, _)| answers.iter().any(|(store, _)| store == *id));
        self.samples.retain(|it| it.at_ms + RETENTION_MS > at_ms);
        self.samples.push_back(Sample {
            at_ms,
            calls_per_s: all.per_s,
            p50_us: all.p50_us,
            p99_us: all.p99_us,
            calls: Calls::aggregate(answers),
            store_calls: answers
                .chunks(1)
                .map(|answer| (answer[0].0, Calls::aggregate(answer)))
                .collect(),
            leader_changes: led
                .filter(|(id, store)| {
                    self.leaders
                        .insert(*id, *store)
                        .is_some_and(|it| it != *store)
                })
                .count(),
            bands: bands::from_samples(view, answers),
            free_bytes: heard
                .map(|(id, store)| (*id, store.stats.available_bytes))
                .collect(),
        });
    }

    /// Records the current problems and returns the time each was first seen.
    pub(crate) fn track_problems(
        &mut self,
        problems: &[Problem],
        now_ms: u64,
    ) -> &BTreeMap<String, u64> {
        let since = |it: &Problem| {
            (
                it.id.clone(),
                self.problems.get(&it.id).copied().unwrap_or(now_ms),
            )
        };
        self.problems = problems.iter().map(since).collect();
        &self.problems
    }

    /// Resets change tracking while another member leads, so that changes in that period are not
    /// attributed to the moment this member leads again.
    pub(crate) fn pause(&mut self) {
        self.leaders.clear();
        self.problems.clear();
        self.usages.record(Vec::new());
    }

    pub(crate) fn samples_after(&self, at_ms: u64) -> impl Iterator<Item = &Sample> {
        self.samples.iter().filter(move |it| it.at_ms > at_ms)
    }

    /// Returns whether the samples cover enough time for forecasts.
    pub(crate) fn can_forecast(&self) -> bool {
        self.samples.len() >= FORECAST_SAMPLES_MIN
    }

    /// Estimates the time until a store's disk is full. Uses a least-squares fit, because free
    /// space fluctuates with each compaction.
    pub(crate) fn full_in_ms(&self, store: StoreId) -> Option<u64> {
        let points: Vec<(f64, f64)> = self
            .samples
            .iter()
            .filter_map(|it| Some((it.at_ms as f64, *it.free_bytes.get(&store)? as f64)))
            .collect();
        let (_, free) = points
            .last()
            .filter(|_| points.len() >= FORECAST_SAMPLES_MIN)?;
        let middle = points.iter().map(|it| it.0).sum::<f64>() / points.len() as f64;
        let covariance: f64 = points
            .iter()
            .map(|it| (it.0 - middle) * (it.1 - free))
            .sum();
        let left_ms =
            free / -covariance * points.iter().map(|it| (it.0 - middle).powi(2)).sum::<f64>();
        (0.0..FORECAST_MS_MAX)
            .contains(&left_ms)
            .then_some(left_ms as u64)
    }
}

/// Converts a count into a rate per second, rounded to one decimal place.
fn rate(count: u64, answer: &SampleResponse) -> f64 {
    (count as f64 * 10_000.0 / answer.over_ms.max(1) as f64).round() / 10.0
}

fn percentile(calls_by_us: &BTreeMap<u64, u64>, percent: u64) -> Option<u64> {
    let (rank, mut seen) = (
        (calls_by_us.values().sum::<u64>() * percent).div_ceil(100),
        0,
    );
    calls_by_us.iter().find_map(|(us, calls)| {
        seen += calls;
        (seen >= rank).then_some(*us)
    })
}
