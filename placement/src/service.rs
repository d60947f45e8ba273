//! The gRPC services: `pdpb.PD`, `keyspacepb.Keyspace` and TinyKV's own
//! `tinykv.placement.Placement`.
//!
//! Handlers only translate: they pass a request to the leader loop and the state, and convert the
//! result into a message. Every response follows WIRE 2. It always has a header, whose error is
//! absent on success. A wrong cluster id yields FAILED_PRECONDITION, and a member that is not the
//! leader returns UNAVAILABLE.

mod access;
mod adoption;
mod archive;
mod audit;
mod backups;
mod client_kind;
mod configuration;
mod dashboard;
mod explain;
mod heartbeats;
mod history;
mod joins;
mod kept_prefixes;
mod keyspaces;
mod lock_waits;
mod losses;
mod map;
mod member_calls;
mod members;
mod operators;
mod overview;
mod page;
mod pd;
mod plans;
mod rebuild;
mod regions;
mod rules;
mod scatter;
mod settings;
mod simulate;
mod splits;
mod stores;
mod tso;
mod versions;
mod zones;

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use tinykv_proto::pdpb;
use tinykv_raft::PeerId;
use tinykv_replica::StoreId;
use tonic::{Response, Status};

use crate::config::{InitialCluster, InitialMember};
use crate::group::{Group, ProposeError, to_millis};
use crate::leader_loop::LeaderLoop;
use crate::leadership::Leadership;
use crate::members::clients::MemberClients;
use crate::members::known::KnownMembers;
use crate::monitor::Monitor;
use crate::state::Refusal;
use client_kind::ClientKinds;

pub(crate) use explain::refused_stores;
pub(crate) use map::MapQuery;
pub(crate) use overview::{count_regions, count_stores};
pub(crate) use zones::{hosts_with_majorities, lag_bytes, zones};

/// A stream of responses.
type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Maximum time that a request waits for an election. It is just under the two-second timeout of
/// released clients, some of which lose writes when a lookup fails (WIRE 2).
const ELECTION_WAIT_MAX: Duration = Duration::from_millis(1_900);

/// Delay between two attempts to find the leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The location of the placement leader.
enum Leader {
    /// This member is the leader.
    Local(Arc<Leadership>),
    /// Another member is the leader.
    Remote(PeerId),
}

/// The implementation of all services. Cheap to clone.
#[derive(Clone)]
pub struct Service {
    shared: Arc<Shared>,
}

struct Shared {
    leader_loop: Arc<LeaderLoop>,
    member_clients: Arc<MemberClients>,
    known_members: Arc<KnownMembers>,
    /// The members known at startup.
    initial_members: Vec<InitialMember>,
    /// The member's memory budget.
    budget_bytes: u64,
    client_kinds: ClientKinds,
    /// Serializes changes to the policy and the backup record, because each revision builds on the
    /// previous one.
    revision_lock: tokio::sync::Mutex<()>,
    /// Serializes simulations, each of which occupies a CPU core.
    simulation_lock: Arc<tokio::sync::Mutex<()>>,
    /// Locked after the state and the coordinator.
    monitor: parking_lot::Mutex<Monitor>,
}

impl Service {
    pub(crate) fn new(
        leader_loop: Arc<LeaderLoop>,
        cluster: &InitialCluster,
        member_clients: Arc<MemberClients>,
        known_members: Arc<KnownMembers>,
        budget_bytes: u64,
    ) -> Service {
        Service {
            shared: Arc::new(Shared {
                leader_loop,
                member_clients,
                known_members,
                initial_members: cluster.members().to_vec(),
                budget_bytes,
                client_kinds: ClientKinds::default(),
                revision_lock: tokio::sync::Mutex::default(),
                simulation_lock: Arc::default(),
                monitor: parking_lot::Mutex::default(),
            }),
        }
    }

    /// Returns this member's leadership if its lease is currently valid.
    pub fn leadership(&self) -> Option<Arc<Leadership>> {
        self.leader_loop().leadership()
    }

    /// Returns whether this member knows placement's time.
    pub fn knows_time(&self) -> bool {
        let group = self.group();
        group.clock().at(group.now()).is_some()
    }

    /// Returns how far the wall clock is ahead of placement's time in milliseconds, or 0 if the
    /// difference is insignificant.
    pub fn clock_ahead_ms(&self) -> i64 {
        let group = self.group();
        group.clock().ahead_ms(group.wall_clock(), group.now())
    }

    fn leader_loop(&self) -> &LeaderLoop {
        &self.shared.leader_loop
    }

    fn group(&self) -> &Group {
        self.shared.leader_loop.group()
    }

    /// Returns this member's leadership, waiting for an election to finish. Fails with UNAVAILABLE
    /// if this member is not the leader.
    async fn require_leadership(&self) -> Result<Arc<Leadership>, Status> {
        match self.find_leader().await {
            Some(Leader::Local(leadership)) => Ok(leadership),
            Some(Leader::Remote(_)) | None => Err(Status::unavailable(
                "this member does not lead the placement group",
            )),
        }
    }

    /// Finds the leader, waiting for an election to finish. Another member counts as the leader
    /// only if it confirms that, because a direct call detects a dead leader sooner than Raft does.
    async fn find_leader(&self) -> Option<Leader> {
        let search = async {
            loop {
                if let Some(leadership) =
                    self.leader_loop().await_leadership(ELECTION_WAIT_MAX).await
                {
                    return Leader::Local(leadership);
                }
                if let Some(other) = self.group().known_leader().leader
                    && self.confirms_leadership(other).await
                {
                    return Leader::Remote(other);
                }
                self.group().sleep(LEADER_POLL_INTERVAL).await;
            }
        };
        self.group().with_timeout(ELECTION_WAIT_MAX, search).await
    }

    /// Asks a member whether it leads. A silent member is awaited only until Raft has given it up.
    async fn confirms_leadership(&self, member: PeerId) -> bool {
        let replaced = async {
            while self.group().known_leader().leader == Some(member) {
                self.group().sleep(LEADER_POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            answer = self.shared.member_clients.greet(member) => answer.is_ok_and(|it| it.leads),
            () = replaced => false,
        }
    }

    /// Checks a request's cluster id and its mark of the state, and builds the response header.
    fn header(
        &self,
        request: Option<&pdpb::RequestHeader>,
    ) -> Result<pdpb::ResponseHeader, Status> {
        let own = self.cluster_id()?;
        let asked = request.map_or(0, |header| header.cluster_id);
        if asked != own {
            return Err(Status::failed_precondition(format!(
                "the request is for cluster {asked}, this is cluster {own}"
            )));
        }
        let checked = self.group().check_mark(&mark_of(request));
        checked.map_err(|reason| Status::unavailable(reason.to_string()))?;
        Ok(success_header(own))
    }

    /// Like [`Service::header`], for a call that only stores may make. Such a caller's mark can prove
    /// that this member must exit.
    fn store_header(
        &self,
        request: Option<&pdpb::RequestHeader>,
    ) -> Result<pdpb::ResponseHeader, Status> {
        if let Some(header) =
            request.filter(|it| self.cluster_id().is_ok_and(|own| own == it.cluster_id))
        {
            let succession = &self.leader_loop().succession;
            succession.on_mark(self.group(), StoreId(header.sender_id), &mark_of(request));
        }
        self.header(request)
    }

    /// Like [`Service::header`], but accepts cluster id 0, because an administrator may not know
    /// the id yet.
    fn operator_header(
        &self,
        request: Option<&pdpb::RequestHeader>,
    ) -> Result<pdpb::ResponseHeader, Status> {
        match request.map_or(0, |header| header.cluster_id) {
            0 => Ok(success_header(self.cluster_id()?)),
            _ => self.header(request),
        }
    }

    /// Returns the cluster id. Fails with UNAVAILABLE until the first leader has chosen it.
    fn cluster_id(&self) -> Result<u64, Status> {
        let id = self.group().state().read().cluster_id();
        id.ok_or_else(|| Status::unavailable("the placement group is not ready yet"))
    }
}

/// Wraps the result of a service method in a gRPC response.
async fn respond<T>(
    answer: impl Future<Output = Result<T, Status>>,
) -> Result<Response<T>, Status> {
    answer.await.map(Response::new)
}

fn mark_of(request: Option<&pdpb::RequestHeader>) -> pdpb::StateMark {
    pdpb::StateMark {
        generation: request.map_or(0, |it| it.generation),
        ..request.and_then(|it| it.state_mark).unwrap_or_default()
    }
}

fn success_header(cluster_id: u64) -> pdpb::ResponseHeader {
    pdpb::ResponseHeader {
        cluster_id,
        error: None,
    }
}

/// Adds an error to a response header.
fn error_header(
    mut header: pdpb::ResponseHeader,
    kind: pdpb::ErrorType,
    message: impl Into<String>,
) -> pdpb::ResponseHeader {
    header.error = Some(pdpb::Error {
        r#type: kind.into(),
        message: message.into(),
    });
    header
}

/// Adds the error for a rejected command to a response header.
fn refusal_header(header: pdpb::ResponseHeader, refusal: &Refusal) -> pdpb::ResponseHeader {
    let kind = match refusal {
        Refusal::AlreadyBootstrapped => pdpb::ErrorType::AlreadyBootstrapped,
        Refusal::NotBootstrapped => pdpb::ErrorType::NotBootstrapped,
        Refusal::TombstoneStore { .. } => pdpb::ErrorType::StoreTombstone,
        Refusal::AddressTaken { .. } => pdpb::ErrorType::DuplicatedEntry,
        Refusal::UnknownStore { .. } | Refusal::UnknownMember { .. } => {
            pdpb::ErrorType::EntryNotFound
        }
        Refusal::UnknownRegion { .. } => pdpb::ErrorType::RegionNotFound,
        Refusal::BadBootstrap { .. }
        | Refusal::BadStore { .. }
        | Refusal::BadRegion { .. }
        | Refusal::BadSettings { .. }
        | Refusal::BadLife { .. }
        | Refusal::NeededStore { .. }
        | Refusal::NoTombstone { .. }
        | Refusal::LastLeader { .. }
        | Refusal::LastMember { .. }
        | Refusal::UnknownLevel { .. }
        | Refusal::HeldStore { .. }
        | Refusal::OutOfRange { .. } => pdpb::ErrorType::InvalidValue,
        Refusal::ForeignStore { .. }
        | Refusal::OutdatedStore { .. }
        | Refusal::BadMember { .. }
        | Refusal::CopiedDirectory { .. }
        | Refusal::StaleRegion { .. } => pdpb::ErrorType::Unknown,
    };
    error_header(header, kind, refusal.to_string())
}

/// Converts any proposal error into UNAVAILABLE, so that the client retries. Placement commands are
/// safe to repeat.
fn unavailable(error: &ProposeError) -> Status {
    Status::unavailable(error.to_string())
}
