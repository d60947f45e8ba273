//! Runs a store's compaction filter, and checks the records that it drops (X5).

use std::sync::{Arc, Mutex, PoisonError};

use bytes::Bytes;
use tinykv_lsm::{CompactionFilter, DeadlineState, Lsm, LsmError};
use tinykv_machine::apply::StoreMachine;
use tinykv_machine::space;
use tinykv_replica::{RegionState, StateMachine, read_pairs};
use tinykv_store::raw::expiry::Expiry;

use super::super::event::Context;
use super::super::host::{HostError, without_faults};
use super::Store;

/// One in `REFRESH_ONE_IN` periodic checks reloads the cutoffs, and one in `REVISIT_ONE_IN` of
/// those also compacts all tables. Replicas therefore drop the same records at different times.
const REFRESH_ONE_IN: u64 = 3;
const REVISIT_ONE_IN: u64 = 8;

/// The production filter, and the records that it has dropped since they were last checked.
#[derive(Debug, Default)]
pub(super) struct GcState {
    pub(super) expiry: Arc<Expiry>,
    dropped: Mutex<Vec<(Bytes, Bytes)>>,
}

impl CompactionFilter for GcState {
    fn drops(&self, key: &[u8], value: &[u8]) -> bool {
        let drops = self.expiry.drops(key, value);
        if drops {
            let mut dropped = self.dropped.lock().unwrap_or_else(PoisonError::into_inner);
            dropped.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        }
        drops
    }

    fn header_bytes(&self, key: &[u8]) -> Option<usize> {
        self.expiry.header_bytes(key)
    }

    fn deadline(&self, key: &[u8], value: &[u8]) -> Option<u64> {
        self.expiry.deadline(key, value)
    }

    fn deadline_state(&self, key: &[u8], deadline: u64) -> DeadlineState {
        self.expiry.deadline_state(key, deadline)
    }
}

impl Store {
    /// Installs a new filter without cutoffs for the next start of the process.
    pub(super) fn reset_gc(&mut self) {
        self.collection = Arc::default();
        self.host.options.lsm.compaction_filter = Some(self.collection.clone());
    }

    /// Refreshes the cutoffs once records can be obsolete, at other times than
    /// `tinykv_store::raw::expiry::run` does.
    pub(super) fn refresh_gc(&self, context: &mut Context) {
        let Some(life) = &self.life else { return };
        let (_, cleared) = life.reporting.cluster.gc_watermarks();
        if (cleared.is_valid() || context.units.is_some() || context.has_only_feeds())
            && context.random.chance(REFRESH_ONE_IN)
        {
            let lsm = life.platform.engine.lsm();
            let _the_cutoffs_may_stay = self.collection.expiry.refresh(lsm);
            if context.random.chance(REVISIT_ONE_IN) {
                lsm.revisit();
            }
        }
    }

    /// Checks that a replica restarting from its flushed tables needs none of the dropped records
    /// (X5).
    pub(super) fn check_gc(&self, context: &mut Context) -> Result<(), HostError> {
        let dropped = self.collection.dropped.lock();
        let dropped = std::mem::take(&mut *dropped.unwrap_or_else(PoisonError::into_inner));
        let Some(life) = self.life.as_ref().filter(|_| !dropped.is_empty()) else {
            return Ok(());
        };
        context.report.probe("record_collected");
        let flushed = without_faults(&self.host.computer.env, || {
            states(life.platform.engine.lsm())
        });
        if flushed
            .as_ref()
            .is_err_and(|it| self.host.computer.explains(it))
        {
            return Ok(());
        }
        let flushed = flushed.map_err(|error| self.host.failure(&error))?;
        for (key, value) in dropped {
            let holds = |state: &&RegionState| {
                let ranges = StoreMachine::ranges(&state.region);
                ranges.iter().any(|it| it.start <= key && key < it.end)
            };
            // The state record of a removed peer may coexist with that of its successor.
            let holders: Vec<&RegionState> = flushed.iter().filter(holds).collect();
            let needs = |state: &&RegionState| StoreMachine::is_content(state, &key, &value);
            if !holders.is_empty() && holders.iter().all(needs) {
                return Err(HostError::Violation(format!(
                    "X5: store {} drops {key:?}, which it needs after a crash: {holders:?}",
                    self.host.id
                )));
            }
        }
        Ok(())
    }
}

/// Returns the flushed region states, which would survive a crash.
fn states(lsm: &Lsm) -> Result<Vec<RegionState>, LsmError> {
    let pairs = read_pairs(&lsm.flushed_snapshot(), &space::region_state_range())?;
    let states = pairs.iter().map(|(_, state)| RegionState::decode(state));
    Ok(states.filter_map(Result::ok).collect())
}
