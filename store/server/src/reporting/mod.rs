//! What the store tells placement, and what placement tells back.
//!
//! A store registers at each start (`registration`). Then `store` sends its heartbeat every second, `regions`
//! one for each region that is led here: at once when its leader, epoch or peers changed, soon while
//! something about it is under way or it is busy, otherwise now and then; with what was read and written
//! meanwhile ([`flows`]). Orders come back on the same stream and are carried out by the region's leader
//! (`order`); placement sees their outcome in later heartbeats. Peers without a leader ask placement whether
//! they still belong to their region ([`orphans`]). Tombstones are reported, and go when placement says so
//! (`tombstones`).

mod changed_regions;
pub mod flows;
mod intervals;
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

use tinykv_node::identity::IdentityRecord;
use tinykv_node::process::Stop;
use tinykv_node::spawn::Fatal;
use tinykv_replica::StoreId;
use tinykv_transaction::Timestamp;

use crate::clock::PlacementClock;
use crate::lock_waits::LockWaits;
use crate::long_reads::LongReads;
use crate::platform::Platform;
use crate::splitting::Splitter;
use crate::splitting::sizes::Sizes;

pub use changed_regions::ChangedRegions;
pub use flows::Flows;
pub use intervals::Intervals;

/// What reporting works with.
#[derive(Clone)]
pub struct Reporting {
    /// The node, the placement driver and the clocks.
    pub platform: Arc<dyn Platform>,
    /// This store.
    pub store: StoreId,
    /// Where the data lies.
    pub data_dir: PathBuf,
    /// How often things are reported.
    pub intervals: Intervals,
    /// Set by what placement tells.
    pub clock: Arc<PlacementClock>,
    /// What happened to regions since they were last reported.
    pub changed_regions: Arc<ChangedRegions>,
    /// What placement told.
    pub told: Arc<Told>,
    /// Who splits regions.
    pub splitter: Arc<Splitter>,
    /// How large the regions led here are.
    pub sizes: Arc<Sizes>,
    /// What is read and written here.
    pub flows: Arc<Flows>,
    /// Which transactions wait here for the locks of others.
    pub lock_waits: Arc<LockWaits>,
    /// How far back transactional keys are read here.
    pub long_reads: Arc<LongReads>,
    /// Ends reporting.
    pub stop: Stop,
    /// What happens when placement belongs to another cluster.
    pub fatal: Fatal,
}

/// What placement told this store last.
#[derive(Debug)]
pub struct Told {
    wanted_replicas: AtomicU32,
    hears: AtomicBool,
    cluster_version: AtomicU32,
    /// Up to where transactional keys can't be read any more, and where no transaction is left.
    safe_point: AtomicU64,
    cleared: AtomicU64,
    /// The same, by the doing of this store; it tells placement.
    cleared_here: AtomicU64,
    /// What the data directory says beside who lives in it.
    record: Arc<IdentityRecord>,
}

impl Told {
    /// Nothing yet but the cluster version, which an earlier start left in the data directory.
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

    /// The cluster version in force: which kinds of log entries, messages and files may be written
    /// (`tinykv_node::version`). It never falls, over restarts neither.
    pub fn cluster_version(&self) -> u32 {
        self.cluster_version.load(Ordering::Relaxed)
    }

    /// What the data directory says beside who lives in it.
    pub fn record(&self) -> &Arc<IdentityRecord> {
        &self.record
    }

    /// How many voters a region needs to acknowledge its first write; `None` while placement has
    /// not said.
    pub fn wanted_replicas(&self) -> Option<u32> {
        match self.wanted_replicas.load(Ordering::Relaxed) {
            0 => None,
            wanted => Some(wanted),
        }
    }

    /// The safe point of transactional keys, and up to where no transaction is left that began before it.
    pub fn history(&self) -> (Timestamp, Timestamp) {
        let [safe_point, cleared] = [&self.safe_point, &self.cleared];
        let timestamp = |told: &AtomicU64| Timestamp(told.load(Ordering::Relaxed));
        (timestamp(safe_point), timestamp(cleared))
    }

    /// Up to where this store has ended all transactions, wherever they were.
    pub fn cleared_here(&self) -> Timestamp {
        Timestamp(self.cleared_here.load(Ordering::Relaxed))
    }

    /// This store has done so.
    pub fn set_cleared_here(&self, upto: Timestamp) {
        self.cleared_here.fetch_max(upto.0, Ordering::Relaxed);
    }

    fn set_history(&self, safe_point: u64, cleared: u64) {
        self.safe_point.fetch_max(safe_point, Ordering::Relaxed);
        self.cleared.fetch_max(cleared, Ordering::Relaxed);
    }

    /// Whether placement answered the last heartbeat.
    pub fn placement_hears(&self) -> bool {
        self.hears.load(Ordering::Relaxed)
    }

    fn set_wanted_replicas(&self, wanted: u32) {
        self.wanted_replicas.store(wanted, Ordering::Relaxed);
    }

    /// Only once it is durable.
    fn set_cluster_version(&self, version: u32) {
        self.cluster_version.fetch_max(version, Ordering::Relaxed);
    }

    fn set_placement_hears(&self, hears: bool) {
        self.hears.store(hears, Ordering::Relaxed);
    }
}
