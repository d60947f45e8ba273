//! RPC clients for calls to the other members outside of Raft.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tinykv_process::identity::StartHistory;
use tinykv_proto::placement::{
    GreetRequest, GreetResponse, JoinRequest, JoinResponse, RegisterRequest, RegisterResponse,
};
use tinykv_raft::PeerId;
use tonic::{Code, Status};

use super::known::KnownMembers;
use crate::config::{InitialCluster, InitialMember};
use crate::group::Group;
use crate::readiness::SupportedVersions;
use crate::state::{MemberRecord, State};

/// Delay between two rounds of greetings. With their timeout, it is below the default founding delay.
const GREETING_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for a greeting, which a follower answers from memory, and a leader after its confirmation.
const GREETING_TIME_MAX: Duration = Duration::from_secs(1);
/// Timeout for a greeting that makes the member write to its disk before it responds.
const PREPARATION_TIME_MAX: Duration = Duration::from_secs(2);
/// Timeout for a registration, which must commit a Raft entry.
const REGISTRATION_TIME_MAX: Duration = Duration::from_secs(4);

/// Clients of the other members.
pub(crate) struct MemberClients {
    /// The members known at startup.
    cluster: InitialCluster,
    own: PeerId,
    /// Provides the members that joined later, through the replicated state.
    group: Group,
    /// Provides the members that joined later, until the replicated state has arrived.
    known_members: Arc<KnownMembers>,
}

impl MemberClients {
    /// Creates clients for the members known at startup and for those listed in the state or in
    /// `known_members`.
    pub(crate) fn new(
        cluster: &InitialCluster,
        group: Group,
        known_members: Arc<KnownMembers>,
    ) -> MemberClients {
        MemberClients {
            cluster: cluster.clone(),
            own: cluster.own_member().id,
            group,
            known_members,
        }
    }

    /// Returns the group's fingerprint.
    pub(crate) fn fingerprint(&self) -> u64 {
        self.cluster.fingerprint()
    }

    /// Returns the fingerprint of a founder's changed list. A founder that runs 0.1.5 with the same list
    /// uses it in place of the group's.
    pub(crate) fn listed_fingerprint(&self) -> Option<u64> {
        self.cluster.changed_list().map(InitialCluster::fingerprint)
    }

    /// Returns the ids of the other members known at startup.
    pub(crate) fn initial_ids(&self) -> impl Iterator<Item = PeerId> {
        let ids = self.cluster.members().iter().map(|it| it.id);
        ids.filter(|id| *id != self.own)
    }

    /// Returns the ids of the other members from all sources.
    pub(crate) fn all_ids(&self) -> BTreeSet<PeerId> {
        let mut ids: BTreeSet<PeerId> = self.initial_ids().collect();
        let state = self.group.state().read();
        ids.extend(
            state
                .members()
                .values()
                .filter(|it| !it.is_invited())
                .map(|it| it.id),
        );
        ids.extend(self.known_members.listed_ids());
        ids.remove(&self.own);
        ids
    }

    /// Returns whether a member's address is known.
    pub(crate) fn has_address(&self, member: PeerId) -> bool {
        self.url(member).is_some()
    }

    /// Returns the URL that the flags or the join response give to a member, which may be this one.
    pub(crate) fn configured_url(&self, member: PeerId, state: &State) -> Option<String> {
        self.initial(member).map(InitialMember::url).or_else(|| {
            let name = &state.members().get(&member)?.name;
            let address = self.cluster.listed_address(member, name)?;
            Some(format!("http://{address}"))
        })
    }

    fn initial(&self, member: PeerId) -> Option<&InitialMember> {
        self.cluster.members().iter().find(|it| it.id == member)
    }

    fn url(&self, member: PeerId) -> Option<String> {
        let state = self.group.state().read();
        let registered = state.members().get(&member).map(|it| it.url.clone());
        let configured = self.configured_url(member, &state);
        // A member that has moved cannot register its address until the cluster is raised.
        let known = if state.awaits_raise() {
            configured.or(registered)
        } else {
            registered.or(configured)
        };
        drop(state);
        known.or_else(|| Some(self.known_members.listed_member(member)?.url))
    }

    /// Returns the name of a member that has not been removed.
    fn name(&self, member: PeerId) -> Option<String> {
        let state = self.group.state().read();
        let initial = self
            .initial(member)
            .filter(|_| !state.has_removed_member(member));
        let name = state.members().get(&member).map(|it| &it.name);
        name.or(initial.map(|it| &it.name)).cloned()
    }

    /// Greets all members periodically, so that one with an empty directory learns that its group
    /// exists. A follower leaves this to its leader.
    pub(crate) async fn keep_greeting(&self) -> ! {
        loop {
            self.group.sleep(GREETING_INTERVAL).await;
            let known = self.group.known_leader();
            if known.leads || known.leader.is_none() {
                let mut ids: BTreeSet<PeerId> = self.initial_ids().collect();
                ids.extend(self.group.state().read().members().keys());
                ids.retain(|id| *id != self.own && self.name(*id).is_some());
                join_all(ids.into_iter().map(|id| self.greet(id))).await;
            }
        }
    }

    /// Calls a member. The call fails if it takes longer than `limit`.
    async fn call<T, F: Future<Output = Result<T, Status>>>(
        &self,
        member: PeerId,
        limit: Duration,
        call: impl FnOnce(&str) -> F,
    ) -> Result<T, Status> {
        let url = self.url(member);
        let url = url.ok_or_else(|| Status::not_found("there is no such member"))?;
        let answer = self.group.with_timeout(limit, call(&url)).await;
        answer.unwrap_or_else(|| Err(Status::deadline_exceeded("no answer in time")))
    }

    /// Like [`MemberClients::call`], for a request with the group's fingerprint. A member that refuses it
    /// is asked again with [`MemberClients::listed_fingerprint`].
    async fn call_in_group<T, F: Future<Output = Result<T, Status>>>(
        &self,
        member: PeerId,
        limit: Duration,
        call: impl Fn(&str, u64) -> F,
    ) -> Result<T, Status> {
        let group = self.fingerprint();
        let refusal = match self.call(member, limit, |url| call(url, group)).await {
            Err(status) if status.code() == Code::FailedPrecondition => status,
            answer => return answer,
        };
        let listed = self.listed_fingerprint().ok_or(refusal)?;
        self.call(member, limit, |url| call(url, listed)).await
    }

    /// Requests a member's identity. Fails quickly if the member is not running.
    pub(crate) async fn greet(&self, member: PeerId) -> Result<GreetResponse, Status> {
        self.greet_within(member, 0, GREETING_TIME_MAX).await
    }

    /// Requests the cluster versions that a member supports. Unless `wanted` is 0, the member first
    /// prepares for that version (`tinykv_process::version`).
    pub(crate) async fn request_prepare(
        &self,
        member: PeerId,
        wanted: u32,
    ) -> Result<SupportedVersions, Status> {
        let limit = match wanted {
            0 => GREETING_TIME_MAX,
            _ => PREPARATION_TIME_MAX,
        };
        let answer = self.greet_within(member, wanted, limit).await?;
        let (known, required) = (answer.cluster_version_max, answer.cluster_version_required);
        Ok(SupportedVersions::from_proto(known, required))
    }

    async fn greet_within(
        &self,
        member: PeerId,
        cluster_version_wanted: u32,
        limit: Duration,
    ) -> Result<GreetResponse, Status> {
        let request = GreetRequest {
            group: self.fingerprint(),
            from: self.own.0,
            to: member.0,
            cluster_version_wanted,
            to_name: self.name(member).unwrap_or_default(),
            from_url: if self.known_members.has_participated() {
                self.cluster.own_member().url()
            } else {
                String::new()
            },
        };
        let platform = self.group.platform();
        self.call_in_group(member, limit, |url, group| {
            let request = GreetRequest {
                group,
                ..request.clone()
            };
            platform.greet(member, url, request)
        })
        .await
    }

    /// Forwards a join request to another member.
    pub(crate) async fn join(
        &self,
        leader: PeerId,
        request: JoinRequest,
    ) -> Result<JoinResponse, Status> {
        let platform = self.group.platform();
        self.call(leader, REGISTRATION_TIME_MAX, |url| {
            platform.join(leader, url, request)
        })
        .await
    }

    /// Sends a member's identity, the starts recorded in its data directory and its supported
    /// cluster versions to another member, which forwards them to the leader.
    pub(crate) async fn register(
        &self,
        leader: PeerId,
        record: &MemberRecord,
        starts: &StartHistory,
        cluster_version_max: u32,
    ) -> Result<RegisterResponse, Status> {
        let request = RegisterRequest {
            group: self.fingerprint(),
            member_id: record.id.0,
            name: record.name.clone(),
            url: record.url.clone(),
            incarnation: record.incarnation,
            start_number: record.start_number,
            cluster_version_max,
            starts: starts.to_proto(),
        };
        let platform = self.group.platform();
        self.call_in_group(leader, REGISTRATION_TIME_MAX, |url, group| {
            let request = RegisterRequest {
                group,
                ..request.clone()
            };
            platform.register(leader, url, request)
        })
        .await
    }
}
