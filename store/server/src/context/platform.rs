//! The store's interface to its environment: clocks, its node and the placement driver.
//!
//! A real process implements it with a [`tinykv_node`] and gRPC (`node`), and the simulator with a
//! simulated host and events. [`crate::serve`], [`crate::regions::reporting`] and [`crate::regions::splitting`]
//! read clocks, wait, spawn tasks and send messages only through this interface, so both run the
//! same code. The futures returned here need no runtime of their own.

mod node;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use tinykv_backup::Location;
use tinykv_command::Reply;
use tinykv_engine::Engine;
use tinykv_env::Env;
use tinykv_lsm::Lsm;
use tinykv_node::handle::{NodeStats, RequestTarget};
use tinykv_node::metrics::slowness::Latencies;
use tinykv_node::pool::PoolClosed;
use tinykv_node::regions::directory::Directory;
use tinykv_node::storage::reserve::DiskState;
use tinykv_node::transport::Unreachable;
use tinykv_process::cpu::CpuCounters;
use tinykv_process::identity::Registrations;
use tinykv_process::process::Stop;
use tinykv_proto::store::{
    RawLockingRequest, RawLockingResponse, RawReadStoredRequest, RawReadStoredResponse,
    RawUnitsRequest, RawUnitsResponse, RawValidateRequest, RawValidateResponse,
};
use tinykv_proto::{metapb, pdpb, placement, tikvpb};
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{
    AdminAction, BirthParams, Command, GroupStatus, Outcome, PeerDigest, RegionEpoch, StoreId,
};
use tinykv_transaction::Timestamp;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use super::placement::CallError;

pub(crate) use node::NodePlatform;

/// A boxed future returned by the platform.
pub type PlatformFuture<'a, T> = futures::future::BoxFuture<'a, T>;

/// The future of a call to the placement driver.
pub type PlacementFuture<'a, T> = PlatformFuture<'a, Result<T, CallError>>;

/// A client request for one region.
pub type RegionCall = tikvpb::batch_commands_request::request::Cmd;

/// The response to a request for one region.
pub type RegionAnswer = tikvpb::batch_commands_response::response::Cmd;

/// The stream of placement's responses to region heartbeats.
pub type Orders = BoxStream<'static, Result<pdpb::RegionHeartbeatResponse, Status>>;

/// Interval between two attempts of [`retry`].
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The environment that a store runs in, either real or simulated.
pub trait Platform: Runtime + LocalNode + ClusterCalls + Send + Sync {}

impl<T: Runtime + LocalNode + ClusterCalls + Send + Sync> Platform for T {}

/// Clocks, tasks and threads.
pub trait Runtime {
    /// Returns the environment for clocks, randomness and the data directory.
    fn env(&self) -> &dyn Env;
    /// Sleeps for `time`, counted from the first poll.
    fn sleep(&self, time: Duration) -> PlatformFuture<'_, ()>;
    /// Spawns a task that finishes by itself.
    fn spawn(&self, name: &'static str, task: PlatformFuture<'static, ()>);
    /// Runs `work` on a thread that may block on disk I/O.
    fn run_blocking(
        &self,
        work: Box<dyn FnOnce() + Send>,
    ) -> PlatformFuture<'_, Result<(), PoolClosed>>;
    /// Opens the backup location at `url`.
    fn backup_place(&self, url: &str) -> Result<Location, tinykv_backup::Error>;
    /// Opens the location at `url`, even if the keys cannot be read.
    fn backup_place_without_keys(&self, url: &str) -> Result<Location, tinykv_backup::Error>;
    /// Returns the number of processors.
    fn processors(&self) -> usize;
    /// Returns the counters of processor time, if the system has them.
    fn cpu_counters(&self) -> Option<CpuCounters> {
        None
    }
    /// Returns the function that reads the processor time of its calling thread.
    fn thread_clock(&self) -> fn() -> Duration {
        || Duration::ZERO
    }
}

/// The store's own replicas and engine.
pub trait LocalNode {
    /// Returns the directory of this store's regions.
    fn directory(&self) -> &Directory;
    /// Returns the LSM tree.
    fn lsm(&self) -> &Lsm;
    /// Returns the tree together with the log.
    fn engine(&self) -> &Engine;
    /// Returns the status of each of `groups` that has a peer on this store.
    fn statuses_of<'a>(
        &'a self,
        groups: &'a [GroupId],
    ) -> PlatformFuture<'a, BTreeMap<GroupId, GroupStatus>>;
    /// Proposes a command and waits for its outcome.
    fn propose(
        &self,
        target: RequestTarget,
        command: Command,
    ) -> PlatformFuture<'static, Outcome<Reply>>;
    /// Requests a read index from the group's leader.
    fn read(&self, target: RequestTarget, epoch: RegionEpoch)
    -> PlatformFuture<'_, Outcome<Reply>>;
    /// Sends the directory's queued questions to the other stores.
    fn send_questions(&self);
    /// Asks the group's leader for a membership change, a leadership transfer, a split or a merge.
    fn admin(
        &self,
        group: GroupId,
        action: AdminAction,
        deadline: Duration,
    ) -> PlatformFuture<'_, Outcome<Reply>>;
    /// Creates a peer with its initial state, unless it exists or has existed.
    fn create(&self, birth: BirthParams);
    /// Destroys a peer that was removed from its group. A newer peer of the group is not affected.
    fn destroy(&self, group: GroupId, peer: PeerId);
    /// Returns up to `count_max` tombstones of groups with ids above `above`, in ascending order.
    fn tombstones(
        &self,
        above: GroupId,
        count_max: usize,
    ) -> PlatformFuture<'_, Vec<(GroupId, PeerId)>>;
    /// Removes a tombstone that placement no longer needs.
    fn forget_tombstone(&self, group: GroupId, peer: PeerId);
    /// Refuses the stores that have left, and the older copies of the others.
    fn set_registrations(&self, registrations: Arc<Registrations>);
    /// Returns this store's peers and their epochs, or `None` if the process is shutting down.
    fn peer_digest(&self) -> PlatformFuture<'_, Option<PeerDigest>>;
    /// Returns the latencies of commands and syncs.
    fn latencies(&self) -> &Latencies;
    /// Declares that only peers with ids from `first` upwards are new on this store. After log
    /// damage, no other new peer is trusted.
    fn new_peers_from(&self, first: PeerId);
    /// Returns the unreachable stores for which local peers have messages.
    fn unreachable_stores(&self) -> Vec<Unreachable>;
    /// Returns whether a store is reachable.
    fn is_connected(&self, store: StoreId) -> bool;
    /// Returns whether the disk is nearly full.
    fn disk_is_low(&self) -> bool;
    /// Returns the result of the latest check of the disk.
    fn disk(&self) -> DiskState;
    /// Returns whether the disk has been full for long enough that other stores have taken over
    /// every leadership they can.
    fn is_shortage_lasting(&self) -> bool;
    /// Returns whether the disk has had no room for writes for some time.
    fn is_out_of_space(&self) -> bool;
    /// Returns the number of writes that a full disk or a quota has failed since the start.
    fn no_space_errors(&self) -> u64;
    /// Returns the reason the engine's flushes or compactions are failing, if they are.
    fn maintenance_failure(&self) -> Option<String> {
        None
    }
    /// Returns the duration of the current disk stall, if any.
    fn stalled_for(&self) -> Option<Duration>;
    /// Returns the node's statistics.
    fn stats(&self) -> NodeStats {
        NodeStats::default()
    }
    /// Returns the total time for which each shard has been busy, if that is measured.
    fn shard_busy_times(&self) -> Vec<Duration> {
        Vec::new()
    }
    /// Returns the number of the shard that runs `group`.
    fn shard_of(&self, _group: GroupId) -> usize {
        0
    }
    /// Returns the store's links and readiness.
    fn network(&self) -> Option<pdpb::NetworkStats> {
        None
    }
    /// Limits the bandwidth of snapshots.
    fn limit_snapshots(&self, _bytes_per_second: u64) {}
}

/// Calls to the placement driver and to the leaders of other regions.
pub trait ClusterCalls {
    /// Registers this start of the store.
    fn put_store(&self, store: metapb::Store) -> PlacementFuture<'_, ()>;
    /// Allocates `count` unused ids.
    fn allocate(&self, count: u32) -> PlacementFuture<'_, RangeInclusive<u64>>;
    /// Allocates a new timestamp.
    fn timestamp(&self) -> PlacementFuture<'_, Timestamp>;
    /// Sends the heartbeat of the store.
    fn store_heartbeat(
        &self,
        heartbeat: pdpb::StoreHeartbeatRequest,
    ) -> PlacementFuture<'_, pdpb::StoreHeartbeatResponse>;
    /// Reports this store's lock waits. Returns the deadlocks that must be broken by aborting a
    /// transaction that waits here.
    fn report_lock_waits(
        &self,
        report: placement::ReportLockWaitsRequest,
    ) -> PlacementFuture<'_, Vec<placement::Deadlock>>;
    /// Opens the stream of region heartbeats to the placement leader.
    fn region_heartbeats(
        &self,
        heartbeats: mpsc::Receiver<pdpb::RegionHeartbeatRequest>,
    ) -> PlacementFuture<'_, Orders>;
    /// Returns placement's view of a region, or `None` if the id is unknown.
    fn region(&self, region: GroupId) -> PlacementFuture<'_, Option<metapb::Region>>;
    /// Returns placement's view of the region that contains a routing key, or `None` if it knows
    /// none.
    fn region_at<'a>(&'a self, key: &'a [u8]) -> PlacementFuture<'a, Option<metapb::Region>>;
    /// Allocates ids for the regions and peers of a split. Returns them with the split keys that
    /// placement chose, both in key order.
    fn ask_batch_split<'a>(
        &'a self,
        region: metapb::Region,
        keys: &'a [Bytes],
        reason: pdpb::SplitReason,
    ) -> PlacementFuture<'a, (Vec<pdpb::SplitId>, Vec<Bytes>)>;
    /// Reports all parts of a split that was applied, in key order.
    fn report_batch_split(&self, regions: Vec<metapb::Region>) -> PlacementFuture<'_, ()>;
    /// Sends a request to the leader of the region that contains a transactional key, on any store.
    /// Returns `None` if there is no response by the deadline.
    fn call_leader(
        &self,
        key: Bytes,
        call: RegionCall,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RegionAnswer>>;
    /// Like `call_leader`, but sends a locking request for a raw key.
    fn call_raw_leader(
        &self,
        key: Bytes,
        request: RawLockingRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawLockingResponse>>;
    /// Like `call_raw_leader`, but reads pages or other records for a coordinator.
    fn fetch_pages(
        &self,
        key: Bytes,
        request: RawUnitsRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawUnitsResponse>>;
    /// Like `call_raw_leader`, but reads values with their stamps.
    fn read_stored(
        &self,
        key: Bytes,
        request: RawReadStoredRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawReadStoredResponse>>;
    /// Validates stamps at the replica on `store`, or else at the leader.
    fn validate_at(
        &self,
        store: StoreId,
        key: Bytes,
        request: RawValidateRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawValidateResponse>>;
    /// Returns how many of these sorted raw keys lie in each of their regions. The result may be outdated.
    fn count_by_region(
        &self,
        keys: Vec<Bytes>,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<Vec<usize>>>;
    /// Forgets the placement leader, so that the next call rediscovers it.
    fn forget_leader(&self);

    /// Makes all further calls refuse a placement whose state is older than `mark`.
    fn follow_state(&self, mark: pdpb::StateMark);
}

impl dyn Platform {
    /// Returns the monotonic time that leases and deadlines use.
    pub(crate) fn now(&self) -> Duration {
        self.env().now()
    }

    /// Retries a call until placement responds. Returns `None` if `stop` is requested first.
    pub(crate) async fn retry<'a, T>(
        &'a self,
        stop: &Stop,
        call: impl Fn() -> PlacementFuture<'a, T>,
    ) -> Option<Result<T, CallError>> {
        retry(|time| self.sleep(time), stop, call).await
    }

    /// Returns a group's status, or `None` if it has no peer on this store.
    pub(crate) async fn status(&self, group: GroupId) -> Option<GroupStatus> {
        self.statuses_of(&[group]).await.remove(&group)
    }

    /// Runs `work` on a thread that may block on disk I/O, and returns its result.
    pub(crate) async fn on_pool<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PoolClosed> {
        let (done, result) = oneshot::channel();
        let work = move || {
            let _caller_is_gone = done.send(work());
        };
        self.run_blocking(Box::new(work)).await?;
        result.await.map_err(|_| PoolClosed)
    }
}

/// Retries a call, sleeping between attempts, until it succeeds or fails permanently. Logs the
/// first failure and the recovery. Returns `None` if `stop` is requested first.
pub(crate) async fn retry<'a, 'b, T>(
    sleep: impl Fn(Duration) -> PlatformFuture<'b, ()>,
    stop: &Stop,
    call: impl Fn() -> PlacementFuture<'a, T>,
) -> Option<Result<T, CallError>> {
    let (mut waited, mut met_other_cluster) = (false, false);
    loop {
        let answer = tokio::select! {
            biased;
            answer = call() => answer,
            () = stop.requested() => return None,
        };
        match answer {
            // Another cluster may have placement's address for a while.
            Err(error @ CallError::OtherCluster { .. }) => {
                if !met_other_cluster {
                    tracing::warn!("{error}: check --placement and --data-dir; trying again");
                    (waited, met_other_cluster) = (true, true);
                }
            }
            Err(error) if error.is_temporary() => {
                if !waited {
                    tracing::warn!("{error}; trying again twice a second");
                    waited = true;
                }
            }
            answer => {
                if waited {
                    tracing::info!("the placement driver answers again");
                }
                return Some(answer);
            }
        }
        tokio::select! {
            biased;
            () = stop.requested() => return None,
            () = sleep(RETRY_INTERVAL) => {}
        }
    }
}
