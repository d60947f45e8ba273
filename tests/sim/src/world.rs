//! Runs one seed from start to finish: the cluster, its clients and its faults.

mod accidents;
mod admin_call;
mod bootstrap;
mod clients;
mod convergence;
mod creation;
mod drill;
mod faults;
mod focus;
mod hosts;
mod members;
mod network_drill;
mod pin_drill;
mod placement;
mod plots;
mod rebuild;
mod rot_drill;
mod salvage;
mod script;
mod search;
mod sites;
mod size;
mod space;
mod space_drill;
mod standby;
mod stops;
mod tail_drill;
mod topology;
mod transactions;
mod wipes;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_env::CrashMode;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{Event, Heartbeat, SnapshotSend, StoreId};

use tinykv_checker::{self as checker, Operation, Violation};

use super::Outcome;
use super::addresses::Listener;
use super::client::{Client, Packet};
use super::event::{Context, SimEvent};
use super::faults::Plan;
use super::host::{DataLossFault, HostError, Work};
use super::placement::{Contacts, Member};
use super::process::{AnyHost, Process};
use super::setup::Setup;
use super::store::{FIRST_STORE, Store};
use super::transactions::Bank;
use super::workload::Workload;

use self::accidents::Accidents;
use self::bootstrap::{BootstrapState, Ids};
use self::convergence::{LIVENESS_LIMIT, LivenessPhase};
use self::drill::Drill;
use self::members::Newcomer;
use self::network_drill::NetworkDrill;
use self::pin_drill::PinDrill;
use self::rebuild::RebuildPhase;
use self::rot_drill::RotDrill;
use self::script::Script;
use self::size::Size;
use self::tail_drill::TailDrill;

#[cfg(test)]
pub(super) use self::sites::table_seeds;

/// Minimum number of successful operations for a run to be meaningful.
const SUCCEEDED_MIN: u64 = 9;

/// Time limit for bootstrapping a cluster on a fault-free network.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(10);

/// Maximum number of events in a run, far above what the longest run needs.
const EVENTS_MAX: u64 = 5_000_000;

/// The complete state of one run.
pub(super) struct World {
    context: Context,
    stores: Vec<Store>,
    /// The placement group. Empty in seeds where the simulator does placement's work.
    members: Vec<Member>,
    /// Processes that were started to join the placement group.
    newcomers: Vec<Newcomer>,
    /// Members whose removal was requested.
    removals_of_members: Vec<PeerId>,
    /// Each client's view of the placement group, by client number.
    contacts: Vec<Contacts>,
    clients: Vec<Client>,
    /// The transactional clients. The bank's client number follows that of the last ordinary
    /// client.
    bank: Option<Bank>,
    workload: Box<dyn Workload>,
    plan: Plan,
    /// The slow-disk drill, which replaces the fault plan and the workload in some seeds.
    drill: Option<Drill>,
    /// The network drill, which replaces the fault plan in some seeds.
    network_drill: Option<NetworkDrill>,
    /// Whether every process loses its volume in this seed.
    has_wipes: bool,
    /// Whether each pause is a long stop of a leader.
    stops_leaders: bool,
    /// The progress of a seed that loses placement.
    rebuild: Option<RebuildPhase>,
    /// The rot drill, which replaces the fault plan in some seeds.
    rot_drill: Option<RotDrill>,
    /// The pin drill, if the seed is one.
    pin_drill: Option<PinDrill>,
    /// The drill of the log's tail, which replaces the fault plan in some seeds.
    tail_drill: Option<TailDrill>,
    /// The accidents and remedies that remain. Most seeds have none.
    script: Script,
    accidents: Accidents,
    /// The stopped processes whose hosts neither reset nor refuse connections.
    vanished: BTreeSet<StoreId>,
    /// All keys of the run.
    keys: Vec<String>,
    ids: Ids,
    bootstrap: BootstrapState,
    setup: Setup,
    size: Size,
    /// Each region's membership version when a peer's removal was last requested. While the region
    /// remains at that version, it may be about to lose a voter.
    removals: BTreeMap<GroupId, u64>,
    /// Number of scheduled faults that have come due.
    faults_due: u64,
    /// Number of further faults that may be injected.
    faults_left: u64,
    history: Vec<Operation>,
    /// Number of writes in the liveness phase.
    last_writes: u64,
    safety_until: Duration,
    /// The progress and deadline of the liveness phase, set once the faults are healed.
    healed: Option<LivenessPhase>,
    /// The seed, if it runs two sites instead of this cluster.
    sites_seed: Option<u64>,
}

impl World {
    /// Runs the seed from the bootstrap to the final checks. Returns the first violation, if any.
    pub(super) fn run(&mut self) -> Option<String> {
        if let Some(seed) = self.sites_seed {
            return sites::run(self, seed).err();
        }
        self.run_events()
            .err()
            .or_else(|| self.check_run().err())
            .or_else(|| self.run_standby().err())
    }

    /// Consumes the world and returns the run's outcome.
    pub(super) fn into_outcome(self, violation: Option<String>) -> Outcome {
        let mut report = self.context.report;
        // A standby has no clients, so only the time of its primary counts.
        if report.simulated.is_zero() {
            report.simulated = self.context.schedule.now();
        }
        if self.context.network.replayed > 0 {
            report.probe("replayed");
        }
        report.trace_hash = self.context.trace.hash();
        Outcome {
            report,
            violation,
            trace: self.context.trace.text().map(str::to_owned),
            faults_due: self.faults_due,
        }
    }

    fn run_events(&mut self) -> Result<(), String> {
        self.start_bootstrap()?;
        loop {
            if self.healed.is_none() && self.context.now() >= self.safety_until {
                if !self.bootstrap.is_done() {
                    return Err(format!("not founded within {BOOTSTRAP_TIMEOUT:?}"));
                }
                self.heal()?;
            }
            let until = match self.healed {
                None => self.safety_until,
                Some(_) => self.safety_until + LIVENESS_LIMIT + Duration::from_secs(1),
            };
            let Some(event) = self.context.schedule.next(until) else {
                if self.healed.is_some() {
                    return Err("nothing happens any more".to_owned());
                }
                continue;
            };
            self.context.report.events += 1;
            if self.context.report.events > EVENTS_MAX {
                return Err(format!("more than {EVENTS_MAX} events: it runs in circles"));
            }
            self.on_event(event)?;
            self.run_relayed_calls();
            self.run_connections()?;
            self.race_with_cut();
            if self
                .healed
                .as_ref()
                .is_some_and(LivenessPhase::has_converged)
            {
                return Ok(());
            }
        }
    }

    fn check_run(&mut self) -> Result<(), String> {
        let succeeded = self.context.report.succeeded;
        if succeeded < SUCCEEDED_MIN {
            return Err(format!(
                "it proves little: {succeeded} operations succeeded"
            ));
        }
        if let Some(feeds) = &self.context.feeds {
            feeds.check()?;
        }
        if let Some(bank) = &self.bank {
            self.history.extend(bank.check()?);
            for probe in bank.take_probes() {
                self.context.report.probe(probe);
            }
        }
        let losses = self.context.invariants.losses.iter();
        let earlier: Vec<_> = losses.map(|it| it.divide(&mut self.history)).collect();
        let checked = earlier
            .iter()
            .chain([&self.history])
            .try_for_each(|it| checker::check(it).map(drop));
        checked.map_err(|violation| match violation {
            Violation::Torn(_) => format!("C4: {violation}"),
            _ => format!("C1: {violation}"),
        })
    }

    fn on_event(&mut self, event: SimEvent) -> Result<(), String> {
        match event {
            _ if self.is_lost_in_stop(&event) => {}
            SimEvent::Work { at, life, work } => self.work(at, life, work)?,
            SimEvent::Arrive { at, work } => {
                let life = self.host(at).life();
                self.work(at, life, work)?;
            }
            SimEvent::Deliver { envelope } => {
                let (host, context) = self.host_and_context(envelope.to);
                host.deliver(context, &envelope);
            }
            SimEvent::StoreHeartbeat {
                to,
                from,
                heartbeat,
            } => self.deliver_heartbeat(to, from, heartbeat),
            SimEvent::Snapshot {
                from,
                life,
                send,
                data,
            } => self.on_snapshot(from, life, *send, &data)?,
            SimEvent::Call {
                to,
                listener,
                packet,
            } => self.on_call(to, listener, packet)?,
            SimEvent::Answer { packet } => self.on_answer(&packet),
            SimEvent::Broken {
                client,
                attempt,
                sent,
            } => {
                self.on_broken(client, attempt, sent);
            }
            SimEvent::Locate {
                client,
                attempt,
                key,
            } => self.locate(client, attempt, key),
            SimEvent::ClientTimer { client, attempt } => self.on_client_timer(client, attempt),
            SimEvent::Begin { client } => self.begin_task(client),
            SimEvent::Fault { kind, fault } => self.on_fault(kind, fault),
            SimEvent::Restart { at, life } => {
                let host = self.host(at);
                if host.life() == life && !host.is_running() {
                    self.context.trace(format_args!("store {at} starts"));
                    self.start(at)?;
                }
            }
            SimEvent::FreeDisk { at } => self.host(at).computer().env.set_capacity(None),
            SimEvent::EndSyscallFaults { at } => drop(self.host(at).computer().env.clear_faults()),
            SimEvent::RestorePriority { at } => self.restore_priority(at),
            SimEvent::Unreachable { at, store } => self.on_unreachable(at, store)?,
            SimEvent::PlacementCall(asked) => self.on_placement_call(*asked)?,
            SimEvent::PlacementResponse(told) => self.on_placement_response(*told)?,
            SimEvent::RequestJoin { newcomer } => self.request_join(newcomer),
            SimEvent::Search { at, life } => self.poll_search(at, life)?,
            SimEvent::Expelled { at, life } => self.expel(at, life),
            SimEvent::RequestTimestamps { client } => self.request_timestamps(client),
            SimEvent::Wipe { round } => self.step_wipes(round)?,
            SimEvent::Bootstrap => self.step_bootstrap(),
            SimEvent::Drill => self.step_drill()?,
            SimEvent::NetworkDrill => self.step_network_drill()?,
            SimEvent::Rebuild => self.step_rebuild()?,
            SimEvent::Script => self.poll_script()?,
            SimEvent::SpaceDrill => self.step_space_drill()?,
            SimEvent::RotDrill => self.step_rot_drill()?,
            SimEvent::PinDrill => self.step_pin_drill()?,
            SimEvent::TailDrill => self.step_tail_drill()?,
            SimEvent::CheckConvergence => self.check_convergence()?,
        }
        Ok(())
    }

    /// Delivers a snapshot's data, and reports the result to its sender.
    fn on_snapshot(
        &mut self,
        from: StoreId,
        life: u64,
        send: SnapshotSend,
        data: &[(bytes::Bytes, bytes::Bytes)],
    ) -> Result<(), String> {
        let (group, to) = (send.message.group, send.message.to);
        let (host, context) = self.host_and_context(to.store);
        let received = host.receive_snapshot(context, send, data);
        let delivered = matches!(received, Ok(true));
        context.snapshot_sent(from, life, group, to.id, delivered);
        self.on_work_result(to.store, received.map(|_| ()))
    }

    /// Runs work for one lifetime of a process, or defers it while the process is paused.
    fn work(&mut self, at: StoreId, life: u64, work: Work) -> Result<(), String> {
        let now = self.context.now();
        let host = self.host(at);
        if host.life() != life || !host.is_running() {
            return Ok(());
        }
        let paused_until = host.computer().paused_until;
        if paused_until > now {
            self.context.after(paused_until - now, at, life, work);
            return Ok(());
        }
        self.exchange_invariants(at);
        let (process, context) = self.process_and_context(at);
        let outcome = process.work(context, work);
        self.exchange_invariants(at);
        self.on_work_result(at, outcome)
    }

    /// Delivers a heartbeat between stores, or defers it while the receiver is paused.
    fn deliver_heartbeat(&mut self, to: StoreId, from: StoreId, heartbeat: Heartbeat) {
        let now = self.context.now();
        let (host, context) = self.host_and_context(to);
        let paused_until = host.computer().paused_until;
        if paused_until > now {
            let hear = SimEvent::StoreHeartbeat {
                to,
                from,
                heartbeat,
            };
            context.schedule.after(paused_until - now, hear);
        } else {
            host.on_heartbeat(context, from, heartbeat);
        }
    }

    fn on_call(&mut self, to: StoreId, listener: Listener, packet: Packet) -> Result<(), String> {
        let now = self.context.now();
        let at = listener.process();
        let store = &mut self.stores[index_of(at)];
        let paused_until = store.host.computer.paused_until;
        if paused_until > now {
            let call = SimEvent::Call {
                to,
                listener,
                packet,
            };
            self.context.schedule.after(paused_until - now, call);
            return Ok(());
        }
        if store.host.running.is_none() {
            self.refuse_connection(at, packet.mark);
            return Ok(());
        }
        let outcome = store.on_call(&mut self.context, to, listener, packet);
        self.on_work_result(at, outcome)
    }

    fn post(&mut self, to: StoreId, event: Event) {
        let (host, context) = self.host_and_context(to);
        host.post(context, event);
    }

    /// Handles the result of a process's work. A process that crashed is stopped, and restarts
    /// later.
    fn on_work_result(
        &mut self,
        at: StoreId,
        outcome: Result<(), HostError>,
    ) -> Result<(), String> {
        let host = self.host(at);
        match outcome {
            Ok(()) if host.is_running() && host.computer().sync_has_failed() => Err(format!(
                "D4: a sync of store {at} failed, and the process goes on"
            )),
            Ok(()) => {
                self.stop_permanently(at);
                Ok(())
            }
            Err(HostError::Violation(what)) => Err(what),
            Err(HostError::Refused(failure)) => self.on_refusal(at, &failure),
            Err(HostError::Crashed) => {
                self.context.report.probe("crashed_inside_an_io");
                let mode = self.host(at).computer().crash_mode;
                self.crash(at, mode);
                Ok(())
            }
            Err(HostError::SyncFailed) => {
                self.context.report.probe("ended_after_a_failed_sync");
                self.host(at).computer().data_loss = Some(DataLossFault::FailedSync);
                self.crash(at, CrashMode::KeepAll);
                Ok(())
            }
            Err(HostError::OutOfResources) => {
                self.context.report.probe("start_refused_by_the_system");
                self.crash(at, CrashMode::KeepAll);
                Ok(())
            }
        }
    }

    /// Returns all processes that are running or will restart.
    fn addresses(&self) -> Vec<StoreId> {
        let members = self.living_members().map(|member| member.host.id);
        let stores = self.stores.iter().filter(|store| !store.has_left);
        members.chain(stores.map(|store| store.host.id)).collect()
    }

    /// Returns the ids of all stores.
    fn store_ids(&self) -> impl Iterator<Item = StoreId> {
        self.stores.iter().map(|store| store.host.id)
    }

    fn host(&mut self, at: StoreId) -> &mut dyn AnyHost {
        self.host_and_context(at).0
    }

    fn host_and_context(&mut self, at: StoreId) -> (&mut dyn AnyHost, &mut Context) {
        let (process, context) = self.process_and_context(at);
        (process.host(), context)
    }

    fn process_and_context(&mut self, at: StoreId) -> (&mut dyn Process, &mut Context) {
        let process: &mut dyn Process = match self.member_index(at) {
            Some(index) => &mut self.members[index],
            None => &mut self.stores[index_of(at)],
        };
        (process, &mut self.context)
    }
}

fn index_of(store: StoreId) -> usize {
    (store.0 - FIRST_STORE) as usize
}
