//! The simulated platform under a store's production code: a host, and placement across the
//! simulated network.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use tinykv_command::Reply as Applied;
use tinykv_engine::Engine;
use tinykv_env::{Env, SimEnv};
use tinykv_lsm::Lsm;
use tinykv_machine::apply::StoreMachine;
use tinykv_node::handle::RequestTarget;
use tinykv_node::metrics::slowness::Latencies;
use tinykv_node::options::DISK_RESERVE_BYTES;
use tinykv_node::pool::PoolClosed;
use tinykv_node::regions::directory::Directory;
use tinykv_node::storage::reserve::DiskState;
use tinykv_node::transport::{StoreRegistry, Unreachable};
use tinykv_process::identity::{Registrations, StartHistory};
use tinykv_process::version::CLUSTER_VERSION_MAX;
use tinykv_proto::store::{
    RawLockingRequest, RawLockingResponse, RawReadStoredRequest, RawReadStoredResponse,
    RawUnitsRequest, RawUnitsResponse, RawValidateRequest, RawValidateResponse,
};
use tinykv_proto::{metapb, pdpb, placement};
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{
    AdminAction, AdminRequest, BirthParams, Command, Event, GroupStatus, Outcome, PeerDigest,
    Proposal, ReadRequest, RegionEpoch, StoreId,
};
use tinykv_store::context::convert;
use tinykv_store::context::placement::CallError;
use tinykv_store::context::platform::{
    ClusterCalls, LocalNode, Orders, PlacementFuture, PlatformFuture, RegionAnswer, RegionCall,
    Runtime,
};
use tinykv_transaction::Timestamp;
use tokio::sync::mpsc;

use super::super::identities::Identities;
use super::super::observed_machine::ObservedMachine;
use super::super::placement::{Question, Reply};
use super::super::runtime::{Syscall, Syscalls};
use super::super::transactions::RelayedCall;
use super::link::Link;
use super::writes::Writes;
use crate::capacities::Capacities;

/// Timeout of a call to placement, after which the store switches to another member.
const CALL_TIME_MAX: Duration = Duration::from_secs(1);

use crate::archives::{Storage, URL};

/// A slow pool delays one in this many results, by up to `POOL_DELAY_MS_MAX`.
const POOL_DELAY_ONE_IN: u64 = 6;
const POOL_DELAY_MS_MAX: u64 = 80;

/// A stalling pool delays one in this many results, by up to `POOL_STALL_MS_MAX`.
const POOL_STALL_ONE_IN: u64 = 50;
const POOL_STALL_MS_MAX: u64 = 3_000;

/// The simulator's implementation of the store's `Platform`.
pub(super) struct SimPlatform {
    pub(super) syscalls: Arc<Syscalls<ObservedMachine<StoreMachine>>>,
    pub(super) env: SimEnv,
    pub(super) store: StoreId,
    pub(super) identities: Identities,
    pub(super) starts: StartHistory,
    pub(super) directory: Arc<Directory>,
    pub(super) roster: Arc<StoreRegistry>,
    pub(super) engine: Engine,
    pub(super) latencies: Latencies,
    pub(super) link: Arc<Link>,
    pub(super) condition: Mutex<Condition>,
    pub(super) writes: Arc<Writes>,
    pub(super) capacities: Option<Arc<Capacities>>,
    pub(super) backups: tinykv_backup::Location,
    pub(super) archive: Option<Arc<Storage>>,
    /// Whether some results of the pool arrive late, so that other requests overtake them.
    pub(super) has_slow_pool: bool,
    /// The settings that replace placement's in a seed with watchers.
    pub(super) feed_settings: Option<pdpb::FeedSettings>,
}

/// A process's periodically refreshed view of its connections and its disk.
#[derive(Default)]
pub(super) struct Condition {
    pub(super) unreachable: Vec<Unreachable>,
    pub(super) connected: BTreeSet<StoreId>,
    /// The state of the reserve, if the disk has one.
    pub(super) disk: Option<DiskState>,
    pub(super) is_out_of_space: bool,
    pub(super) shortage_lasts: bool,
    pub(super) stalled_for: Option<Duration>,
    /// Whether some results of the pool arrive seconds late.
    pub(super) pool_stalls: bool,
}

impl SimPlatform {
    async fn relay_call<T: Send + 'static>(
        &self,
        deadline: Duration,
        errand: impl FnOnce(tokio::sync::oneshot::Sender<T>) -> RelayedCall + Send,
    ) -> Option<T> {
        tokio::select! {
            biased;
            answer = self.syscalls.invoke(|done| Syscall::CallLeader(errand(done))) => Some(answer),
            () = self.syscalls.sleep(deadline.saturating_sub(self.env.now())) => None,
        }
    }

    pub(super) fn set_condition(&self, condition: Condition) {
        *self
            .condition
            .lock()
            .unwrap_or_else(PoisonError::into_inner) = condition;
    }

    fn condition<T>(&self, look: impl FnOnce(&Condition) -> T) -> T {
        let condition = self.condition.lock();
        look(&condition.unwrap_or_else(PoisonError::into_inner))
    }

    /// Calls the presumed leader of placement.
    fn call<'a, T: Send + 'a>(
        &'a self,
        question: Question,
        read: impl FnOnce(Reply) -> Option<Result<T, CallError>> + Send + 'a,
    ) -> PlacementFuture<'a, T> {
        Box::pin(async move {
            let member = self.link.member().ok_or_else(no_answer)?;
            if self.link.is_outdated(self.env.now()) {
                let members = Question::Members(pdpb::GetMembersRequest::default());
                self.syscalls.push(Syscall::Notify(member, members));
            }
            let answer = self
                .syscalls
                .invoke(move |done| Syscall::Call(member, question, done));
            let reply = tokio::select! {
                biased;
                reply = answer => read(reply),
                () = self.syscalls.sleep(CALL_TIME_MAX) => None,
            };
            reply.unwrap_or_else(|| {
                self.link.skip_member(member);
                Err(no_answer())
            })
        })
    }
}

fn no_answer() -> CallError {
    CallError::Unreachable {
        addresses: String::new(),
        reason: String::new(),
    }
}

/// Returns the response, or an error if its header reports a rejection.
fn check_header<T>(
    header: Option<&pdpb::ResponseHeader>,
    answer: T,
) -> Option<Result<T, CallError>> {
    let error = header.and_then(|header| header.error.as_ref());
    Some(match error {
        None => Ok(answer),
        Some(error) => Err(CallError::Refused {
            kind: error.r#type(),
            message: error.message.clone(),
        }),
    })
}

fn region_from_reply(reply: Reply) -> Option<Result<Option<metapb::Region>, CallError>> {
    match reply {
        Reply::Region(it) => Some(Ok(it.region)),
        _ => None,
    }
}

impl Runtime for SimPlatform {
    fn backup_place_without_keys(
        &self,
        url: &str,
    ) -> Result<tinykv_backup::Location, tinykv_backup::Error> {
        match self.archive.as_ref().filter(|_| url == URL) {
            Some(storage) => Ok(storage.open_without_keys()),
            None => Ok(self.backups.clone()),
        }
    }

    fn backup_place(&self, url: &str) -> Result<tinykv_backup::Location, tinykv_backup::Error> {
        match self.archive.as_ref().filter(|_| url == URL) {
            Some(storage) => storage.open(),
            None => Ok(self.backups.clone()),
        }
    }

    fn processors(&self) -> usize {
        2
    }

    fn env(&self) -> &dyn Env {
        &self.env
    }

    fn sleep(&self, time: Duration) -> PlatformFuture<'_, ()> {
        self.syscalls.sleep(time)
    }

    fn spawn(&self, _name: &'static str, task: PlatformFuture<'static, ()>) {
        let task = match self.writes.current() {
            Some(mark) => self.writes.execute(mark, task),
            None => task,
        };
        self.syscalls.push(Syscall::Spawn(task));
    }

    fn run_blocking(
        &self,
        work: Box<dyn FnOnce() + Send>,
    ) -> PlatformFuture<'_, Result<(), PoolClosed>> {
        work();
        let chance = |one_in| self.env.random_u64().is_multiple_of(one_in);
        let delay_ms_max = if self.condition(|it| it.pool_stalls) && chance(POOL_STALL_ONE_IN) {
            POOL_STALL_MS_MAX
        } else if self.has_slow_pool && chance(POOL_DELAY_ONE_IN) {
            POOL_DELAY_MS_MAX
        } else {
            return Box::pin(std::future::ready(Ok(())));
        };
        let delay = Duration::from_millis(self.env.random_u64() % delay_ms_max);
        Box::pin(self.syscalls.sleep(delay).map(Ok))
    }
}

impl LocalNode for SimPlatform {
    fn directory(&self) -> &Directory {
        &self.directory
    }

    fn lsm(&self) -> &Lsm {
        self.engine.lsm()
    }

    fn engine(&self) -> &Engine {
        &self.engine
    }

    fn statuses_of<'a>(
        &'a self,
        groups: &'a [GroupId],
    ) -> PlatformFuture<'a, BTreeMap<GroupId, GroupStatus>> {
        let groups = groups.to_vec();
        self.syscalls.inspect(move |shard| {
            let status = |group| Some((group, shard.status(group)?));
            groups.into_iter().filter_map(status).collect()
        })
    }

    fn propose(
        &self,
        target: RequestTarget,
        command: Command,
    ) -> PlatformFuture<'static, Outcome<Applied>> {
        let (writes, syscalls) = (Arc::clone(&self.writes), Arc::clone(&self.syscalls));
        let mark = writes.current();
        let event = move |waiter| {
            if let Some(mark) = mark {
                writes.on_proposed(waiter, mark);
            }
            Event::Propose(Proposal {
                group: target.group,
                peer: target.peer,
                term: target.term,
                command,
                deadline: target.deadline,
                answer_by: target.answer_by,
                waiter,
            })
        };
        Box::pin(async move { syscalls.request(event).await })
    }

    fn read(
        &self,
        target: RequestTarget,
        epoch: RegionEpoch,
    ) -> PlatformFuture<'_, Outcome<Applied>> {
        self.syscalls.request(move |waiter| {
            Event::Read(ReadRequest {
                group: target.group,
                peer: target.peer,
                epoch: Some(epoch),
                deadline: target.deadline,
                waiter,
            })
        })
    }

    fn send_questions(&self) {
        self.syscalls.push(Syscall::SendQuestions);
    }

    fn admin(
        &self,
        group: GroupId,
        action: AdminAction,
        deadline: Duration,
    ) -> PlatformFuture<'_, Outcome<Applied>> {
        self.syscalls.request(move |waiter| {
            Event::Admin(AdminRequest {
                group,
                action,
                deadline,
                waiter: Some(waiter),
            })
        })
    }

    fn create(&self, birth: BirthParams) {
        self.syscalls.push(Syscall::Post(Event::Create(birth)));
    }

    fn destroy(&self, group: GroupId, peer: PeerId) {
        let destroy = Event::Destroy { group, peer };
        self.syscalls.push(Syscall::Post(destroy));
    }

    fn tombstones(
        &self,
        above: GroupId,
        count_max: usize,
    ) -> PlatformFuture<'_, Vec<(GroupId, PeerId)>> {
        self.syscalls
            .inspect(move |shard| shard.tombstones(above).take(count_max).collect())
    }

    fn set_registrations(&self, registrations: Arc<Registrations>) {
        self.roster.set_registrations(registrations);
    }

    fn forget_tombstone(&self, group: GroupId, peer: PeerId) {
        let forget = Event::ForgetTombstone { group, peer };
        self.syscalls.push(Syscall::Post(forget));
    }

    fn peer_digest(&self) -> PlatformFuture<'_, Option<PeerDigest>> {
        self.syscalls.inspect(|shard| Some(shard.presence()))
    }

    fn latencies(&self) -> &Latencies {
        &self.latencies
    }

    fn new_peers_from(&self, first: PeerId) {
        self.syscalls
            .push(Syscall::Post(Event::NewPeersFrom(first)));
    }

    fn unreachable_stores(&self) -> Vec<Unreachable> {
        self.condition(|it| it.unreachable.clone())
    }

    fn is_connected(&self, store: StoreId) -> bool {
        self.condition(|it| it.connected.contains(&store))
    }

    fn disk_is_low(&self) -> bool {
        let is_low = self.condition(|it| it.disk.map_or(it.is_out_of_space, |it| it.is_low));
        if is_low && self.writes.current().is_some() {
            self.syscalls
                .push(Syscall::Probe("write_came_to_a_full_disk"));
        }
        is_low
    }

    fn disk(&self) -> DiskState {
        self.condition(|it| it.disk).unwrap_or(DiskState {
            reserve_bytes: DISK_RESERVE_BYTES,
            ..DiskState::default()
        })
    }

    fn is_shortage_lasting(&self) -> bool {
        self.condition(|it| it.shortage_lasts)
    }

    fn stalled_for(&self) -> Option<Duration> {
        self.condition(|it| it.stalled_for)
    }

    /// Placement looks only for an increase, so a stuck log counts as one error.
    fn no_space_errors(&self) -> u64 {
        self.is_out_of_space().into()
    }

    fn is_out_of_space(&self) -> bool {
        self.condition(|it| it.is_out_of_space)
    }
}

impl ClusterCalls for SimPlatform {
    fn put_store(&self, store: metapb::Store) -> PlacementFuture<'_, ()> {
        let request = pdpb::PutStoreRequest {
            store: Some(store),
            cluster_version_max: CLUSTER_VERSION_MAX,
            starts: self.starts.to_proto(),
            ..pdpb::PutStoreRequest::default()
        };
        self.call(Question::PutStore(request), |reply| match reply {
            Reply::StorePut(it) => check_header(it.header.as_ref(), ()),
            _ => None,
        })
    }

    fn allocate(&self, count: u32) -> PlacementFuture<'_, RangeInclusive<u64>> {
        let request = pdpb::AllocIdRequest {
            count,
            ..pdpb::AllocIdRequest::default()
        };
        self.call(Question::FreshId(request), move |reply| match reply {
            Reply::FreshId(it) => {
                check_header(it.header.as_ref(), it.id + 1 - u64::from(count)..=it.id)
            }
            _ => None,
        })
    }

    fn timestamp(&self) -> PlacementFuture<'_, Timestamp> {
        let request = pdpb::TsoRequest {
            count: 1,
            ..pdpb::TsoRequest::default()
        };
        self.call(Question::Timestamps(request), |reply| match reply {
            Reply::Timestamps(it) => check_header(
                it.header.as_ref(),
                convert::timestamp_from_proto(it.timestamp.unwrap_or_default()),
            ),
            _ => None,
        })
    }

    fn store_heartbeat(
        &self,
        mut heartbeat: pdpb::StoreHeartbeatRequest,
    ) -> PlacementFuture<'_, pdpb::StoreHeartbeatResponse> {
        if let Some(capacities) = &self.capacities {
            capacities.fill_in_store(&mut heartbeat, &self.directory);
        }
        self.call(
            Question::StoreHeartbeat(Box::new(heartbeat)),
            |reply| match reply {
                Reply::StoreHeartbeat(mut it) => {
                    it.feeds = it.feeds.map(|sent| self.feed_settings.unwrap_or(sent));
                    check_header(it.header.clone().as_ref(), it)
                }
                _ => None,
            },
        )
    }

    fn report_lock_waits(
        &self,
        report: placement::ReportLockWaitsRequest,
    ) -> PlacementFuture<'_, Vec<placement::Deadlock>> {
        self.call(Question::LockWaits(report), |reply| match reply {
            Reply::Deadlocks(it) => check_header(it.header.as_ref(), it.deadlocks),
            _ => None,
        })
    }

    fn region_heartbeats(
        &self,
        mut heartbeats: mpsc::Receiver<pdpb::RegionHeartbeatRequest>,
    ) -> PlacementFuture<'_, Orders> {
        Box::pin(async move {
            let member = self.link.member().ok_or_else(no_answer)?;
            let syscalls = Arc::clone(&self.syscalls);
            let capacities = self.capacities.clone();
            let send = async move {
                while let Some(mut heartbeat) = heartbeats.recv().await {
                    if let Some(capacities) = &capacities {
                        capacities.fill_in_region(&mut heartbeat);
                    }
                    syscalls.push(Syscall::Notify(
                        member,
                        Question::RegionHeartbeat(heartbeat),
                    ));
                }
            };
            self.syscalls.push(Syscall::Spawn(Box::pin(send)));
            Ok(self.link.open(member))
        })
    }

    fn region(&self, region: GroupId) -> PlacementFuture<'_, Option<metapb::Region>> {
        let request = pdpb::GetRegionByIdRequest {
            region_id: region.0,
            ..pdpb::GetRegionByIdRequest::default()
        };
        self.call(Question::Region(request), region_from_reply)
    }

    fn region_at<'a>(&'a self, key: &'a [u8]) -> PlacementFuture<'a, Option<metapb::Region>> {
        let request = pdpb::GetRegionRequest {
            region_key: key.to_vec().into(),
            ..pdpb::GetRegionRequest::default()
        };
        self.call(Question::Locate(request), region_from_reply)
    }

    fn ask_batch_split<'a>(
        &'a self,
        region: metapb::Region,
        keys: &'a [Bytes],
        reason: pdpb::SplitReason,
    ) -> PlacementFuture<'a, (Vec<pdpb::SplitId>, Vec<Bytes>)> {
        let request = pdpb::AskBatchSplitRequest {
            region: Some(region),
            split_count: u32::try_from(keys.len()).unwrap_or(u32::MAX),
            split_keys: keys.to_vec(),
            reason: reason.into(),
            ..pdpb::AskBatchSplitRequest::default()
        };
        self.call(Question::SplitIds(request), |reply| match reply {
            Reply::SplitIds(it) => check_header(it.header.as_ref(), (it.ids, it.split_keys)),
            _ => None,
        })
    }

    fn report_batch_split(&self, regions: Vec<metapb::Region>) -> PlacementFuture<'_, ()> {
        let request = pdpb::ReportBatchSplitRequest {
            regions,
            ..pdpb::ReportBatchSplitRequest::default()
        };
        self.call(Question::Split(request), |reply| match reply {
            Reply::Done => Some(Ok(())),
            _ => None,
        })
    }

    fn call_leader(
        &self,
        key: Bytes,
        call: RegionCall,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RegionAnswer>> {
        Box::pin(self.relay_call(deadline, |done| {
            RelayedCall::Transactional(key, Box::new(call), done)
        }))
    }

    fn call_raw_leader(
        &self,
        key: Bytes,
        request: RawLockingRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawLockingResponse>> {
        let limit = deadline.saturating_sub(self.env.now());
        Box::pin(self.relay_call(deadline, move |done| {
            RelayedCall::Raw(key, Box::new(request), limit, done)
        }))
    }

    fn fetch_pages(
        &self,
        key: Bytes,
        request: RawUnitsRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawUnitsResponse>> {
        let limit = deadline.saturating_sub(self.env.now());
        Box::pin(self.relay_call(deadline, move |done| {
            RelayedCall::Pages(key, Box::new(request), limit, done)
        }))
    }

    fn read_stored(
        &self,
        key: Bytes,
        request: RawReadStoredRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawReadStoredResponse>> {
        Box::pin(self.relay_call(deadline, |done| {
            RelayedCall::ReadStored(key, Box::new(request), done)
        }))
    }

    fn validate_at(
        &self,
        store: StoreId,
        key: Bytes,
        request: RawValidateRequest,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<RawValidateResponse>> {
        let limit = deadline.saturating_sub(self.env.now());
        Box::pin(self.relay_call(deadline, move |done| {
            RelayedCall::Validate(store, key, Box::new(request), limit, done)
        }))
    }

    fn count_by_region(
        &self,
        keys: Vec<Bytes>,
        deadline: Duration,
    ) -> PlatformFuture<'_, Option<Vec<usize>>> {
        Box::pin(self.relay_call(deadline, |done| RelayedCall::CountByRegion(keys, done)))
    }

    /// Does nothing, because the next failed call switches to another member.
    fn forget_leader(&self) {}

    fn follow_state(&self, mark: pdpb::StateMark) {
        self.identities.set_mark(self.store, mark);
    }
}
