//! A simulated store: a [`Host`] of regions that runs the production code for reporting to
//! placement ([`running`]) and serving clients ([`calls`]).

mod calls;
mod gc;
mod link;
mod overload;
mod platform;
mod redis_port;
mod running;
mod space;
mod writes;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_machine::apply::StoreMachine;
use tinykv_node::storage::leader_priority::ShortageDetector;
use tinykv_process::identity::Role;
use tinykv_proto::metapb;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{AdminAction, AdminRequest, Event, Region, StoreId, WaiterId};
use tinykv_store::context::StoreContext;
use tinykv_store::raw::expiry;
use tinykv_store::regions::reporting::orphans::is_orphan;
use tinykv_store::regions::reporting::rebuild::RebuildService;
use tinykv_store::regions::splitting::{SplitPoints, SplitReason};
use tinykv_transaction::Timestamp;

use self::gc::GcState;
use self::link::Link;
use self::running::RunningStore;
use super::client::AttemptId;
use super::event::Context;
use super::host::{Host, HostError, Work};
use super::observed_machine::ObservedMachine;
use super::placement::{Contacts, Reply};
use super::process::{AnyHost, Process};
use super::runtime::set_clocks;

pub(super) use self::space::shortage;

/// The interval at which a process checks its own condition.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A leader's time limit for an order from the simulator.
const ORDER_TIME_MAX: Duration = Duration::from_secs(2);

/// One store of the cluster.
pub(super) struct Store {
    pub(super) host: Host<ObservedMachine<StoreMachine>>,
    /// Client writes that the shard has yet to answer.
    writes: BTreeMap<WaiterId, AttemptId>,
    /// The connection to placement, if the cluster has a placement group.
    link: Arc<Link>,
    /// The production services, present while the process runs.
    life: Option<RunningStore>,
    is_bootstrapped: bool,
    /// Whether placement removed the store, and its process has exited permanently.
    pub(super) has_left: bool,
    /// Whether the simulator has reported which peers were created after the log was damaged.
    knows_new_peers: bool,
    shortage: ShortageDetector,
    collection: Arc<GcState>,
}

impl Store {
    /// Creates a store that reports to the given placement members.
    pub(super) fn new(host: Host<ObservedMachine<StoreMachine>>, members: Contacts) -> Store {
        Store {
            host,
            writes: BTreeMap::new(),
            link: Arc::new(Link::new(members)),
            life: None,
            is_bootstrapped: false,
            has_left: false,
            knows_new_peers: false,
            shortage: shortage(),
            collection: Arc::default(),
        }
    }

    /// Delivers the shard's responses, and runs the store's tasks until all are blocked.
    fn run_until_blocked(&mut self, context: &mut Context) -> Result<(), HostError> {
        let Some(running) = &mut self.host.running else {
            return Ok(());
        };
        let changed = std::mem::take(&mut running.changed);
        for (waiter, outcome) in std::mem::take(&mut running.outcomes) {
            self.on_outcome(context, waiter, &outcome);
        }
        let Some(life) = &mut self.life else {
            return Ok(());
        };
        for group in changed {
            life.reporting.changed_regions.mark_changed(group);
        }
        if let Some(failure) = life.run(context, &mut self.host) {
            context.trace(format_args!("store {} leaves: {failure}", self.host.id));
            // A delayed heartbeat can make a replaced store look alive. The supervisor tries again.
            if failure.to_string().contains("belongs to store") {
                return Err(HostError::OutOfResources);
            }
            context.report.probe("store_left");
            self.has_left = true;
        }
        if let Some(problem) = life.runtime.problem.take() {
            return Err(self.host.failure(&problem));
        }
        for (waiter, mark) in life.platform.writes.take_proposed() {
            let proposed = context.proposed_writes.on_proposed(mark);
            proposed.map_err(HostError::Violation)?;
            self.writes.insert(waiter, mark);
        }
        if self.host.computer.env.is_stopped() {
            Err(HostError::Crashed)
        } else {
            Ok(())
        }
    }

    /// Starts reporting to the bootstrapped cluster, now and after every restart.
    pub(super) fn join(&mut self, context: &mut Context) -> Result<(), HostError> {
        self.is_bootstrapped = true;
        if let Some(life) = &mut self.life
            && !self.link.is_empty()
        {
            life.join(
                context.addresses.of(self.host.id),
                self.host.config.log_was_damaged,
            );
        }
        self.run_until_blocked(context)
    }

    /// Handles a response or order from a placement member.
    pub(super) fn on_placement_response(
        &mut self,
        context: &mut Context,
        by: StoreId,
        call: u64,
        reply: Reply,
    ) -> Result<(), HostError> {
        match (reply, &mut self.life) {
            (Reply::Members(members), _) => self.link.on_response(&members),
            (Reply::Order(order), _) => self.link.on_order(by, order),
            (Reply::Failed { .. }, _) if call == 0 => self.link.skip_member(by),
            (reply, Some(life)) => life.runtime.on_reply(call, reply),
            (_, None) => {}
        }
        self.run_until_blocked(context)
    }

    /// Handles a broken connection to a placement member.
    pub(super) fn on_member_gone(
        &mut self,
        context: &mut Context,
        member: StoreId,
    ) -> Result<(), HostError> {
        self.link.skip_member(member);
        if let Some(life) = &mut self.life {
            life.runtime.on_member_gone(member);
        }
        self.run_until_blocked(context)
    }

    /// Sets the list of placement members, as the store's settings would.
    pub(super) fn set_contacts(&mut self, members: Vec<StoreId>) {
        self.link.set_members(members);
    }

    /// Returns the running process's service for rebuilding placement.
    pub(super) fn rebuild_service(&self, context: &Context) -> Option<RebuildService> {
        set_clocks(context, &self.host);
        Some(RebuildService(StoreContext::clone(
            &self.life.as_ref()?.reporting,
        )))
    }

    /// Requests a split of the region at `keys`, with ids allocated by placement.
    pub(super) fn request_split(&mut self, region: &Region, keys: Vec<Bytes>) {
        let Some(life) = &mut self.life else {
            return;
        };
        let splitter = Arc::clone(&life.reporting.splitter);
        let (group, epoch) = (region.id, region.epoch);
        life.runtime.spawn(async move {
            let (places, reason) = (SplitPoints::At(keys), SplitReason::Admin);
            if let Err(problem) = splitter.split(group, Some(epoch), places, reason).await {
                splitter.log_failure(group, &problem);
            }
        });
    }

    /// Sends an admin request from the simulator directly to the shard, bypassing placement.
    pub(super) fn admin(&mut self, context: &mut Context, group: GroupId, action: AdminAction) {
        let request = AdminRequest {
            group,
            action,
            deadline: self.host.local_time(context) + ORDER_TIME_MAX,
            waiter: self.host.next_waiter_id(),
        };
        self.host.post(context, Event::Admin(request));
    }

    /// Returns whether the store needs to learn which peers are new. This is the case if log damage
    /// may have erased peers, and neither placement nor the simulator has supplied that
    /// information.
    pub(super) fn wants_new_peers(&self) -> bool {
        let is_alone = self.life.is_some() && (self.link.is_empty() || !self.is_bootstrapped);
        is_alone && !self.knows_new_peers && self.host.config.log_was_damaged
    }

    pub(super) fn on_new_peers(&mut self, context: &mut Context, first: PeerId) {
        self.knows_new_peers = true;
        self.host.post(context, Event::NewPeersFrom(first));
    }

    /// Destroys a leaderless peer if `known`, the region's current state, shows that it is an
    /// orphan. The simulator calls this in clusters without placement.
    pub(super) fn on_orphan(
        &mut self,
        context: &mut Context,
        group: GroupId,
        known: &metapb::Region,
    ) {
        let Some(running) = self.host.running.as_ref() else {
            return;
        };
        let version_here = |other| {
            let status = running.shards.status(other)?;
            Some(status.state.map_or(0, |state| state.region.epoch.version))
        };
        if let Some(status) = running.shards.status(group)
            && status.raft.leader.is_none()
            && is_orphan(group, &status, known, version_here)
        {
            let peer = status.peer.id;
            self.host.post(context, Event::Destroy { group, peer });
        }
    }

    /// Runs the periodic check of the process's condition, and schedules the next one.
    fn check_condition(&mut self, context: &mut Context) {
        let interval = self.host.computer.clock.true_time(CHECK_INTERVAL);
        context.after(interval, self.host.id, self.host.life, Work::Report);
        self.host.check_space(context, &mut self.shortage);
        self.refresh_gc(context);
        if let Some(life) = &mut self.life {
            life.refresh_condition(context, &self.host, &self.shortage);
            if life.reporting.cluster.resolved_locally() > Timestamp::ZERO {
                context.report.probe("history_cleared");
            }
        }
    }
}

impl Process for Store {
    fn host(&mut self) -> &mut dyn AnyHost {
        &mut self.host
    }

    fn start(&mut self, context: &mut Context) -> Result<(), HostError> {
        self.writes.clear();
        self.life = None;
        self.knows_new_peers = false;
        self.shortage = shortage();
        self.reset_gc();
        self.host.open_directory(Role::Store)?;
        self.host.establish();
        self.host
            .start(context, || Box::new(|_| ObservedMachine(StoreMachine)))?;
        let running = self.host.running.as_ref();
        self.life = running.map(|it| RunningStore::new(&self.host, it, &self.link, context));
        if let Some(life) = &mut self.life {
            life.runtime.spawn(expiry::run(
                (*life.reporting).clone(),
                Arc::clone(&self.collection.expiry),
            ));
        }
        context.after(CHECK_INTERVAL, self.host.id, self.host.life, Work::Report);
        if self.is_bootstrapped {
            self.join(context)
        } else {
            self.run_until_blocked(context)
        }
    }

    fn work(&mut self, context: &mut Context, work: Work) -> Result<(), HostError> {
        match work {
            Work::Report => self.check_condition(context),
            Work::Timer(number) => {
                let life = self.life.as_mut();
                if !life.is_some_and(|life| life.runtime.on_timer(number)) {
                    return Ok(());
                }
            }
            Work::Maintenance => {
                self.host.work(context, Work::Maintenance)?;
                self.check_gc(context)?;
            }
            work => self.host.work(context, work)?,
        }
        self.run_until_blocked(context)
    }

    fn end(&mut self) {
        self.life = None;
    }
}

/// Returns the id of the store at `index`. Its first address derives from this id.
pub(super) fn store_id(index: usize) -> StoreId {
    StoreId(FIRST_STORE + index as u64)
}

/// Returns a store's first address.
pub(super) fn address(store: StoreId) -> String {
    format!("127.0.0.1:{store}")
}

/// The id of the first store, as placement allocates it.
pub(super) const FIRST_STORE: u64 = 1_000;
