//! The gRPC services: `pdpb.PD`, `keyspacepb.Keyspace` and TinyKV's own
//! `tinykv.placement.Placement`.
//!
//! Handlers only translate: they pass a request to the leader loop and the state, and convert the
//! result into a message. Every response follows WIRE 2. It always has a header, whose error is
//! absent on success. A wrong cluster id yields FAILED_PRECONDITION, and a member that is not the
//! leader returns UNAVAILABLE.

mod access;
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
mod local_member;
mod lock_waits;
mod losses;
mod map;
mod member_calls;
mod members;
mod operators;
mod overview;
mod page;
mod pd;
mod pins;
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
use crate::state::{Command, Refusal, Reply};
use access::{AccessService, PolicyLock};
use archive::ArchiveService;
use backups::BackupService;
use client_kind::ClientKinds;
use configuration::ConfigurationService;
use local_member::LocalMember;

pub(crate) use explain::refused_stores;
pub(crate) use map::MapQuery;
pub(crate) use overview::{count_regions, count_stores};
pub(crate) use zones::{hosts_with_majorities, lag_bytes, zones};

/// A stream of responses.
type ResponseStream<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Maximum time that a request waits for an election. It is just under the two-second timeout of
/// released clients, some of which lose writes when a lookup fails (WIRE 2).
const ELECTION_WAIT_MAX: Duration = Duration::from_millis(1_900);

/// The location of the placement leader.
enum Leader {
    /// This member is the leader.
    Local(Arc<Leadership>),
    /// Another member is the leader.
    Remote(PeerId),
}

/// The implementation of the services for regions, stores and members. It passes the calls for
/// archives and backups to their own types. Cheap to clone.
#[derive(Clone)]
pub struct Service {
    shared: Arc<Shared>,
}

struct Shared {
    member: LocalMember,
    access: AccessService,
    archives: ArchiveService,
    backups: BackupService,
    configuration: ConfigurationService,
    member_clients: Arc<MemberClients>,
    known_members: Arc<KnownMembers>,
    /// The members known at startup.
    initial_members: Vec<InitialMember>,
    /// The member's memory budget.
    budget_bytes: u64,
    client_kinds: ClientKinds,
    /// Serializes changes of pins.
    pin_lock: tokio::sync::Mutex<()>,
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
        let member = LocalMember::new(leader_loop, Arc::clone(&member_clients));
        let policy_lock = PolicyLock::default();
        Service {
            shared: Arc::new(Shared {
                access: AccessService::new(member.clone(), Arc::clone(&policy_lock)),
                archives: ArchiveService::new(member.clone(), Arc::clone(&policy_lock)),
                backups: BackupService::new(member.clone()),
                configuration: ConfigurationService::new(member.clone(), policy_lock),
                member,
                member_clients,
                known_members,
                initial_members: cluster.members().to_vec(),
                budget_bytes,
                client_kinds: ClientKinds::default(),
                pin_lock: tokio::sync::Mutex::default(),
                simulation_lock: Arc::default(),
                monitor: parking_lot::Mutex::default(),
            }),
        }
    }

    /// Returns the service for users, roles and grants.
    pub(crate) fn access(&self) -> AccessService {
        self.shared.access.clone()
    }

    /// Returns this member's leadership, as far as it knows. No majority has confirmed it.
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

    /// Proposes a command that changes stores or settings, and updates the view from the result.
    ///
    /// # Errors
    /// UNAVAILABLE if the command is not known to be applied. It is safe to retry.
    pub async fn execute(&self, command: &Command) -> Result<Reply, Status> {
        self.member().execute(command).await
    }

    fn leader_loop(&self) -> &LeaderLoop {
        self.member().leader_loop()
    }

    fn group(&self) -> &Group {
        self.member().group()
    }

    fn member(&self) -> &LocalMember {
        &self.shared.member
    }

    // The handlers of `Service` use these short forms, which `LocalMember` documents.

    async fn require_leadership(&self) -> Result<Arc<Leadership>, Status> {
        self.member().require_leadership().await
    }

    async fn require_any_leadership(&self) -> Result<Arc<Leadership>, Status> {
        self.member().require_any_leadership().await
    }

    async fn find_leader(&self) -> Option<Leader> {
        self.member().find_leader().await
    }

    fn header(
        &self,
        request: Option<&pdpb::RequestHeader>,
    ) -> Result<pdpb::ResponseHeader, Status> {
        self.member().header(request)
    }

    fn store_header(
        &self,
        request: Option<&pdpb::RequestHeader>,
    ) -> Result<pdpb::ResponseHeader, Status> {
        self.member().store_header(request)
    }

    fn operator_header(
        &self,
        request: Option<&pdpb::RequestHeader>,
    ) -> Result<pdpb::ResponseHeader, Status> {
        self.member().operator_header(request)
    }

    fn cluster_id(&self) -> Result<u64, Status> {
        self.member().cluster_id()
    }

    async fn change(
        &self,
        header: pdpb::ResponseHeader,
        command: &Command,
    ) -> Result<pdpb::ResponseHeader, Status> {
        self.member().change(header, command).await
    }

    fn record_refusal(&self, command: &Command, refusal: &Refusal) {
        self.member().record_refusal(command, refusal);
    }

    fn record_store_refusal(&self, kind: &'static str, store: StoreId, sentence: String) {
        self.member().record_store_refusal(kind, store, sentence);
    }
}

/// Wraps the result of a service method in a gRPC response.
async fn respond<T>(
    answer: impl Future<Output = Result<T, Status>>,
) -> Result<Response<T>, Status> {
    answer.await.map(Response::new)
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
