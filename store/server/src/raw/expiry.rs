//! Removal of expired values and old versions from disk.
//!
//! Readers hide expired values, so correctness does not depend on when or whether they are removed.
//! Each store drops them independently during compaction. However, a command that reads must see
//! the same data on all replicas, including when the log is replayed after a crash. A value may
//! therefore be dropped only if no command that is still to be applied can find it unexpired. A
//! region's time never decreases, and a crash replays only commands after the flushed state. Hence
//! a region's cutoff is its time **as flushed**.
//!
//! The region records in the tables fully determine the cutoffs, including the records of peers
//! that were removed from this store. Each record shows that its range was one region at that time.
//! Every region that has held those keys since has inherited that time through splits, merges
//! (which keep the later time) and snapshots.
//!
//! The tree reports the garbage whose deadline has passed on this store's clock. That clock only starts
//! the work: the leader advances the region's time through its log, and each replica then flushes.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use parking_lot::RwLock;
use prometheus_client::metrics::counter::Counter;
use tinykv_command::value::PlacementTime;
use tinykv_command::{Command, Operation};
use tinykv_engine::EngineOptions;
use tinykv_keys::engine::Kind;
use tinykv_lsm::{CompactionFilter, DeadlineState, Lsm, LsmError, Snapshot};
use tinykv_machine::apply::{MachineState, deadline, is_obsolete};
use tinykv_machine::space;
use tinykv_mutants::{Mutant, planted};
use tinykv_node::handle::RequestTarget;
use tinykv_raft::GroupId;
use tinykv_replica::RegionState;

use crate::context::StoreContext;
use crate::context::background::{published_state, regions_between};
use crate::context::log_entry;
use crate::context::platform::Platform;

/// Rounds in each interval of garbage collection. At most one of them flushes.
const ROUNDS_PER_INTERVAL: u32 = 3;

/// Maximum number of regions whose time is advanced concurrently.
const ADVANCES_MAX: usize = 16;

/// Timeout for advancing a region's time.
const ADVANCE_TIME_MAX: Duration = Duration::from_secs(10);

/// The leading bytes of a large raw value that determine its type and expiry, with room to spare.
pub(super) const HEADER_BYTES: usize = 32;

/// The cutoffs of each key range: the time up to which expired values may be dropped, and the safe
/// point for transactional keys.
#[derive(Debug, Default)]
struct Cutoffs {
    /// Maps the first key of each range to its end and its region's state.
    ranges: BTreeMap<Bytes, (Bytes, MachineState)>,
}

impl Cutoffs {
    fn load(flushed: &Snapshot) -> Result<Cutoffs, LsmError> {
        let all = space::region_state_range();
        let mut iter = flushed.iter(&all.start, &all.end)?;
        let mut regions = Vec::new();
        while iter.next()? {
            if space::region_of_state(iter.key()).is_none() {
                continue;
            }
            // An undecodable state allows nothing to be dropped. The code that needs it reports the
            // error.
            let Ok(state) = RegionState::decode(&iter.value()) else {
                continue;
            };
            let machine = match MachineState::decode(&state.machine) {
                Ok(machine) if machine != MachineState::default() => machine,
                _ => continue,
            };
            regions.push((state.region, machine));
        }
        // The record of a removed peer must not hide the region that now has its keys.
        regions.sort_by_key(|(region, _)| region.epoch.version);
        let mut cutoffs = Cutoffs::default();
        for (region, machine) in regions {
            for range in space::data_ranges(&region) {
                cutoffs
                    .ranges
                    .extract_if(range.start.clone()..range.end.clone(), |_, _| true)
                    .for_each(drop);
                cutoffs.ranges.insert(range.start, (range.end, machine));
            }
        }
        Ok(cutoffs)
    }

    fn for_key(&self, key: &[u8]) -> Option<MachineState> {
        let upto = (Bound::Unbounded, Bound::Included(key));
        let (_, (end, machine)) = self.ranges.range::<[u8], _>(upto).next_back()?;
        (key < end.as_ref()).then_some(*machine)
    }
}

/// A compaction filter that drops expired values and obsolete versions.
#[derive(Debug, Default)]
pub struct Expiry {
    cutoffs: RwLock<Arc<Cutoffs>>,
    /// The time and the safe point to which any region may be advanced.
    horizon: RwLock<MachineState>,
    /// Number of expired raw values that compactions have dropped.
    pub(crate) dropped: Counter,
}

impl Expiry {
    /// Reloads the cutoffs from the flushed tables.
    ///
    /// # Errors
    /// Fails on an I/O error or a corrupt table, and leaves the cutoffs unchanged.
    pub fn refresh(&self, lsm: &Lsm) -> Result<(), LsmError> {
        let cutoffs = Cutoffs::load(&if planted(Mutant::CollectedBeforeFlushed) {
            lsm.snapshot()
        } else {
            lsm.flushed_snapshot()
        })?;
        *self.cutoffs.write() = Arc::new(cutoffs);
        Ok(())
    }
}

impl CompactionFilter for Expiry {
    fn drops(&self, key: &[u8], value: &[u8]) -> bool {
        is_obsolete(key, value, || self.cutoffs.read().for_key(key))
    }

    fn header_bytes(&self, key: &[u8]) -> Option<usize> {
        match Kind::of(key) {
            Some(Kind::Raw | Kind::KeyspaceRaw) => Some(HEADER_BYTES),
            // These are decoded whole. Their large values are bodies, under other keys.
            Some(Kind::Newest | Kind::Past | Kind::Meta) => None,
            _ => Some(0),
        }
    }

    fn deadline(&self, key: &[u8], value: &[u8]) -> Option<u64> {
        deadline(key, value)
    }

    fn deadline_state(&self, key: &[u8], deadline: u64) -> DeadlineState {
        let cutoff = self.cutoffs.read().for_key(key);
        if cutoff.is_some_and(|it| it.has_reached(key, deadline)) {
            DeadlineState::Droppable
        } else if self.horizon.read().has_reached(key, deadline) {
            DeadlineState::Due
        } else {
            DeadlineState::Future
        }
    }

    fn on_dropped(&self, key: &[u8]) {
        if Kind::of(key) == Some(Kind::Raw) {
            self.dropped.inc();
        }
    }
}

/// Returns engine options that use `expiry` as the compaction filter.
pub(crate) fn engine_options(expiry: &Arc<Expiry>) -> EngineOptions {
    let mut options = EngineOptions::default();
    options.lsm.compaction_filter = Some(Arc::<Expiry>::clone(expiry));
    options
}

/// Keeps the cutoffs up to date, and moves them past due garbage, until the store stops.
pub async fn run(context: StoreContext, expiry: Arc<Expiry>) {
    let (platform, lsm) = (&context.platform, context.platform.lsm());
    let (mut loaded_from, mut flushed_at) = (None, platform.now());
    loop {
        *expiry.horizon.write() = MachineState {
            time: context.clock.at(platform.now()),
            safe_point: context.cluster.gc_watermarks().1,
            ..MachineState::default()
        };
        let statistics = lsm.statistics();
        let tables = Some((statistics.flushes, statistics.levels));
        if tables != loaded_from {
            let (filter, lsm) = (Arc::clone(&expiry), lsm.clone());
            match platform.on_pool(move || filter.refresh(&lsm)).await {
                Ok(Ok(())) => loaded_from = tables,
                Ok(Err(error)) => tracing::warn!("cannot remove expired values for now: {error}"),
                Err(_closed) => return,
            }
        }
        // The tree's survey has no other signal that deadlines have passed.
        lsm.changes().note();
        tokio::select! {
        biased;
        () = context.stop.requested() => return,
        () = platform.sleep(context.intervals.gc / ROUNDS_PER_INTERVAL) => {}
        }

        let shared = Arc::clone(platform);
        let Ok(work) = platform
            .on_pool(move || DueWork::find(shared.as_ref()))
            .await
        else {
            return;
        };
        if work.needs_flush && platform.now() >= flushed_at + context.intervals.gc {
            flushed_at = platform.now();
            let _a_failed_tree_stops_the_store = lsm.rotate();
        }
        let advances = futures::stream::iter(work.to_advance)
            .for_each_concurrent(ADVANCES_MAX, |group| advance_time(&context, group));
        tokio::select! {
        biased;
        () = context.stop.requested() => return,
        () = advances => {}
        }
    }
}

/// The steps that let the filter drop the garbage that is due. [`crate::mvcc::gc`] raises safe points.
#[derive(Default)]
struct DueWork {
    to_advance: BTreeSet<GroupId>,
    needs_flush: bool,
}

impl DueWork {
    fn find(platform: &dyn Platform) -> DueWork {
        let (engine, mut work) = (platform.engine(), DueWork::default());
        for due in engine.lsm().due_garbage() {
            for span in &due.spans {
                let Some(kind) = Kind::of(&span.key) else {
                    continue;
                };
                for entry in regions_between(platform, kind, &span.bounds) {
                    let (state, group) = (published_state(&entry), entry.group());
                    if state.has_reached(&span.key, span.deadline) {
                        work.needs_flush |=
                            due.is_worth_removing && engine.flushed(group) < engine.applied(group);
                    } else if state.time > PlacementTime(0)
                        && !matches!(kind, Kind::Newest | Kind::Past)
                    {
                        work.to_advance.insert(group);
                    }
                }
            }
        }
        work
    }
}

/// Advances a region's time if this store leads it.
pub(crate) async fn advance_time(context: &StoreContext, group: GroupId) {
    let platform = context.platform.as_ref();
    let led = platform.directory().group(group).and_then(|entry| {
        let view = entry.view();
        let state = view
            .state
            .as_ref()
            .filter(|_| view.leads && !published_state(&entry).is_closed())?;
        Some(state.region.epoch)
    });
    let now = context.clock.at(platform.now());
    if let Some(epoch) = led.filter(|_| now > PlacementTime(0)) {
        let deadline = platform.now() + ADVANCE_TIME_MAX;
        let target = RequestTarget {
            group,
            peer: None,
            term: None,
            deadline,
            answer_by: deadline,
        };
        let command = Command {
            now,
            operation: Operation::AdvanceTime,
        };
        let envelope = log_entry::encode(epoch, &command);
        context.pauses.wait(&command.operation, platform).await;
        let outcome = platform.propose(target, envelope).await;
        tracing::debug!(%group, ?outcome, "advanced the expiry clock");
    }
}

#[cfg(test)]
mod tests;
