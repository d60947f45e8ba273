//! The platform of a real process: a node, the operating system and gRPC.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use tinykv_env::Env;
use tinykv_node::handle::{NodeHandle, RequestTarget};
use tinykv_node::regions::directory::Directory;
use tinykv_node::transport::Resolver;
use tinykv_process::identity::{IdentityRecord, StartHistory};
use tinykv_process::version::CLUSTER_VERSION_MAX;
use tinykv_proto::pdpb::StateMark;
use tinykv_proto::placement::members_client::MembersClient;
use tinykv_proto::placement::{
    GreetRequest, GreetResponse, JoinRequest, JoinResponse, RegisterRequest, RegisterResponse,
};
use tinykv_proto::rebuild::GenerationRequest;
use tinykv_proto::rebuild::rebuild_client::RebuildClient;
use tinykv_raft::{PeerId, Term};
use tinykv_replica::{AdminAction, BirthParams, Command, GroupStatus, Outcome, StoreId};
use tinykv_tls::{Channel, Recipient};
use tokio::sync::watch;
use tonic::Status;

use super::Platform;
use crate::machine::{GROUP, Machine};
use crate::readiness::SupportedVersions;
use crate::state::Reply;

/// The platform of a member that runs as a real process.
pub(crate) struct NodePlatform {
    node: NodeHandle<Machine>,
    env: Arc<dyn Env>,
    /// The time that is subtracted from the machine's wall clock.
    clock_lag: Duration,
    record: Arc<IdentityRecord>,
    resolver: Arc<dyn Resolver>,
    /// Lazily created connections to the other members, with their URLs.
    channels: Mutex<BTreeMap<PeerId, (String, Channel)>>,
    /// Connections to stores. They are kept, because a slow handshake outlasts one call.
    store_channels: Mutex<BTreeMap<StoreId, (String, Channel)>>,
}

impl NodePlatform {
    pub(crate) fn new(
        node: NodeHandle<Machine>,
        env: Arc<dyn Env>,
        clock_lag: Duration,
        record: Arc<IdentityRecord>,
        resolver: Arc<dyn Resolver>,
    ) -> NodePlatform {
        NodePlatform {
            node,
            env,
            clock_lag,
            record,
            resolver,
            channels: Mutex::default(),
            store_channels: Mutex::default(),
        }
    }

    fn client(
        &self,
        member: PeerId,
        url: &str,
    ) -> impl Future<Output = MembersClient<Channel>> + use<> {
        let mut channels = self.channels.lock();
        let channel = match channels.get(&member) {
            Some((known, channel)) if known == url => channel.clone(),
            _ => {
                let channel = self.resolver.credentials().channel(url);
                channels.insert(member, (url.to_owned(), channel.clone()));
                channel
            }
        };
        let resolver = self.resolver.clone();
        async move {
            // Two groups whose founders have the same names also have the same fingerprint.
            let destination = resolver.resolve(StoreId(member.0)).await;
            MembersClient::new(match destination.and_then(|it| it.incarnation) {
                Some(incarnation) => channel.to(Recipient::Member { incarnation }),
                None => channel,
            })
        }
    }
}

impl Platform for NodePlatform {
    fn env(&self) -> &dyn Env {
        self.env.as_ref()
    }

    fn wall_clock(&self) -> Duration {
        self.env.wall_clock().saturating_sub(self.clock_lag)
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        Box::pin(async move { tokio::time::sleep(time).await })
    }

    fn directory(&self) -> &Directory {
        self.node.directory()
    }

    fn send_questions(&self) {
        self.node.send_questions();
    }

    fn read_index(&self, deadline: Duration) -> BoxFuture<'_, Outcome<Reply>> {
        let target = RequestTarget {
            group: GROUP,
            peer: None,
            term: None,
            deadline,
            answer_by: deadline,
        };
        Box::pin(self.node.read(target, None))
    }

    fn watch_peer(&self) -> watch::Receiver<()> {
        self.node.directory().subscribe_changes()
    }

    fn status(&self) -> BoxFuture<'_, Option<GroupStatus>> {
        Box::pin(self.node.status(GROUP))
    }

    fn create(&self, birth: BirthParams) {
        self.node.create(birth);
    }

    fn propose(
        &self,
        command: Command,
        term: Option<Term>,
        deadline: Duration,
    ) -> BoxFuture<'_, Outcome<Reply>> {
        let target = RequestTarget {
            group: GROUP,
            peer: None,
            term,
            deadline,
            answer_by: deadline,
        };
        Box::pin(self.node.propose(target, command))
    }

    fn propose_admin(
        &self,
        action: AdminAction,
        deadline: Duration,
    ) -> BoxFuture<'_, Outcome<Reply>> {
        Box::pin(self.node.admin(GROUP, action, deadline))
    }

    fn starts(&self) -> StartHistory {
        self.record.starts()
    }

    fn confirm_start(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.record.on_admitted())
    }

    fn prepare_for(&self, wanted: u32) -> BoxFuture<'_, SupportedVersions> {
        Box::pin(async move {
            let record = Arc::clone(&self.record);
            let is_new = record.versions().required < wanted && wanted <= CLUSTER_VERSION_MAX;
            if is_new {
                let written = tokio::task::spawn_blocking(move || record.require_version(wanted));
                match written.await {
                    Ok(Ok(())) => tracing::info!("prepared for cluster version {wanted}"),
                    Ok(Err(error)) => {
                        tracing::warn!("cannot prepare for version {wanted}: {error}");
                    }
                    Err(error) => tracing::warn!("cannot prepare for version {wanted}: {error}"),
                }
            }
            SupportedVersions::from_proto(CLUSTER_VERSION_MAX, self.record.versions().required)
        })
    }

    fn store_mark(
        &self,
        cluster: u64,
        store: StoreId,
        address: &str,
    ) -> BoxFuture<'static, Result<StateMark, Status>> {
        let mut channels = self.store_channels.lock();
        let channel = match channels.get(&store) {
            Some((known, channel)) if known == address => channel.clone(),
            _ => self.resolver.credentials().channel(address),
        };
        channels.insert(store, (address.to_owned(), channel.clone()));
        let mut client = RebuildClient::new(channel.to(Recipient::store(cluster, store.0)));
        Box::pin(async move {
            let response = client.generation(GenerationRequest {}).await?.into_inner();
            Ok(StateMark {
                generation: response.generation,
                ..response.state_mark.unwrap_or_default()
            })
        })
    }

    fn greet(
        &self,
        member: PeerId,
        url: &str,
        request: GreetRequest,
    ) -> BoxFuture<'static, Result<GreetResponse, Status>> {
        let client = self.client(member, url);
        Box::pin(async move { Ok(client.await.greet(request).await?.into_inner()) })
    }

    fn join(
        &self,
        member: PeerId,
        url: &str,
        request: JoinRequest,
    ) -> BoxFuture<'static, Result<JoinResponse, Status>> {
        let client = self.client(member, url);
        Box::pin(async move { Ok(client.await.join(request).await?.into_inner()) })
    }

    fn register(
        &self,
        member: PeerId,
        url: &str,
        request: RegisterRequest,
    ) -> BoxFuture<'static, Result<RegisterResponse, Status>> {
        let client = self.client(member, url);
        Box::pin(async move { Ok(client.await.register(request).await?.into_inner()) })
    }
}
