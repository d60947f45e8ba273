//! What a store runs on: clocks, its node, and the placement driver.
//!
//! The process gives it a [`tinykv_node`] and gRPC (`node`), the simulator a simulated host and events.
//! Nothing in [`crate::service`], [`crate::reporting`] and [`crate::splitting`] reads a clock, waits,
//! starts a task or sends by other means, so both run the same code. The futures returned here need no runtime of their own.

mod node;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::BoxStream;
use tinykv_backup::Place;
use tinykv_env::Env;
use tinykv_lsm::Lsm;
use tinykv_node::directory::Directory;
use tinykv_node::handle::Target;
use tinykv_node::pool::PoolClosed;
use tinykv_node::process::Stop;
use tinykv_node::slowness::Latencies;
use tinykv_node::transport::Unreachable;
use tinykv_proto::store::{RawLockingRequest, RawLockingResponse};
use tinykv_proto::{metapb, pdpb, placement, tikvpb};
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{AdminAction, Command, GroupStatus, Outcome, Presence, RegionEpoch, StoreId};
use tinykv_transaction::Timestamp;
use tokio::sync::{mpsc, oneshot};
use tonic::Status;

use crate::command::Reply;
use crate::placement::CallError;

pub(crate) use node::NodePlatform;

/// Something that the platform does, and its result.
pub type PlatformFuture<'a, T> = futures::future::BoxFuture<'a, T>;

/// The answer to a call of the placement driver.
pub type Called<'a, T> = PlatformFuture<'a, Result<T, CallError>>;

/// A call for one region, as clients make it.
pub type RegionCall = tikvpb::batch_commands_request::request::Cmd;

/// The answer to it.
pub type RegionAnswer = tikvpb::batch_commands_response::response::Cmd;

/// What placement sends on the stream of region heartbeats.
pub type Orders = BoxStream<'static, Result<pdpb::RegionHeartbeatResponse, Status>>;

/// Time between two tries of [`insist`].
const TRY_INTERVAL: Duration = Duration::from_millis(500);

/// See the module.
pub trait Platform: Send + Sync {
    /// Clocks, randomness and the data directory.
    fn env(&self) -> &dyn Env;
    /// Ends after `time`, counted from the first poll.
    fn sleep(&self, time: Duration) -> PlatformFuture<'_, ()>;
    /// Starts a task that ends by itself.
    fn spawn(&self, name: &'static str, task: PlatformFuture<'static, ()>);
    /// Runs `work` on a thread that may wait for the disk.
    fn run_blocking(
        &self,
        work: Box<dyn FnOnce() + Send>,
    ) -> PlatformFuture<'_, Result<(), PoolClosed>>;

    /// The regions that live here.
    fn directory(&self) -> &Directory;
    /// The engine.
    fn lsm(&self) -> &Lsm;
    /// The states of those of these groups that live here.
    fn statuses_of<'a>(
        &'a self,
        groups: &'a [GroupId],
    ) -> PlatformFuture<'a, BTreeMap<GroupId, GroupStatus>>;
    /// Proposes a command and waits for its outcome.
    fn propose(&self, target: Target, command: Command) -> PlatformFuture<'_, Outcome<Reply>>;
    /// Asks the leader of a group for leave to read what is applied by now.
    fn read(&self, target: Target, epoch: RegionEpoch) -> PlatformFuture<'_, Outcome<Reply>>;
    /// Asks the leader of a group for a change of membership, a transfer of leadership, a split or a merge.
    fn admin(
        &self,
        group: GroupId,
        action: AdminAction,
        deadline: Duration,
    ) -> PlatformFuture<'_, Outcome<Reply>>;
    /// Destroys a peer that is no member of its group any more; a younger one stays.
    fn destroy(&self, group: GroupId, peer: PeerId);
    /// The first tombstones of groups above this one, ascending.
    fn tombstones(
        &self,
        above: GroupId,
        count_max: usize,
    ) -> PlatformFuture<'_, Vec<(GroupId, PeerId)>>;
    /// Removes a tombstone that placement does not need any more.
    fn forget_tombstone(&self, group: GroupId, peer: PeerId);
    /// The peers that live here and their epochs; `None` when the process goes down.
    fn presence(&self) -> PlatformFuture<'_, Option<Presence>>;
    /// How long commands and syncs take.
    fn latencies(&self) -> &Latencies;
    /// Only peers with ids from this one on are new here; after damage of the log no other newcomer is
    /// trusted.
    fn new_peers_from(&self, first: PeerId);
    /// Stores that peers here have messages for and that cannot be reached.
    fn unreachable(&self) -> Vec<Unreachable>;
    /// Whether a store can be reached.
    fn is_connected(&self, store: StoreId) -> bool;
    /// Whether the disk is nearly full.
    fn disk_is_low(&self) -> bool;
    /// Whether there has been no room for so long that other stores lead by now what they can lead.
    fn shortage_lasts(&self) -> bool;
    /// Whether there has been no room for writes for a while.
    fn is_out_of_space(&self) -> bool;

    /// Returns why the engine's flushes or compactions fail at present.
    fn maintenance_failure(&self) -> Option<String> {
        None
    }
    /// Returns for how long the disk has been stalled, if it is.
    fn stalled_for(&self) -> Option<Duration>;

    /// Registers this start of the store.
    fn put_store(&self, store: metapb::Store) -> Called<'_, ()>;
    /// Ids that were never used before.
    fn allocate(&self, count: u32) -> Called<'_, RangeInclusive<u64>>;
    /// A timestamp that was never given out before.
    fn timestamp(&self) -> Called<'_, Timestamp>;
    /// Sends the heartbeat of the store.
    fn store_heartbeat(
        &self,
        heartbeat: pdpb::StoreHeartbeatRequest,
    ) -> Called<'_, pdpb::StoreHeartbeatResponse>;
    /// Tells who waits for whose locks here. Returns the deadlocks that a transaction is to end which waits here.
    fn report_lock_waits(
        &self,
        report: placement::ReportLockWaitsRequest,
    ) -> Called<'_, Vec<placement::Deadlock>>;
    /// Opens the stream of region heartbeats to the member that leads placement.
    fn region_heartbeats(
        &self,
        heartbeats: mpsc::Receiver<pdpb::RegionHeartbeatRequest>,
    ) -> Called<'_, Orders>;
    /// A region as placement knows it; `None` if it knows none of this id.
    fn region(&self, region: GroupId) -> Called<'_, Option<metapb::Region>>;
    /// The region that holds a routing key as placement knows it; `None` if it knows none.
    fn region_at<'a>(&'a self, key: &'a [u8]) -> Called<'a, Option<metapb::Region>>;
    /// Ids for the regions and peers that a split will make, and the keys at which placement wants it, both
    /// in key order.
    fn ask_batch_split<'a>(
        &'a self,
        region: metapb::Region,
        keys: &'a [Bytes],
        reason: pdpb::SplitReason,
    ) -> Called<'a, (Vec<pdpb::SplitId>, Vec<Bytes>)>;
    /// Reports all parts of a split that was applied, in key order.
    fn report_batch_split(&self, regions: Vec<metapb::Region>) -> Called<'_, ()>;
    /// Has a call for one region answered by the leader of a transactional key, wherever that is. `None`: not
    /// before the deadline.
    fn call_leader(
        &self,
        key: Bytes,
        call: RegionCall,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RegionAnswer>>;
    /// The same for the leader of a raw key.
    fn call_raw_leader(
        &self,
        key: Bytes,
        request: RawLockingRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawLockingResponse>>;
    /// The place of backups at a URL.
    fn backup_place(&self, url: &str) -> Result<Place, tinykv_backup::Error>;

    /// The number of processors.
    fn processors(&self) -> usize;

    /// Forgets which member leads placement, so that the next call looks for it.
    fn forget_leader(&self);
}

impl dyn Platform {
    /// The monotonic clock by which leases and deadlines go.
    pub(crate) fn now(&self) -> Duration {
        self.env().now()
    }

    /// The answer to a call that is made until placement answers; `None` when `stop` was requested before.
    pub(crate) async fn insist<'a, T>(
        &'a self,
        stop: &Stop,
        call: impl Fn() -> Called<'a, T>,
    ) -> Option<Result<T, CallError>> {
        insist(|time| self.sleep(time), stop, call).await
    }

    /// The state of one group; `None` if it does not live here.
    pub(crate) async fn status(&self, group: GroupId) -> Option<GroupStatus> {
        self.statuses_of(&[group]).await.remove(&group)
    }

    /// The result of `work`, which runs on a thread that may wait for the disk.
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

/// Makes a call again and again until placement answers it, one way or the other, and sleeps in between.
/// The first failure and the recovery are logged. `None` when `stop` was requested before.
pub(crate) async fn insist<'a, 'b, T>(
    sleep: impl Fn(Duration) -> PlatformFuture<'b, ()>,
    stop: &Stop,
    call: impl Fn() -> Called<'a, T>,
) -> Option<Result<T, CallError>> {
    let mut waited = false;
    loop {
        let answer = tokio::select! {
            biased;
            answer = call() => answer,
            () = stop.requested() => return None,
        };
        match answer {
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
            () = sleep(TRY_INTERVAL) => {}
        }
    }
}
