//! The state of the cluster as placement last reported it.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use arc_swap::ArcSwapOption;
use tinykv_machine::limits::RequestError;
use tinykv_process::identity::{IdentityRecord, MetadataFiles};
use tinykv_proto::metapb;
use tinykv_replica::StoreId;
use tinykv_transaction::Timestamp;
use tinykv_types::workspace::StringForm;
use tokio::sync::watch;

use super::role::RoleFile;
use super::state_copy::StateCopyFile;

/// The latest cluster state that this store received from placement.
#[derive(Debug)]
pub struct ClusterState {
    /// The cluster's id, from the data directory.
    pub(crate) id: u64,
    /// The state from which placement can be rebuilt.
    pub(crate) state_copy: StateCopyFile,
    /// Whether the cluster is the primary.
    pub(crate) role: RoleFile,
    /// The description with which this process registered.
    pub(crate) registration: OnceLock<metapb::Store>,
    wanted_replicas: AtomicU32,
    /// The setting `backup_cpu_percent`, or 0 while it is unknown.
    backup_cpu_percent: AtomicU32,
    placement_responds: AtomicBool,
    cluster_version: AtomicU32,
    /// Transactional keys can no longer be read before `safe_point`. No transaction that began
    /// before `cleared` remains.
    safe_point: AtomicU64,
    cleared: AtomicU64,
    /// The timestamp before which this store itself has resolved all transactions. It is reported
    /// to placement.
    resolved_locally: AtomicU64,
    /// The metadata that the data directory keeps alongside the store's identity.
    record: Arc<IdentityRecord>,
    /// Shared with each holder of [`ClusterState::keep_strings_whole`].
    whole_strings: Arc<()>,
    /// Whether the cluster writes or follows an archive.
    has_archive: watch::Sender<bool>,
    /// The stores that refuse new data, or `None` if none does.
    full_stores: ArcSwapOption<FullStores>,
}

/// The stores whose disks are full, as placement has last reported them.
#[derive(Debug, Default)]
pub(crate) struct FullStores {
    pub(crate) all: Vec<StoreId>,
    /// Those that have used more than half of their reserve.
    pub(crate) cramped: Vec<StoreId>,
}

impl ClusterState {
    /// Creates the initial state. Only the cluster version is known, as saved in the data directory
    /// by an earlier start.
    pub fn new(record: Arc<IdentityRecord>) -> ClusterState {
        ClusterState {
            id: record.identity().map_or(0, |it| it.cluster_id),
            state_copy: StateCopyFile::open(record.files()),
            role: RoleFile::open(record.files()),
            registration: OnceLock::new(),
            wanted_replicas: AtomicU32::default(),
            backup_cpu_percent: AtomicU32::default(),
            placement_responds: AtomicBool::default(),
            cluster_version: AtomicU32::new(record.versions().in_force),
            safe_point: AtomicU64::default(),
            cleared: AtomicU64::default(),
            resolved_locally: AtomicU64::default(),
            record,
            whole_strings: Arc::default(),
            has_archive: watch::Sender::default(),
            full_stores: ArcSwapOption::empty(),
        }
    }

    /// Returns the cluster version in force, which determines the kinds of log entries, messages
    /// and files that may be written (`tinykv_process::version`). It never decreases, even across
    /// restarts.
    pub fn cluster_version(&self) -> u32 {
        self.cluster_version.load(Ordering::Relaxed)
    }

    /// Fails unless the cluster version in force is at least `needed`. Call it before proposing or
    /// sending anything that the previous release cannot decode.
    ///
    /// # Errors
    /// [`RequestError::ClusterVersion`], which names the command that raises the version.
    pub fn require(&self, needed: u32) -> Result<(), RequestError> {
        let in_force = self.cluster_version();
        (in_force >= needed).ok_or(RequestError::ClusterVersion { needed, in_force })
    }

    /// Returns the form in which this store's units write large strings.
    pub(crate) fn string_form(&self) -> StringForm {
        match Arc::strong_count(&self.whole_strings) {
            1 => StringForm::Paged,
            _ => StringForm::Whole,
        }
    }

    /// Makes this store's units write strings whole until the result is dropped.
    pub(crate) fn keep_strings_whole(&self) -> Arc<()> {
        Arc::clone(&self.whole_strings)
    }

    /// Returns the metadata that the data directory keeps alongside the store's identity.
    pub fn persisted_metadata(&self) -> &Arc<IdentityRecord> {
        &self.record
    }

    /// Returns the small files of the data directory.
    pub(crate) fn files(&self) -> &MetadataFiles {
        self.record.files()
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
    pub fn gc_watermarks(&self) -> (Timestamp, Timestamp) {
        let [safe_point, cleared] = [&self.safe_point, &self.cleared];
        let timestamp = |cell: &AtomicU64| Timestamp(cell.load(Ordering::Relaxed));
        (timestamp(safe_point), timestamp(cleared))
    }

    /// Returns the timestamp before which this store has resolved all transactions in the cluster.
    pub fn resolved_locally(&self) -> Timestamp {
        Timestamp(self.resolved_locally.load(Ordering::Relaxed))
    }

    /// Records that this store has resolved all transactions that began before `upto`.
    pub fn set_resolved_locally(&self, upto: Timestamp) {
        self.resolved_locally.fetch_max(upto.0, Ordering::Relaxed);
    }

    pub(crate) fn set_gc_watermarks(&self, safe_point: u64, cleared: u64) {
        self.safe_point.fetch_max(safe_point, Ordering::Relaxed);
        self.cleared.fetch_max(cleared, Ordering::Relaxed);
    }

    /// Waits until the cluster has an archive, or until it has none.
    pub(crate) async fn await_archive(&self, has_archive: bool) {
        let _the_sender_is_here = self
            .has_archive
            .subscribe()
            .wait_for(|it| *it == has_archive)
            .await
            .is_ok();
    }

    pub(crate) fn set_has_archive(&self, has_archive: bool) {
        self.has_archive
            .send_if_modified(|it| std::mem::replace(it, has_archive) != has_archive);
    }

    /// Returns whether placement answered the last heartbeat.
    pub fn placement_responds(&self) -> bool {
        self.placement_responds.load(Ordering::Relaxed)
    }

    pub(crate) fn set_wanted_replicas(&self, wanted: u32) {
        self.wanted_replicas.store(wanted, Ordering::Relaxed);
    }

    /// Returns the setting `backup_cpu_percent`, if placement has reported it.
    pub(crate) fn backup_cpu_percent(&self) -> Option<u32> {
        Some(self.backup_cpu_percent.load(Ordering::Relaxed)).filter(|it| *it > 0)
    }

    pub(crate) fn set_backup_cpu_percent(&self, percent: u32) {
        self.backup_cpu_percent.store(percent, Ordering::Relaxed);
    }

    /// Raises the cluster version. The new version must already be persisted.
    pub(crate) fn set_cluster_version(&self, version: u32) {
        self.cluster_version.fetch_max(version, Ordering::Relaxed);
    }

    /// Returns the stores whose disks are full, unless there are none.
    pub(crate) fn full_stores(&self) -> Option<Arc<FullStores>> {
        self.full_stores.load_full()
    }

    pub(crate) fn set_full_stores(&self, stores: FullStores) {
        let stores = (!stores.all.is_empty()).then(|| Arc::new(stores));
        self.full_stores.store(stores);
    }

    pub(crate) fn set_placement_responds(&self, hears: bool) {
        self.placement_responds.store(hears, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use tinykv_env::OsEnv;
    use tinykv_process::identity::{DataDir, Role};

    use super::*;

    #[test]
    fn a_feature_is_refused_until_its_version_is_in_force() {
        let path = tempfile::tempdir().expect("a directory");
        let dir = DataDir::open(OsEnv::shared(), path.path(), Role::Store).expect("it is new");
        let cluster = ClusterState::new(dir.record());
        let in_force = cluster.cluster_version();
        let needed = in_force + 1;
        assert_eq!(cluster.require(in_force), Ok(()));
        assert_eq!(
            cluster.require(needed),
            Err(RequestError::ClusterVersion { needed, in_force })
        );

        cluster.set_cluster_version(needed);
        cluster.set_cluster_version(in_force);
        assert_eq!(cluster.require(needed), Ok(()), "the version never falls");
    }
}
