//! The simulated platform under a store's production code: a host, and placement across the
//! simulated network.

mod cluster_calls;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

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
use tinykv_proto::pdpb;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{
    AdminAction, AdminRequest, BirthParams, Command, Event, GroupStatus, Outcome, PeerDigest,
    Proposal, ReadRequest, RegionEpoch, StoreId,
};
use tinykv_store::context::platform::{LocalNode, PlatformFuture, Runtime};

use super::super::identities::Identities;
use super::super::observed_machine::ObservedMachine;
use super::super::runtime::{Syscall, Syscalls};
use super::link::Link;
use super::writes::Writes;
use crate::archives::{Storage, URL};
use crate::capacities::Capacities;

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
