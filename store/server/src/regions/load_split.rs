//! Splits busy regions at a key that divides their load.
//!
//! The traffic of all regions is checked once a second. A region led here is sampled while its
//! requests, or its bytes read and written, stay above a threshold for a few seconds ([`watch`]). A
//! reservoir keeps a uniform sample of the requested keys and ranges. A boundary is then chosen
//! that leaves about half of the sample on each side ([`divide`]), and the region is split as usual
//! ([`super::splitting`]).
//!
//! Not every load can be divided. A single hot key, scans that cross every boundary, or inserts of
//! ascending keys would leave one part as busy as the whole region. In that case nothing is split,
//! and the reason is counted (`tinykv_store_load_splits`) and logged once. The region is then
//! ignored for a while ([`watch::COOLDOWN`]), because such a load is unlikely to change within a second.
//!
//! Each further region makes the batches of writes smaller, so a split must be of use. With the default
//! threshold of requests, the store splits by itself only if the region's shard is saturated and another
//! has room (`utilization`). Placement knows whether other stores could take some of the load. Its
//! `Requests` lower the thresholds for single regions, and give a number of parts.
//!
//! All decision logic is pure: the time, the rates and the reservoir's seed are passed in.
//!
//! Limits: `SAMPLES_MAX` samples per watched region, and `SPLITS_MAX` splits started per check.

pub mod divide;
mod utilization;
pub mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tinykv_keys::RoutingKey;
use tinykv_machine::space;
use tinykv_node::regions::directory::RegionEntry;
use tinykv_node::regions::traffic::reservoir::{Reservoir, Sample};
use tinykv_proto::pdpb::{CpuStats, LoadSplit};
use tinykv_raft::GroupId;
use tinykv_replica::Region;

use super::RegionsContext;
use super::reporting::flows::FlowUpdate;
use super::splitting::{SplitPoints, SplitReason};
use divide::DivideError;
use utilization::{Reading, Readings, Utilization};
use watch::{Rate, Step, Thresholds, Watch};

/// Interval at which the traffic of all regions is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of sampled requests from which a boundary is chosen.
const SAMPLES_MAX: usize = 512;
/// Maximum number of splits started in one check. Other busy regions are watched for longer.
const SPLITS_MAX: usize = 4;

/// The splits that placement requested in its last heartbeat response.
#[derive(Debug, Default)]
pub(super) struct Requests(Mutex<Vec<LoadSplit>>);

impl Requests {
    /// Replaces the requests with the first `SPLITS_MAX` of these.
    pub(super) fn replace(&self, requests: &[LoadSplit]) {
        *self.0.lock() = requests.iter().take(SPLITS_MAX).copied().collect();
    }

    /// Returns the number of parts requested for this version of a region.
    fn parts(&self, group: GroupId, version: u64) -> Option<usize> {
        let is_meant = |it: &&LoadSplit| (it.region_id, it.version) == (group.0, version);
        let requests = self.0.lock();
        requests.iter().find(is_meant).map(|it| it.parts as usize)
    }
}

/// The store's latest use of its processors, for its heartbeats.
pub(super) type PublishedCpuUse = Mutex<Option<CpuStats>>;

/// Counters of load splits, and of the reasons why busy regions were not split.
#[derive(Clone, Debug, Default)]
pub struct Metrics {
    outcomes: Family<Labels, Counter>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    outcome: Outcome,
}

/// The outcome for a region that stayed busy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
enum Outcome {
    /// The region was split.
    Split,
    /// A boundary was found, but the split failed.
    Failed,
    /// See [`DivideError::OneKey`].
    OneKey,
    /// See [`DivideError::ScansSpan`].
    ScansSpan,
    /// See [`DivideError::MovingHotspot`].
    Moves,
    /// See [`DivideError::TooFewSamples`].
    TooFewSamples,
}

impl From<DivideError> for Outcome {
    fn from(reason: DivideError) -> Outcome {
        match reason {
            DivideError::OneKey { .. } => Outcome::OneKey,
            DivideError::ScansSpan { .. } => Outcome::ScansSpan,
            DivideError::MovingHotspot => Outcome::Moves,
            DivideError::TooFewSamples(_) => Outcome::TooFewSamples,
        }
    }
}

impl Metrics {
    /// Registers the metrics.
    pub fn register(&self, registry: &mut Registry) {
        let help = "Busy regions: how often they were split, or why not";
        registry.register("tinykv_store_load_splits", help, self.outcomes.clone());
    }

    fn count(&self, outcome: Outcome) {
        self.outcomes.get_or_create(&Labels { outcome }).inc();
    }
}

/// Monitors the traffic of all regions and splits the busy ones, until the store stops.
pub async fn run(context: RegionsContext, thresholds: Thresholds, figures: Metrics) {
    let mut looker = LoadSplitter {
        context,
        thresholds,
        metrics: figures,
        watches: BTreeMap::new(),
        readings: Readings::default(),
        utilization: None,
    };
    while !looker.context.stop.is_requested() {
        looker.poll();
        tokio::select! {
            biased;
            () = looker.context.stop.requested() => return,
            () = looker.context.platform.sleep(POLL_INTERVAL) => {}
        }
    }
}

struct LoadSplitter {
    context: RegionsContext,
    thresholds: Thresholds,
    metrics: Metrics,
    /// Regions that are busy, or recently were.
    watches: BTreeMap<GroupId, Watch>,
    readings: Readings,
    /// `None` on a system that cannot measure it.
    utilization: Option<Utilization>,
}

impl LoadSplitter {
    fn poll(&mut self) {
        let now = self.context.platform.now();
        self.measure(now);
        let found = self
            .context
            .flows
            .poll(self.context.platform.directory(), now);
        self.watches.retain(|_, watch| !watch.is_idle(now));
        let mut begun = 0;
        for found in found {
            if found.has_become_busy {
                self.context
                    .changed_regions
                    .mark_changed(found.entry.group());
            }
            begun += usize::from(self.step(&found, now, begun < SPLITS_MAX));
        }
    }

    fn measure(&mut self, at: Duration) {
        let platform = &self.context.platform;
        self.utilization = platform.cpu_counters().map(|cpu| {
            let shards = platform.shard_busy_times();
            self.readings.add(Reading { at, cpu, shards })
        });
        *self.context.cpu_use.lock() = self.utilization.as_ref().map(|it| CpuStats {
            used_millicores: it.cpu.used,
            spare_millicores: it.cpu.spare,
        });
    }

    /// Returns the thresholds from which the store splits a region without a request.
    fn own_thresholds(&self, group: GroupId) -> Thresholds {
        let shard = self.context.platform.shard_of(group);
        match &self.utilization {
            Some(it) if !it.can_relieve(shard) => self.thresholds.without_relief(),
            _ => self.thresholds,
        }
    }

    /// Advances the watch on one region, and returns whether a split was started.
    fn step(&mut self, found: &FlowUpdate, now: Duration, may_split: bool) -> bool {
        let entry = &found.entry;
        let rate = Rate {
            requests_per_s: found.added.requests_per_s(),
            bytes_per_s: found.added.bytes_per_s(),
        };
        let view = entry.view();
        let version = view.state.as_ref().map_or(0, |it| it.region.epoch.version);
        let parts = self.context.split_requests.parts(entry.group(), version);
        let thresholds = match parts {
            Some(_) => self.thresholds.on_request(),
            None => self.own_thresholds(entry.group()),
        };
        let is_over = view.leads && thresholds.are_exceeded(rate);
        if !is_over && !self.watches.contains_key(&entry.group()) {
            return false;
        }
        let watch = self.watches.entry(entry.group()).or_default();
        watch.set_version(version);
        match watch.observe(is_over, may_split, now) {
            Step::Nothing => false,
            Step::Begin => {
                let seed = self.context.platform.env().random_u64();
                let reservoir = Reservoir::new(SAMPLES_MAX, seed);
                entry.traffic().watch(reservoir);
                false
            }
            Step::End => {
                entry.traffic().unwatch();
                false
            }
            Step::Choose => {
                let samples = entry.traffic().unwatch().unwrap_or_default();
                self.maybe_split(entry, &samples, rate, parts)
            }
        }
    }

    fn maybe_split(
        &mut self,
        entry: &RegionEntry,
        samples: &[Sample],
        rate: Rate,
        parts: Option<usize>,
    ) -> bool {
        let view = entry.view();
        let Some(state) = &view.state else {
            return false;
        };
        let region = Arc::new(state.region.clone());
        match divide::choose(&space::bounds(&region), samples) {
            Ok(middle) => {
                let mut boundaries = parts.map_or_else(Vec::new, |parts| {
                    self.uncrossed_quantiles(&region, samples, parts)
                });
                if boundaries.is_empty() {
                    if !self.thresholds.are_exceeded(rate) {
                        self.metrics.count(Outcome::ScansSpan);
                        return false;
                    }
                    boundaries.push(middle);
                }
                self.split(region, boundaries, rate);
                true
            }
            Err(reason) => {
                if reason == DivideError::MovingHotspot
                    && let Some(watch) = self.watches.get_mut(&region.id)
                {
                    watch.on_moving_hotspot(self.context.platform.now());
                }
                self.metrics.count(reason.into());
                tracing::info!(group = %region.id, ?rate, "busy, but not split: {reason}");
                false
            }
        }
    }

    /// Returns the boundaries of a requested split, without those that would slow down Redis units.
    fn uncrossed_quantiles(
        &self,
        region: &Region,
        samples: &[Sample],
        parts: usize,
    ) -> Vec<RoutingKey> {
        let (units, now) = (
            &self.context.splitter.unit_spans,
            self.context.platform.now(),
        );
        let mut boundaries = divide::quantiles(&space::bounds(region), samples, parts);
        boundaries.retain(|it| !units.is_often_crossed(region.id, it.as_bytes(), now));
        boundaries
    }

    fn split(&self, region: Arc<Region>, boundaries: Vec<RoutingKey>, rate: Rate) {
        let splitter = Arc::clone(&self.context.splitter);
        let figures = self.metrics.clone();
        let split = async move {
            let group = region.id;
            tracing::info!(%group, ?rate, "the region is busy");
            let places = SplitPoints::Near(boundaries);
            let split = splitter.split(group, Some(region.epoch), places, SplitReason::Load);
            match split.await {
                Ok(_) => figures.count(Outcome::Split),
                Err(problem) => {
                    figures.count(Outcome::Failed);
                    splitter.log_failure(group, &problem);
                }
            }
        };
        self.context
            .platform
            .spawn("split by load", Box::pin(split));
    }
}
