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
//! and the reason is counted (`tinykv_store_load_splits`) and logged once. After either outcome the
//! region is ignored for a while ([`watch::COOLDOWN`]), because a split needs time to take effect
//! and an indivisible load is unlikely to change within a second.
//!
//! All decision logic is pure: the time, the rates and the reservoir's seed are passed in.
//!
//! Limits: `SAMPLES_MAX` samples per watched region, and `SPLITS_MAX` splits started per check.

pub mod divide;
pub mod watch;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use tinykv_keys::RoutingKey;
use tinykv_machine::space;
use tinykv_node::regions::directory::RegionEntry;
use tinykv_node::regions::traffic::reservoir::{Reservoir, Sample};
use tinykv_raft::GroupId;
use tinykv_replica::Region;

use super::RegionsContext;
use super::reporting::flows::FlowUpdate;
use super::splitting::{SplitPoints, SplitReason};
use divide::DivideError;
use watch::{Rate, Step, Thresholds, Watch};

/// Interval at which the traffic of all regions is checked.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of sampled requests from which a boundary is chosen.
const SAMPLES_MAX: usize = 512;
/// Maximum number of splits started in one check. Other busy regions are watched for longer.
const SPLITS_MAX: usize = 4;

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
}

impl LoadSplitter {
    fn poll(&mut self) {
        let now = self.context.platform.now();
        let entries = self.context.platform.directory().all();
        let found = self.context.flows.poll(entries, now);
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

    /// Advances the watch on one region, and returns whether a split was started.
    fn step(&mut self, found: &FlowUpdate, now: Duration, may_split: bool) -> bool {
        let entry = &found.entry;
        let rate = Rate {
            requests_per_s: found.added.requests_per_s(),
            bytes_per_s: found.added.bytes_per_s(),
        };
        let is_over = entry.view().leads && self.thresholds.are_exceeded(rate);
        if !is_over && !self.watches.contains_key(&entry.group()) {
            return false;
        }
        let watch = self.watches.entry(entry.group()).or_default();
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
                self.maybe_split(entry, &samples, rate)
            }
        }
    }

    fn maybe_split(&self, entry: &RegionEntry, samples: &[Sample], rate: Rate) -> bool {
        let view = entry.view();
        let Some(state) = &view.state else {
            return false;
        };
        let region = Arc::new(state.region.clone());
        match divide::choose(&space::bounds(&region), samples) {
            Ok(boundary) => {
                self.split(region, boundary, rate);
                true
            }
            Err(reason) => {
                self.metrics.count(reason.into());
                tracing::info!(group = %region.id, ?rate, "busy, but not split: {reason}");
                false
            }
        }
    }

    fn split(&self, region: Arc<Region>, boundary: RoutingKey, rate: Rate) {
        let splitter = Arc::clone(&self.context.splitter);
        let figures = self.metrics.clone();
        let split = async move {
            let group = region.id;
            tracing::info!(%group, ?rate, "the region is busy");
            let places = SplitPoints::Near(boundary);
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
