//! The handling of a process that asks to join the group with an empty directory.

use tinykv_proto::placement::{JoinRequest, JoinResponse, NewMember};
use tonic::Status;

use super::Service;
use super::members::known_members_to_proto;
use crate::leadership::Leadership;
use crate::membership::{Admission, admission, irreplaceable_voter};
use crate::state::{Command, MemberRecord, Reply};

impl Service {
    /// Takes the next step of an admission. Fails with UNAVAILABLE until the process may join.
    pub(super) async fn admit(
        &self,
        leadership: &Leadership,
        request: JoinRequest,
    ) -> Result<JoinResponse, Status> {
        let group = self.group();
        let status = group.platform().status().await;
        let (Some(status), Some(region)) = (status, group.region()) else {
            return Err(Status::unavailable("this member has left the group"));
        };
        // Only a member with a record can be removed.
        if let Some(founder) = self.unregistered_founder(&request) {
            self.execute(&Command::InviteMember(founder)).await?;
        }
        let (silent, behind) = (&status.silent, &status.pending_peers);
        let step = admission(&group.state().read(), &region, &request, silent, behind);
        match step {
            Admission::Accept(member) => {
                return Ok(JoinResponse {
                    group: self.shared.member_clients.fingerprint(),
                    member_id: member.0,
                    members: known_members_to_proto(&group.state().read()),
                    ..JoinResponse::default()
                });
            }
            Admission::RetryLater(reason) => return Err(Status::unavailable(reason)),
            Admission::Refuse(reason) => return Ok(refused(reason)),
            Admission::Remove(member) => {
                tracing::warn!(%member, name = request.name, "replacing a member that has lost its data");
                self.execute(&Command::RemoveMember { member }).await?;
                leadership.wake_loop();
            }
            Admission::Invite => {}
        }
        let JoinRequest { name, url, .. } = request;
        let command = match self
            .invite_command(leadership, NewMember { name, url })
            .await?
        {
            Ok(command) => command,
            Err(reason) => return Ok(refused(reason)),
        };
        match self.execute(&command).await? {
            Reply::Refused(refusal) => Ok(refused(refusal.to_string())),
            _ => Err(Status::unavailable("the member is being added")),
        }
    }

    /// Refuses a process whose lost directory has cost the group its majority. Fails with UNAVAILABLE
    /// for any other, which asks again.
    pub(super) fn refuse_without_leader(
        &self,
        request: &JoinRequest,
    ) -> Result<JoinResponse, Status> {
        let region = self.group().region().unwrap_or_default();
        irreplaceable_voter(&self.group().state().read(), &region, &request.name)
            .map(refused)
            .ok_or_else(|| Status::unavailable("the placement group has no leader now"))
    }

    /// Returns the founder of this name, if it lost its directory before it could register.
    fn unregistered_founder(&self, request: &JoinRequest) -> Option<MemberRecord> {
        let founder = self
            .shared
            .initial_members
            .iter()
            .find(|it| it.name == request.name)?;
        self.group().region()?.peer(founder.id)?;
        let state = self.group().state().read();
        let is_known =
            state.members().contains_key(&founder.id) || state.has_removed_member(founder.id);
        (!is_known).then(|| MemberRecord::invited(founder.id, founder.name.clone(), founder.url()))
    }
}

fn refused(refusal: String) -> JoinResponse {
    JoinResponse {
        refusal,
        ..JoinResponse::default()
    }
}
