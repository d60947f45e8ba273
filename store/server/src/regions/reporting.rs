//! The store's reports to placement, and the handling of placement's responses.
//!
//! A store registers at each start (`registration`). Then `store` sends the store's heartbeat every
//! second, and `regions` sends one for each region led here. A region is reported immediately when
//! its leader, epoch or peers change, frequently while it is busy or a change is in progress, and
//! otherwise at long intervals. Heartbeats include the traffic since the previous one ([`flows`]).
//! Orders arrive on the same stream and are executed by the region's leader (`order`); placement
//! sees their outcome in later heartbeats. Peers without a leader ask placement whether they still
//! belong to their region ([`orphans`]). Tombstones are reported, and removed when placement allows
//! it (`tombstones`).

pub mod flows;
mod order;
pub mod orphans;
mod regions;
mod registration;
mod rhythm;
mod store;
mod tombstones;
mod version;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use tinykv_process::identity::IdentityRecord;
use tinykv_process::process::Stop;
use tinykv_process::spawn::Fatal;
use tinykv_replica::StoreId;
use tinykv_transaction::Timestamp;

use super::splitting::Splitter;
use super::splitting::sizes::Sizes;
use crate::context::clock::PlacementClock;
use crate::context::long_reads::LongReads;
use crate::context::platform::Platform;
use crate::serve::lock_waits::LockWaits;

pub use super::changed::ChangedRegions;
pub use crate::context::intervals::Intervals;
pub use flows::Flows;

/// The state shared by the reporting tasks.
#[derive(Clone)]
pub struct Reporting {
    /// The node, the placement driver and the clocks.
    pub platform: Arc<dyn Platform>,
    /// This store.
    pub store: StoreId,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The reporting intervals and timeouts.
    pub intervals: Intervals,
    /// The placement time, updated from heartbeat responses.
    pub clock: Arc<PlacementClock>,
    /// The regions that changed since they were last reported.
    pub changed_regions: Arc<ChangedRegions>,
    /// The latest cluster state received from placement.
    pub told: Arc<Told>,
    /// Splits regions.
    pub splitter: Arc<Splitter>,
    /// The sizes of the regions that this store leads.
    pub sizes: Arc<Sizes>,
    /// This store's read and write traffic.
    pub flows: Arc<Flows>,
    /// The transactions that wait for locks on this store.
    pub lock_waits: Arc<LockWaits>,
    /// The oldest timestamps recently read on this store.
    pub long_reads: Arc<LongReads>,
    /// The signal that stops reporting.
    pub stop: Stop,
    /// Reports a fatal error, such as placement belonging to another cluster.
    pub fatal: Fatal,
}

/// The latest cluster state that this store received from placement.
#[derive(Debug)]
pub struct Told {
    wanted_replicas: AtomicU32,
    hears: AtomicBool,
    cluster_version: AtomicU32,
    /// Transactional keys can no longer be read before `safe_point`. No transaction that began
    /// before `cleared` remains.
    safe_point: AtomicU64,
    cleared: AtomicU64,
    /// The timestamp before which this store itself has resolved all transactions. It is reported
    /// to placement.
    cleared_here: AtomicU64,
    /// The metadata that the data directory keeps alongside the store's identity.
    record: Arc<IdentityRecord>,
}

impl Told {
    /// Creates the initial state. Only the cluster version is known, as saved in the data directory
    /// by an earlier start.
    pub fn new(record: Arc<IdentityRecord>) -> Told {
        Told {
            wanted_replicas: AtomicU32::default(),
            hears: AtomicBool::default(),
            cluster_version: AtomicU32::new(record.versions().in_force),
            safe_point: AtomicU64::default(),
            cleared: AtomicU64::default(),
            cleared_here: AtomicU64::default(),
            record,
        }
    }

    /// Returns the cluster version in force, which determines the kinds of log entries, messages
    /// and files that may be written (`tinykv_process::version`). It never decreases, even across
    /// restarts.
    pub fn cluster_version(&self) -> u32 {
        self.cluster_version.load(Ordering::Relaxed)
    }

    /// Returns the metadata that the data directory keeps alongside the store's identity.
    pub fn record(&self) -> &Arc<IdentityRecord> {
        &self.record
    }

    /// Returns the number of voters a region needs before it acknowledges its first write, or
    /// `None` until placement has reported it.
    pub fn wanted_replicas(&self) -> Option<u32> {
        match self.wanted_replicas.load(Ordering::Relaxed) {
            0 => None,
            wanted => Some(wanted),
        }
    }

    /// Returns the safe point of transactional keys, and the timestamp before which all
    /// transactions are resolved.
    pub fn history(&self) -> (Timestamp, Timestamp) {
        let [safe_point, cleared] = [&self.safe_point, &self.cleared];
        let timestamp = |told: &AtomicU64| Timestamp(told.load(Ordering::Relaxed));
        (timestamp(safe_point), timestamp(cleared))
    }

    /// Returns the timestamp before which this store has resolved all transactions in the cluster.
    pub fn cleared_here(&self) -> Timestamp {
        Timestamp(self.cleared_here.load(Ordering::Relaxed))
    }

    /// Records that this store has resolved all transactions that began before `upto`.
    pub fn set_cleared_here(&self, upto: Timestamp) {
        self.cleared_here.fetch_max(upto.0, Ordering::Relaxed);
    }

    fn set_history(&self, safe_point: u64, cleared: u64) {
        self.safe_point.fetch_max(safe_point, Ordering::Relaxed);
        self.cleared.fetch_max(cleared, Ordering::Relaxed);
    }

    /// Returns whether placement answered the last heartbeat.
    pub fn placement_hears(&self) -> bool {
        self.hears.load(Ordering::Relaxed)
    }

    fn set_wanted_replicas(&self, wanted: u32) {
        self.wanted_replicas.store(wanted, Ordering::Relaxed);
    }

    /// Raises the cluster version. The new version must already be persisted.
    fn set_cluster_version(&self, version: u32) {
        self.cluster_version.fetch_max(version, Ordering::Relaxed);
    }

    fn set_placement_hears(&self, hears: bool) {
        self.hears.store(hears, Ordering::Relaxed);
    }
}
