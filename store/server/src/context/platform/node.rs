//! The platform of a real process: a node, the operating system and gRPC.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use tinykv_backup::Location;
use tinykv_client::LeaderCalls;
use tinykv_command::Reply;
use tinykv_engine::Engine;
use tinykv_env::Env;
use tinykv_lsm::Lsm;
use tinykv_machine::apply::StoreMachine;
use tinykv_node::handle::{NodeHandle, NodeStats, RequestTarget};
use tinykv_node::metrics::slowness::Latencies;
use tinykv_node::pool::PoolClosed;
use tinykv_node::readiness::Readiness;
use tinykv_node::regions::directory::Directory;
use tinykv_node::storage::reserve::DiskState;
use tinykv_node::transport::Unreachable;
use tinykv_process::cpu::CpuCounters;
use tinykv_process::identity::Registrations;
use tinykv_process::spawn::Tasks;
use tinykv_proto::store::{
    RawLockingRequest, RawLockingResponse, RawReadStoredRequest, RawReadStoredResponse,
    RawUnitsRequest, RawUnitsResponse, RawValidateRequest, RawValidateResponse,
};
use tinykv_proto::{metapb, pdpb, placement};
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{
    AdminAction, BirthParams, Command, GroupStatus, Outcome, PeerDigest, RegionEpoch, StoreId,
};
use tinykv_transaction::Timestamp;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::{
    ClusterCalls, LocalNode, Orders, PlacementFuture, PlatformFuture, RegionAnswer, RegionCall,
    Runtime,
};
use crate::context::placement::Placement;

/// The platform implementation of a real store process.
pub(crate) struct NodePlatform {
    pub(crate) node: NodeHandle<StoreMachine>,
    pub(crate) env: Arc<dyn Env>,
    pub(crate) placement: Arc<Placement>,
    /// Sends requests to region leaders on any store.
    pub(crate) leaders: Arc<LeaderCalls>,
    /// Runs the tasks of the store.
    pub(crate) tasks: Tasks,
}

impl Runtime for NodePlatform {
    fn backup_place(&self, url: &str) -> Result<Location, tinykv_backup::Error> {
        Location::open(url)
    }

    fn backup_place_without_keys(&self, url: &str) -> Result<Location, tinykv_backup::Error> {
        Location::open_without_keys(url)
    }

    fn processors(&self) -> usize {
        std::thread::available_parallelism().map_or(1, usize::from)
    }

    fn cpu_counters(&self) -> Option<CpuCounters> {
        CpuCounters::read()
    }

    fn thread_clock(&self) -> fn() -> Duration {
        tinykv_lua::thread_time
    }

    fn env(&self) -> &dyn Env {
        self.env.as_ref()
    }

    fn sleep(&self, time: Duration) -> PlatformFuture<'_, ()> {
        Box::pin(async move { tokio::time::sleep(time).await })
    }

    fn spawn(&self, name: &'static str, task: PlatformFuture<'static, ()>) {
        self.tasks.spawn(name, task);
    }

    fn run_blocking(
        &self,
        work: Box<dyn FnOnce() + Send>,
    ) -> PlatformFuture<'_, Result<(), PoolClosed>> {
        Box::pin(self.node.pool().run(work))
    }
}

impl LocalNode for NodePlatform {
    fn directory(&self) -> &Directory {
        self.node.directory()
    }

    fn engine(&self) -> &Engine {
        self.node.engine()
    }

    fn lsm(&self) -> &Lsm {
        self.node.lsm()
    }

    fn statuses_of<'a>(
        &'a self,
        groups: &'a [GroupId],
    ) -> PlatformFuture<'a, BTreeMap<GroupId, GroupStatus>> {
        Box::pin(self.node.statuses_of(groups))
    }

    fn propose(
        &self,
        target: RequestTarget,
        command: Command,
    ) -> PlatformFuture<'static, Outcome<Reply>> {
        let node = self.node.clone();
        Box::pin(async move { node.propose(target, command).await })
    }

    fn read(
        &self,
        target: RequestTarget,
        epoch: RegionEpoch,
    ) -> PlatformFuture<'_, Outcome<Reply>> {
        Box::pin(self.node.read(target, Some(epoch)))
    }

    fn send_questions(&self) {
        self.node.send_questions();
    }

    fn admin(
        &self,
        group: GroupId,
        action: AdminAction,
        deadline: Duration,
    ) -> PlatformFuture<'_, Outcome<Reply>> {
        Box::pin(self.node.admin(group, action, deadline))
    }

    fn create(&self, birth: BirthParams) {
        self.node.create(birth);
    }

    fn destroy(&self, group: GroupId, peer: PeerId) {
        self.node.destroy(group, peer);
    }

    fn tombstones(
        &self,
        above: GroupId,
        count_max: usize,
    ) -> PlatformFuture<'_, Vec<(GroupId, PeerId)>> {
        Box::pin(self.node.tombstones(above, count_max))
    }

    fn forget_tombstone(&self, group: GroupId, peer: PeerId) {
        self.node.forget_tombstone(group, peer);
    }

    fn peer_digest(&self) -> PlatformFuture<'_, Option<PeerDigest>> {
        Box::pin(self.node.peer_digest())
    }

    fn latencies(&self) -> &Latencies {
        self.node.latencies()
    }

    fn new_peers_from(&self, first: PeerId) {
        self.node.new_peers_from(first);
    }

    fn unreachable_stores(&self) -> Vec<Unreachable> {
        self.node.unreachable_stores()
    }

    fn is_connected(&self, store: StoreId) -> bool {
        self.node.is_connected(store)
    }

    fn disk_is_low(&self) -> bool {
        self.node.disk_is_low()
    }

    fn disk(&self) -> DiskState {
        self.node.disk()
    }

    fn is_shortage_lasting(&self) -> bool {
        self.node.is_shortage_lasting()
    }

    fn stats(&self) -> NodeStats {
        self.node.stats()
    }

    fn shard_busy_times(&self) -> Vec<Duration> {
        self.node.shard_busy_times()
    }

    fn shard_of(&self, group: GroupId) -> usize {
        self.node.shard_of(group)
    }

    fn network(&self) -> Option<pdpb::NetworkStats> {
        let links = self
            .node
            .round_trips()
            .into_iter()
            .map(|(store, time)| pdpb::Link {
                store_id: store.0,
                round_trip_us: time.as_micros() as u64,
            });
        Some(pdpb::NetworkStats {
            links: links.collect(),
            relayed: self.placement.credentials().relayed(),
            elections: self.node.stats().elections,
            not_ready: match self.node.readiness() {
                Readiness::Ready => String::new(),
                unready => unready.to_string(),
            },
        })
    }

    fn set_registrations(&self, registrations: Arc<Registrations>) {
        self.node.set_registrations(registrations);
    }

    fn limit_snapshots(&self, bytes_per_second: u64) {
        self.node.limit_snapshots(bytes_per_second);
    }

    fn stalled_for(&self) -> Option<Duration> {
        self.node.stalled_for()
    }

    fn no_space_errors(&self) -> u64 {
        self.node.no_space_errors()
    }

    fn is_out_of_space(&self) -> bool {
        self.node.is_out_of_space()
    }

    fn maintenance_failure(&self) -> Option<String> {
        self.node.maintenance_failure()
    }
}

impl ClusterCalls for NodePlatform {
    fn put_store(&self, store: metapb::Store) -> PlacementFuture<'_, ()> {
        Box::pin(self.placement.put_store(store))
    }

    fn allocate(&self, count: u32) -> PlacementFuture<'_, RangeInclusive<u64>> {
        Box::pin(self.placement.allocate(count))
    }

    fn timestamp(&self) -> PlacementFuture<'_, Timestamp> {
        Box::pin(self.placement.timestamp())
    }

    fn store_heartbeat(
        &self,
        heartbeat: pdpb::StoreHeartbeatRequest,
    ) -> PlacementFuture<'_, pdpb::StoreHeartbeatResponse> {
        Box::pin(self.placement.store_heartbeat(heartbeat))
    }

    fn report_lock_waits(
        &self,
        report: placement::ReportLockWaitsRequest,
    ) -> PlacementFuture<'_, Vec<placement::Deadlock>> {
        Box::pin(self.placement.report_lock_waits(report))
    }

    fn region_heartbeats(
        &self,
        heartbeats: mpsc::Receiver<pdpb::RegionHeartbeatRequest>,
    ) -> PlacementFuture<'_, Orders> {
        let placement = Arc::clone(&self.placement);
        let heartbeats = ReceiverStream::new(heartbeats).map(move |mut heartbeat| {
            heartbeat.header = Some(placement.header());
            heartbeat
        });
        Box::pin(async move { Ok(self.placement.region_heartbeats(heartbeats).await?.boxed()) })
    }

    fn region(&self, region: GroupId) -> PlacementFuture<'_, Option<metapb::Region>> {
        Box::pin(self.placement.region(region.0))
    }

    fn region_at<'a>(&'a self, key: &'a [u8]) -> PlacementFuture<'a, Option<metapb::Region>> {
        Box::pin(self.placement.region_at(key))
    }

    fn ask_batch_split<'a>(
        &'a self,
        region: metapb::Region,
        keys: &'a [Bytes],
        reason: pdpb::SplitReason,
    ) -> PlacementFuture<'a, (Vec<pdpb::SplitId>, Vec<Bytes>)> {
        Box::pin(self.placement.ask_batch_split(region, keys, reason))
    }

    fn report_batch_split(&self, regions: Vec<metapb::Region>) -> PlacementFuture<'_, ()> {
        Box::pin(self.placement.report_batch_split(regions))
    }

    fn call_leader(
        &self,
        key: Bytes,
        call: RegionCall,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RegionAnswer>> {
        let patience = deadline.saturating_sub(self.env.now());
        Box::pin(self.leaders.call(key, call, patience))
    }

    fn call_raw_leader(
        &self,
        key: Bytes,
        request: RawLockingRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawLockingResponse>> {
        let patience = deadline.saturating_sub(self.env.now());
        Box::pin(self.leaders.call_raw(key, request, patience))
    }

    fn fetch_pages(
        &self,
        key: Bytes,
        request: RawUnitsRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawUnitsResponse>> {
        let patience = deadline.saturating_sub(self.env.now());
        Box::pin(self.leaders.fetch_pages(key, request, patience))
    }

    fn read_stored(
        &self,
        key: Bytes,
        request: RawReadStoredRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawReadStoredResponse>> {
        let patience = deadline.saturating_sub(self.env.now());
        Box::pin(self.leaders.read_stored(key, request, patience))
    }

    fn validate_at(
        &self,
        store: StoreId,
        key: Bytes,
        request: RawValidateRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawValidateResponse>> {
        let patience = deadline.saturating_sub(self.env.now());
        let store = tinykv_client::routing::StoreId(store.0);
        Box::pin(self.leaders.validate_at(store, key, request, patience))
    }

    fn count_by_region(
        &self,
        keys: Vec<Bytes>,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<Vec<usize>>> {
        let patience = deadline.saturating_sub(self.env.now());
        Box::pin(self.leaders.count_by_region(keys, patience))
    }

    fn follow_state(&self, mark: pdpb::StateMark) {
        self.placement.follow_state(mark);
    }

    fn forget_leader(&self) {
        self.placement.forget_leader();
    }
}
