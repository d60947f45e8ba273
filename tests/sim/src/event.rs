//! The events of a simulated cluster, and the state that all its components share: time, network,
//! faults and the trace.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_env::Prng;
use tinykv_node::transport::{
    heartbeat_from_proto, heartbeat_to_proto, is_backlog, read_message_from_proto,
    read_message_to_proto, split_for_control_lane,
};
use tinykv_proto::pdpb::RequestHeader;
use tinykv_raft::{GroupId, PeerId, Term};
use tinykv_replica::{Event, Heartbeat, PeerMessage, ReadMessage, SnapshotSend, StoreId};

use super::addresses::{Addresses, Listener};
use super::archives::Archives;
use super::client::{Packet, ProposedWrites};
use super::envelope::{Envelope, HelloCache, round_trip};
use super::faults::Fault;
use super::feeds::{Feeds, Source};
use super::host::{Leases, Work};
use super::identities::Identities;
use super::invariants::Invariants;
use super::network::Network;
use super::placement::{Question, Reply};
use super::report::Report;
use super::schedule::Schedule;
use super::trace::Trace;
use super::transactions::RelayedCall;
use super::units::UnitSettings;
use crate::capacities::Capacities;

/// Delay until the other side detects a broken connection.
pub(super) const DISCONNECT_DELAY: Duration = Duration::from_millis(5);

/// The time after which a client's connect and ping timeouts end a call to a vacant address.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(5);

/// An event in the simulator's schedule.
#[derive(Debug)]
pub(super) enum SimEvent {
    /// Work for a process, valid only in the given lifetime.
    Work { at: StoreId, life: u64, work: Work },
    /// A message between peers arrives.
    Deliver { envelope: Envelope },
    /// The data of a snapshot arrives, with its message.
    Snapshot {
        from: StoreId,
        life: u64,
        send: Box<SnapshotSend>,
        data: Vec<(Bytes, Bytes)>,
    },
    /// A heartbeat between stores arrives.
    StoreHeartbeat {
        to: StoreId,
        from: StoreId,
        heartbeat: Heartbeat,
    },
    /// Work arrives for a process, in whichever lifetime it is by then.
    Arrive { at: StoreId, work: Work },
    /// A client's request for the store `to` arrives at a listener.
    Call {
        to: StoreId,
        listener: Listener,
        packet: Packet,
    },
    /// A store's response arrives at a client.
    Answer { packet: Packet },
    /// A client's connection to a store broke, before or after the request was sent.
    Broken {
        client: usize,
        attempt: u64,
        sent: bool,
    },
    /// A client looks up the region that holds a key.
    Locate {
        client: usize,
        attempt: u64,
        key: Bytes,
    },
    /// A request arrives at a member of the placement group.
    PlacementCall(Box<PlacementCall>),
    /// A response or order from placement arrives at its recipient.
    PlacementResponse(Box<PlacementResponse>),
    /// A client requests timestamps.
    RequestTimestamps { client: usize },
    /// The cluster bootstrap takes its next step.
    Bootstrap,
    /// The stalled-disk drill takes its next step.
    Drill,
    /// The volumes of this round are wiped, if the cluster has repaired the earlier ones.
    Wipe { round: usize },
    /// The network drill takes its next step.
    NetworkDrill,
    /// The loss and rebuild of placement advance by a step.
    Rebuild,
    /// The script of accidents takes its next steps.
    Script,
    /// The rot drill takes its next step.
    RotDrill,
    /// The pin drill takes its next step.
    PinDrill,
    /// The drill of the log's tail takes its next step.
    TailDrill,
    /// The space drill checks whether its program has ended.
    SpaceDrill,
    /// A client's timer expires.
    ClientTimer { client: usize, attempt: u64 },
    /// A client starts its next task.
    Begin { client: usize },
    /// A new placement process sends a join request.
    RequestJoin { newcomer: usize },
    /// A member with an empty directory continues its search for a group.
    Search { at: StoreId, life: u64 },
    /// A store learns that another refuses its directory permanently.
    Expelled { at: StoreId, life: u64 },
    /// A fault is injected.
    Fault { kind: &'static str, fault: Fault },
    /// A stopped process restarts.
    Restart { at: StoreId, life: u64 },
    /// A full disk regains free space.
    FreeDisk { at: StoreId },
    /// The operating system stops failing a process's calls.
    EndSyscallFaults { at: StoreId },
    /// A process's leader priority returns to normal.
    RestorePriority { at: StoreId },
    /// Process `at` detects that its connection to `store` broke.
    Unreachable { at: StoreId, store: StoreId },
    /// The simulator checks whether the healed cluster has converged.
    CheckConvergence,
}

/// The connection that a message between peers takes. Only data queues up on a thin link.
#[derive(Clone, Copy)]
enum Lane {
    Data,
    Control,
}

/// A request or report to placement.
#[derive(Debug)]
pub(super) struct PlacementCall {
    pub(super) to: StoreId,
    pub(super) from: Caller,
    /// The header with which the sender's connection identifies it.
    pub(super) header: RequestHeader,
    /// The sender's number for this call.
    pub(super) call: u64,
    pub(super) question: Question,
}

/// A response or order from placement.
#[derive(Debug)]
pub(super) struct PlacementResponse {
    pub(super) to: Caller,
    pub(super) by: StoreId,
    /// The number of the call being answered. Unused for orders.
    pub(super) call: u64,
    pub(super) reply: Reply,
}

/// The sender of a request to placement.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Caller {
    /// A store, in one lifetime of its process.
    Store {
        /// The store's id.
        id: StoreId,
        /// The number of the process's lifetime.
        life: u64,
    },
    /// A client.
    Client(usize),
    /// A member of the placement group, in one lifetime of its process.
    Member {
        /// The member's id.
        id: StoreId,
        /// The number of the process's lifetime.
        life: u64,
    },
    /// A process that is joining the placement group.
    Newcomer(usize),
    /// An administrator, who bootstraps the cluster and requests operators.
    Operator,
}

impl Caller {
    fn address(self) -> u64 {
        match self {
            Caller::Store { id, .. } | Caller::Member { id, .. } => id.0,
            Caller::Newcomer(newcomer) => NEWCOMERS_FROM + newcomer as u64,
            Caller::Client(client) => client_address(client),
            Caller::Operator => OPERATOR_ADDRESS,
        }
    }
}

const OPERATOR_ADDRESS: u64 = 999;
/// The first network address for processes that have no id yet.
const NEWCOMERS_FROM: u64 = 2_000_000;

/// Returns a client's machine number, which is above those of all stores.
pub(super) fn client_address(client: usize) -> u64 {
    1_000_000 + client as u64
}

/// State shared by all components of the simulation.
pub(super) struct Context {
    pub(super) schedule: Schedule<SimEvent>,
    pub(super) network: Network,
    pub(super) addresses: Addresses,
    pub(super) identities: Identities,
    pub(super) random: Prng,
    pub(super) report: Report,
    pub(super) invariants: Invariants,
    /// The outcomes of the clients' writes.
    pub(super) proposed_writes: ProposedWrites,
    pub(super) trace: Trace,
    /// The store that most recently became leader of each group.
    last_leaders: BTreeMap<GroupId, StoreId>,
    /// The number of each process's current lifetime.
    pub(super) lifetimes: BTreeMap<StoreId, u64>,
    hellos: HelloCache,
    /// The backup storage, which outlives all stores.
    pub(super) backups: tinykv_backup::Location,
    /// Pending calls that the bank makes on behalf of stores.
    pub(super) relayed_calls: Vec<RelayedCall>,
    /// The stores' settings, if the seed runs units.
    pub(super) units: Option<UnitSettings>,
    /// Whether the stores run short of memory, and take few calls for a backlog.
    pub(super) has_tight_limits: bool,
    pub(super) leases: Leases,
    /// Whether logs record the end of each sync. Otherwise they act as if that write always failed.
    pub(super) records_watermarks: bool,
    /// The sizes of disks and keys, if the seed limits them.
    pub(super) capacities: Option<Arc<Capacities>>,
    /// The watchers, if the seed has any.
    pub(super) feeds: Option<Arc<Feeds>>,
    /// The archive, if the seed has one.
    pub(super) archives: Option<Arc<Archives>>,
}

impl Context {
    pub(super) fn new(network: Network, random: Prng, keep_trace: bool) -> Context {
        Context {
            schedule: Schedule::new(),
            network,
            random,
            addresses: Addresses::default(),
            report: Report {
                seeds: 1,
                ..Report::default()
            },
            invariants: Invariants::default(),
            proposed_writes: ProposedWrites::default(),
            trace: Trace::new(keep_trace),
            last_leaders: BTreeMap::new(),
            lifetimes: BTreeMap::new(),
            hellos: HelloCache::default(),
            relayed_calls: Vec::new(),
            units: None,
            has_tight_limits: false,
            leases: Leases::Off,
            records_watermarks: false,
            capacities: None,
            feeds: None,
            archives: None,
            backups: tinykv_backup::Location::in_memory(),
            identities: Identities::default(),
        }
    }

    /// Returns whether the seed's only clients are watchers and their writers.
    pub(super) fn has_only_feeds(&self) -> bool {
        self.feeds
            .as_ref()
            .is_some_and(|it| it.source == Source::Writers)
    }

    pub(super) fn now(&self) -> Duration {
        self.schedule.now()
    }

    pub(super) fn trace(&mut self, what: fmt::Arguments<'_>) {
        self.trace.line(self.schedule.now(), what);
    }

    /// Adds a line to the trace's text without affecting its hash.
    pub(super) fn detail(&mut self, what: fmt::Arguments<'_>) {
        self.trace.detail(self.schedule.now(), what);
    }

    /// Schedules work for a process. The work is dropped if that lifetime ends first.
    pub(super) fn after(&mut self, delay: Duration, at: StoreId, life: u64, work: Work) {
        let event = SimEvent::Work { at, life, work };
        self.schedule.after(delay, event);
    }

    /// Records that a peer has become leader, and checks the invariants.
    pub(super) fn on_leader(
        &mut self,
        store: StoreId,
        group: GroupId,
        term: Term,
        peer: PeerId,
    ) -> Result<(), String> {
        if !self.last_leaders.contains_key(&group)
            && let Some(parent) = self.invariants.parent(group)
            && self.last_leaders.get(&parent) == Some(&store)
        {
            self.report.probe("child_elected_beside_parent_leader");
        }
        self.last_leaders.insert(group, store);
        self.invariants
            .on_leader(self.schedule.now(), group, term, peer)
    }

    /// Sends a message to another peer, in encoded form.
    pub(super) fn send_message(&mut self, message: &PeerMessage) -> Result<(), String> {
        let now = self.schedule.now();
        self.invariants.on_send(now, message)?;
        let queued = self
            .network
            .enqueue(message.from.store.0, message.to.store.0, 0, now);
        if !is_backlog(queued) {
            self.transmit(message, Lane::Data);
            return Ok(());
        }
        self.report.probe("message_overtook_a_backlog");
        let (overtaking, in_order) = split_for_control_lane(message.clone());
        self.transmit(&overtaking, Lane::Control);
        if let Some(message) = in_order {
            self.transmit(&message, Lane::Data);
        }
        Ok(())
    }

    fn transmit(&mut self, message: &PeerMessage, lane: Lane) {
        let from = message.from.store;
        let Some(listener) = self.addresses.route(from, message.to.store) else {
            return self.report.probe("message_to_a_vacant_address");
        };
        let receiver = listener.process();
        let delays = self.network.send(from.0, receiver.0, &mut self.random);
        if delays.is_empty() {
            return;
        }
        let life = self.lifetimes.get(&from).copied().unwrap_or(0);
        let mut sealed = Envelope::seal(
            message,
            life,
            self.addresses.of(from),
            &mut self.hellos,
            &self.identities,
        );
        sealed.direct_to(listener);
        let queued = match lane {
            Lane::Data => {
                self.network
                    .enqueue(from.0, receiver.0, sealed.bytes(), self.schedule.now())
            }
            Lane::Control => Duration::ZERO,
        };
        for delay in delays {
            let mut envelope = sealed.clone();
            if self.network.should_corrupt(&mut self.random) {
                envelope.corrupt(&mut self.random);
                self.report.fault("garble");
            }
            self.schedule
                .after(queued + delay, SimEvent::Deliver { envelope });
        }
    }

    /// Returns the delays of the copies of a message that is sent only after an accepted hello.
    fn send_connected(&mut self, from: StoreId, to: StoreId) -> Vec<Duration> {
        if self.addresses.route(from, to) == Some(Listener::Own(to)) {
            self.network.send(from.0, to.0, &mut self.random)
        } else {
            Vec::new()
        }
    }

    /// Sends a client's request to the address that it knows for a store. The network may drop it.
    pub(super) fn call(&mut self, client: usize, to: StoreId, packet: Packet) {
        // Placement gives no address for a removed store.
        let is_removed = self.addresses.removed.contains(&to);
        let Some(listener) = self
            .addresses
            .route_call(client, to)
            .filter(|_| !is_removed)
        else {
            let broken = SimEvent::Broken {
                client,
                attempt: packet.mark.attempt,
                sent: false,
            };
            let delay = if is_removed {
                DISCONNECT_DELAY
            } else {
                UNREACHABLE_TIMEOUT
            };
            return self.schedule.after(delay, broken);
        };
        let delays = self.network.send(
            client_address(client),
            listener.process().0,
            &mut self.random,
        );
        if let Some(delay) = delays.first() {
            self.schedule.after(
                *delay,
                SimEvent::Call {
                    to,
                    listener,
                    packet,
                },
            );
        }
    }

    /// Sends a liveness heartbeat from one store to another.
    pub(super) fn send_heartbeat(&mut self, from: StoreId, to: StoreId, heartbeat: Heartbeat) {
        for delay in self.send_connected(from, to) {
            let heartbeat =
                heartbeat_from_proto(round_trip(&heartbeat_to_proto(heartbeat.clone())));
            let hear = SimEvent::StoreHeartbeat {
                to,
                from,
                heartbeat,
            };
            self.schedule.after(delay, hear);
        }
    }

    /// Sends a process's questions and answers that confirm reads.
    pub(super) fn send_read_messages(
        &mut self,
        from: StoreId,
        messages: Vec<(StoreId, ReadMessage)>,
    ) {
        for (at, message) in messages {
            let message = read_message_from_proto(round_trip(&read_message_to_proto(message)));
            for delay in self.send_connected(from, at) {
                let work = Work::ReadMessage(from, Box::new(message.clone()));
                self.schedule.after(delay, SimEvent::Arrive { at, work });
            }
        }
    }

    pub(super) fn send_snapshot(
        &mut self,
        from: StoreId,
        life: u64,
        send: SnapshotSend,
        data: Vec<(Bytes, Bytes)>,
    ) {
        let (group, to) = (send.message.group, send.message.to);
        let delays = self.send_connected(from, to.store);
        match delays.first() {
            Some(delay) => {
                let bytes = data
                    .iter()
                    .map(|(key, value)| (key.len() + value.len()) as u64)
                    .sum();
                let queued = self
                    .network
                    .enqueue(from.0, to.store.0, bytes, self.schedule.now());
                let send = Box::new(send);
                let event = SimEvent::Snapshot {
                    from,
                    life,
                    send,
                    data,
                };
                self.schedule.after(queued + *delay * 5, event);
            }
            None => self.snapshot_sent(from, life, group, to.id, false),
        }
    }

    /// Notifies the sender of a snapshot whether it was delivered.
    pub(super) fn snapshot_sent(
        &mut self,
        from: StoreId,
        life: u64,
        group: GroupId,
        to: PeerId,
        delivered: bool,
    ) {
        let event = Event::SnapshotSent {
            group,
            to,
            delivered,
        };
        self.after(DISCONNECT_DELAY, from, life, Work::Post(Box::new(event)));
    }

    /// Sends a store's response to a client. The network may drop it.
    pub(super) fn send_response(&mut self, from: StoreId, packet: Packet) {
        let address = client_address(packet.mark.client);
        let delays = self.network.send(from.0, address, &mut self.random);
        if let Some(delay) = delays.first() {
            self.schedule.after(*delay, SimEvent::Answer { packet });
        }
    }

    /// Sends a request to a member of the placement group. The network may drop it.
    pub(super) fn send_to_placement(
        &mut self,
        from: Caller,
        to: StoreId,
        call: u64,
        question: Question,
    ) {
        if let Question::RegionHeartbeat(heartbeat) = &question
            && let Some(region) = &heartbeat.region
        {
            let now = self.now();
            self.invariants.heartbeats.on_send(now, GroupId(region.id));
        }
        let delays = self.network.send(from.address(), to.0, &mut self.random);
        if let Some(delay) = delays.first() {
            let asked = PlacementCall {
                to,
                from,
                header: match from {
                    Caller::Store { id, .. } => self.identities.header(id),
                    _ => RequestHeader::default(),
                },
                call,
                question: question.over_the_wire(),
            };
            self.schedule
                .after(*delay, SimEvent::PlacementCall(Box::new(asked)));
        }
    }

    /// Sends a response or order from a member of the placement group.
    pub(super) fn send_from_placement(&mut self, by: StoreId, to: Caller, call: u64, reply: Reply) {
        let delays = self.network.send(by.0, to.address(), &mut self.random);
        if let Some(delay) = delays.first() {
            let told = PlacementResponse {
                to,
                by,
                call,
                reply: reply.over_the_wire(),
            };
            self.schedule
                .after(*delay, SimEvent::PlacementResponse(Box::new(told)));
        }
    }
}
