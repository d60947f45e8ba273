//! Removal of expired values from disk.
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
//! Two periodic tasks handle idle regions with expiring values: their leaders advance the time, and
//! every table is compacted again.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::RwLock;
use prometheus_client::metrics::counter::Counter;
use tinykv_command::value::PlacementTime;
use tinykv_command::{Command, Operation};
use tinykv_engine::EngineOptions;
use tinykv_keys::engine::Kind;
use tinykv_lsm::{CompactionFilter, Lsm, LsmError, Snapshot};
use tinykv_machine::apply::{MachineState, is_obsolete};
use tinykv_machine::space;
use tinykv_mutants::{Mutant, planted};
use tinykv_node::handle::RequestTarget;
use tinykv_raft::GroupId;
use tinykv_replica::RegionState;

use crate::context::StoreContext;

/// Interval at which the cutoffs are reloaded.
const REFRESH_INTERVAL: Duration = Duration::from_secs(10);
/// Interval at which leaders advance the time of regions that may hold expiring values.
const ADVANCE_INTERVAL: Duration = Duration::from_secs(3600);
/// Interval at which every table is compacted again.
const REVISIT_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// Timeout for advancing a region's time.
const ADVANCE_TIME_MAX: Duration = Duration::from_secs(10);

/// The cutoffs of each key range: the time up to which expired values may be dropped, and the safe
/// point for transactional keys. Overlapping ranges cause some droppable data to be kept.
#[derive(Debug, Default)]
struct Cutoffs {
    /// Maps the first key of each range to its end and its region's state.
    ranges: BTreeMap<Bytes, (Bytes, MachineState)>,
    /// The regions that may hold expiring values.
    regions: Vec<GroupId>,
}

impl Cutoffs {
    fn load(flushed: &Snapshot) -> Result<Cutoffs, LsmError> {
        let all = space::region_state_range();
        let mut iter = flushed.iter(&all.start, &all.end)?;
        let mut cutoffs = Cutoffs::default();
        while iter.next()? {
            let Some(group) = space::region_of_state(iter.key()) else {
                continue;
            };
            // An undecodable state allows nothing to be dropped. The code that needs it reports the
            // error.
            let Ok(state) = RegionState::decode(&iter.value()) else {
                continue;
            };
            let machine = match MachineState::decode(&state.machine) {
                Ok(machine) if machine != MachineState::default() => machine,
                _ => continue,
            };
            if machine.time > PlacementTime(0) {
                cutoffs.regions.push(group);
            }
            for range in space::data_ranges(&state.region) {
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

    /// Returns this store's regions that may hold expiring values.
    fn regions(&self) -> Vec<GroupId> {
        self.cutoffs.read().regions.clone()
    }
}

impl CompactionFilter for Expiry {
    fn drops(&self, key: &[u8], value: &[u8]) -> bool {
        is_obsolete(key, value, || self.cutoffs.read().for_key(key))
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

/// Keeps the cutoffs up to date until the store stops.
pub(crate) async fn run(context: StoreContext, expiry: Arc<Expiry>) {
    let platform = context.platform.as_ref();
    let (mut advanced, mut revisited) = (platform.now(), platform.now());
    while !context.stop.is_requested() {
        let (filter, lsm) = (Arc::clone(&expiry), platform.lsm().clone());
        match platform.on_pool(move || filter.refresh(&lsm)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!("cannot remove expired values for now: {error}"),
            Err(_closed) => return,
        }
        let (now, regions) = (platform.now(), expiry.regions());
        if now >= advanced + ADVANCE_INTERVAL {
            advanced = now;
            for group in &regions {
                advance_time(&context, *group).await;
            }
        }
        if now >= revisited + REVISIT_INTERVAL && !regions.is_empty() {
            revisited = now;
            platform.lsm().revisit();
        }
        tokio::select! {
            biased;
            () = context.stop.requested() => return,
            () = platform.sleep(REFRESH_INTERVAL) => {}
        }
    }
}

/// Advances a region's time if this store leads it.
pub(crate) async fn advance_time(context: &StoreContext, group: GroupId) {
    let platform = context.platform.as_ref();
    let led = platform.directory().group(group).and_then(|entry| {
        let view = entry.view();
        let state = view.state.as_ref().filter(|_| view.leads)?;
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
        let envelope = context.cluster.encode_entry(epoch, &command);
        let envelope = envelope.expect("every cluster version can advance the time");
        let outcome = platform.propose(target, envelope).await;
        tracing::debug!(%group, ?outcome, "advanced the expiry clock");
    }
}

#[cfg(test)]
mod tests;
