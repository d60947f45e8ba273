//! A placement member without sockets, threads or clocks of its own: the leader loop, the
//! registration and the services on top of a [`Platform`]. [`crate::process`] runs it as a process,
//! and the simulator polls it as tasks.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use tinykv_process::failure::Failure;
use tinykv_process::identity::Identity;
use tinykv_process::process::Stop;
use tinykv_raft::PeerId;
use tinykv_replica::{BirthParams, Peer, Region, RegionEpoch, RegionState, StoreId};

use crate::config::InitialCluster;
use crate::group::Group;
use crate::leader_loop::LeaderLoop;
use crate::machine::{GROUP, SharedState};
use crate::members::clients::MemberClients;
use crate::members::registration::Registration;
use crate::state::MemberRecord;

pub use crate::leadership::Leadership;
pub use crate::members::discovery::{Answer, Decision, Discovery, JoinAttempt};
pub use crate::members::joining::accept;
pub use crate::members::known::KnownMembers;
pub use crate::members::resolver::MemberResolver;
pub use crate::members::start::{StartMode, choose_start};
pub use crate::platform::{Platform, PlatformFuture};
pub use crate::service::Service;

/// The inputs for constructing a member.
pub struct CoreParts {
    /// The platform that the member runs on.
    pub platform: Arc<dyn Platform>,
    /// The replicated state as applied on this member.
    pub state: SharedState,
    /// The members known at startup, including this one.
    pub cluster: InitialCluster,
    /// The members that this one has contacted or learned about.
    pub known_members: Arc<KnownMembers>,
    /// The identity of the data directory and of the current start.
    pub identity: Identity,
    /// The path of the data directory, for error messages.
    pub data_dir: PathBuf,
    /// Whether the data directory has never held a peer.
    pub is_new: bool,
    /// The member's location.
    pub labels: BTreeMap<String, String>,
    /// The member's memory budget, which limits the regions that it is asked to make.
    pub budget_bytes: u64,
}

/// A placement member. See the module documentation.
pub struct Core {
    leader_loop: Arc<LeaderLoop>,
    service: Service,
    registration: Registration,
}

impl Core {
    /// Creates a member. It stays idle until [`Core::run`].
    pub fn new(parts: CoreParts) -> Core {
        let CoreParts {
            platform,
            state,
            cluster,
            known_members,
            identity,
            data_dir,
            is_new,
            labels,
            budget_bytes,
        } = parts;
        let group = Group::new(platform, state);
        let clients = MemberClients::new(&cluster, group.clone(), Arc::clone(&known_members));
        let clients = Arc::new(clients);
        let record = own_record(&cluster, identity);
        let leader_loop =
            LeaderLoop::new(group.clone(), record.clone(), labels, Arc::clone(&clients));
        let succession = Arc::clone(&leader_loop.succession);
        let leader_loop = Arc::new(leader_loop);
        Core {
            service: Service::new(
                Arc::clone(&leader_loop),
                &cluster,
                Arc::clone(&clients),
                Arc::clone(&known_members),
                budget_bytes,
            ),
            leader_loop,
            registration: Registration {
                member_clients: clients,
                succession,
                known_members,
                group,
                record,
                data_dir,
                initial_state: (is_new && cluster.is_founding())
                    .then(|| initial_group_state(&cluster)),
                is_joining: !cluster.is_founding(),
            },
        }
    }

    /// Returns the member's RPC service.
    pub fn service(&self) -> Service {
        self.service.clone()
    }

    pub(crate) fn leader_loop(&self) -> &Arc<LeaderLoop> {
        &self.leader_loop
    }

    /// Returns the member's two tasks, the leader loop and the registration, which run until `stop`
    /// is requested. The registration fails if the data directory is not allowed to participate in
    /// the group.
    pub fn run(
        self,
        stop: Stop,
    ) -> (
        impl Future<Output = ()> + Send + 'static,
        impl Future<Output = Result<(), Failure>> + Send + 'static,
    ) {
        let (leader_loop, asked) = (self.leader_loop, stop.clone());
        let (registration, member) = (self.registration, Arc::clone(&leader_loop));
        let clients = Arc::clone(&registration.member_clients);
        (async move { leader_loop.run(asked).await }, async move {
            tokio::select! {
                biased;
                ended = registration.run(&stop) => ended,
                ended = member.succession.watch(member.group(), &stop) => ended,
                never = clients.keep_greeting() => never,
                never = member.log_raise_obstacles() => never,
            }
        })
    }
}

/// Returns the group's initial state, which is the same for all founding members.
fn initial_group_state(cluster: &InitialCluster) -> BirthParams {
    let peer = |id: PeerId| Peer::voter(id, StoreId(id.0));
    let region = Region {
        id: GROUP,
        epoch: RegionEpoch::FIRST,
        peers: cluster
            .members()
            .iter()
            .map(|member| peer(member.id))
            .collect(),
        ..Region::default()
    };
    BirthParams {
        peer: peer(cluster.own_member().id),
        state: RegionState {
            region,
            // All members exist from the start, so the group need not wait for any.
            open: true,
            ..RegionState::default()
        },
    }
}

fn own_record(cluster: &InitialCluster, identity: Identity) -> MemberRecord {
    let own = cluster.own_member();
    MemberRecord {
        id: own.id,
        name: own.name.clone(),
        url: own.url(),
        incarnation: identity.incarnation,
        start_number: identity.start_number,
        process: 0,
    }
}
