//! RPCs that list and change the members of the placement group.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_process::reachable::is_unspecified;
use tinykv_proto::pdpb::{self, ErrorType};
use tinykv_proto::placement::change_members_request::Change;
use tinykv_proto::placement::{self, MemberStanding};
use tinykv_raft::PeerId;
use tinykv_replica::{AdminAction, Outcome, PeerRole};
use tonic::Status;

use super::{Leader, Service, error_header, success_header, to_millis, unavailable};
use crate::config::check_address;
use crate::leadership::Leadership;
use crate::membership::removal_blocker;
use crate::state::{Command, MemberRecord, State};

fn member_to_proto(id: PeerId, name: &str, url: String) -> pdpb::Member {
    pdpb::Member {
        name: name.to_owned(),
        member_id: id.0,
        peer_urls: vec![url.clone()],
        client_urls: vec![url],
        binary_version: env!("CARGO_PKG_VERSION").into(),
        ..pdpb::Member::default()
    }
}

/// Maximum length of a new member's name, and of its address. A host name has at most 253 bytes.
const TEXT_BYTES_MAX: usize = 512;

impl Service {
    /// Lists the members and the leader; any member can respond. The listed leader has just
    /// confirmed its leadership. The call waits for an election to finish, because clients require
    /// a leader in the response.
    pub(super) async fn get_members(&self) -> Result<pdpb::GetMembersResponse, Status> {
        let id = match self.find_leader().await {
            Some(Leader::Local(_)) => Some(self.leader_loop().member().id),
            Some(Leader::Remote(id)) => Some(id),
            None => None,
        };
        let cluster_id = self.cluster_id()?;
        let members = self.members();
        let leader = id.and_then(|id| {
            let mut members = members.iter();
            members.find(|member| member.member_id == id.0).cloned()
        });
        let Some(leader) = leader else {
            return Err(Status::unavailable("the placement group has no leader now"));
        };
        Ok(pdpb::GetMembersResponse {
            header: Some(success_header(cluster_id)),
            members,
            leader: Some(leader.clone()),
            etcd_leader: Some(leader),
            generation: self.group().state().read().generation(),
        })
    }

    /// Returns the members as reported to clients, sorted by id: those known at startup and those
    /// that have joined.
    pub(super) fn members(&self) -> Vec<pdpb::Member> {
        let state = self.group().state().read();
        let first = self.shared.initial_members.iter();
        let first = first.filter(|it| !state.has_removed_member(it.id));
        let mut members: BTreeMap<PeerId, pdpb::Member> = first
            .map(|it| (it.id, member_to_proto(it.id, &it.name, it.url())))
            .collect();
        let came = state.members().values().filter(|it| !it.is_invited());
        for member in came {
            // A member that has moved cannot register its address until the cluster is raised.
            let configured = self.shared.member_clients.configured_url(member.id, &state);
            let url = configured.filter(|_| state.awaits_raise());
            let url = url.unwrap_or_else(|| member.url.clone());
            members.insert(member.id, member_to_proto(member.id, &member.name, url));
        }
        members.into_values().collect()
    }

    /// Executes the requested membership change, if any, and returns the status of all members.
    pub(super) async fn manage_members(
        &self,
        message: placement::ChangeMembersRequest,
    ) -> Result<placement::ChangeMembersResponse, Status> {
        // The automatic raise waits for a dead member until it is removed.
        let leadership = self.require_any_leadership().await?;
        let mut header = self.operator_header(message.header.as_ref())?;
        let command = match message.change {
            None => None,
            Some(Change::Add(new)) => Some(self.invite_command(&leadership, new).await?),
            Some(Change::TransferTo(id)) => self.transfer_to(PeerId(id)).await.err().map(Err),
            Some(Change::Remove(id)) => {
                let member = PeerId(id);
                if let Some(sentence) = self.removal_blocker(member).await {
                    return Ok(placement::ChangeMembersResponse {
                        header: Some(error_header(header, ErrorType::InvalidValue, sentence)),
                        members: Vec::new(),
                    });
                }
                Some(Ok(Command::RemoveMember { member }))
            }
        };
        match command {
            None => {}
            Some(Ok(command)) => header = self.change(header, &command).await?,
            Some(Err(sentence)) => {
                header = error_header(header, ErrorType::InvalidValue, sentence);
            }
        }
        Ok(placement::ChangeMembersResponse {
            header: Some(header),
            members: self.member_statuses().await,
        })
    }

    /// Builds the command that invites a new member, or returns a validation error.
    pub(super) async fn invite_command(
        &self,
        leadership: &Leadership,
        new: placement::NewMember,
    ) -> Result<Result<Command, String>, Status> {
        let address = new.url.strip_prefix("http://").unwrap_or(&new.url);
        if new.name.len().max(address.len()) > TEXT_BYTES_MAX {
            return Ok(Err(format!(
                "a member's name and its address may each have {TEXT_BYTES_MAX} bytes"
            )));
        }
        if new.name.is_empty() || check_address(address, "the address").is_err() {
            return Ok(Err(format!(
                "a new member needs a name and an address HOST:PORT, not `{}` and `{address}`",
                new.name
            )));
        }
        if is_unspecified(address) {
            return Ok(Err(format!(
                "{address} is a wildcard address: give one that the other members can reach"
            )));
        }
        let ids = self.leader_loop().take_ids(leadership, 1).await;
        let ids = ids.map_err(|error| unavailable(&error))?;
        Ok(Ok(Command::InviteMember(MemberRecord::invited(
            PeerId(ids.start),
            new.name,
            format!("http://{address}"),
        ))))
    }

    /// Transfers the group's leadership to a member.
    async fn transfer_to(&self, member: PeerId) -> Result<(), String> {
        let group = self.group();
        if group.known_leader().leader == Some(member) {
            return Ok(());
        }
        match group
            .platform()
            .propose_admin(
                AdminAction::TransferLeader { to: Some(member) },
                group.now() + super::ELECTION_WAIT_MAX,
            )
            .await
        {
            Outcome::DefinitelyNot(_) => Err(format!(
                "member {member} cannot lead now: it must be a voter and be up; see `member list`"
            )),
            Outcome::Ok(_) | Outcome::Undetermined(_) => Ok(()),
        }
    }

    /// Returns an error message if the group would lose its quorum without `member`.
    async fn removal_blocker(&self, member: PeerId) -> Option<String> {
        let group = self.group();
        let region = group.region()?;
        let status = group.platform().status().await?;
        removal_blocker(&region, member, &status.silent, &status.pending_peers)
    }

    /// Returns the status of all members.
    pub(super) async fn member_statuses(&self) -> Vec<placement::MemberStatus> {
        let group = self.group();
        let silent = group.platform().status().await.map(|status| status.silent);
        let silent: BTreeMap<PeerId, Duration> = silent.into_iter().flatten().collect();
        let leader = group.known_leader().leader;
        let region = group.region().unwrap_or_default();
        let role = |id: PeerId| region.peer(id).map(|peer| peer.role);
        let members = self.members();
        let state = group.state().read();
        let told = members.into_iter().map(|it| {
            let id = PeerId(it.member_id);
            let standing = match role(id) {
                Some(PeerRole::Voter) => MemberStanding::Voting,
                Some(_) | None => MemberStanding::Joining,
            };
            let url = it.client_urls.into_iter().next().unwrap_or_default();
            (id, it.name, url, standing)
        });
        let invited = state.members().values().filter(|it| it.is_invited());
        let invited = invited.map(|it| {
            let standing = MemberStanding::Invited;
            (it.id, it.name.clone(), it.url.clone(), standing)
        });
        let leaving = state.removed_members().filter(|it| role(it.id).is_some());
        let leaving = leaving.map(|it| {
            let standing = MemberStanding::Leaving;
            (it.id, it.name.clone(), it.url.clone(), standing)
        });
        let mut members: Vec<_> = told.chain(invited).chain(leaving).collect();
        members.sort_by_key(|member| member.0);
        let status = |(id, name, url, standing): (PeerId, String, String, MemberStanding)| {
            placement::MemberStatus {
                member_id: id.0,
                name,
                url,
                standing: standing.into(),
                leads: leader == Some(id),
                silent_ms: silent.get(&id).copied().map_or(0, to_millis),
            }
        };
        members.into_iter().map(status).collect()
    }
}

/// Returns all members that have registered.
pub(super) fn known_members_to_proto(state: &State) -> Vec<placement::KnownMember> {
    let came = state.members().values().filter(|it| !it.is_invited());
    let known = came.map(|it| placement::KnownMember {
        member_id: it.id.0,
        name: it.name.clone(),
        url: it.url.clone(),
        incarnation: it.incarnation,
    });
    known.collect()
}
