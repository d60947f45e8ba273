//! The `tinykv.placement.Members` service, for calls between members outside of Raft.

use std::time::Duration;

use tinykv_process::identity::StartHistory;
use tinykv_proto::placement;
use tinykv_raft::PeerId;
use tonic::{Request, Response, Status};

use super::members::known_members_to_proto;
use super::{Leader, Service, to_millis, unavailable};
use crate::convert::rules::labels_to_proto;
use crate::membership::{RegistrationError, check_registration};
use crate::readiness::SupportedVersions;
use crate::state::{Command, MemberRecord, Reply};

/// Longest wait for a majority to confirm this leader: two round trips to distant members.
const CONFIRMATION_TIME_MAX: Duration = Duration::from_millis(700);

#[tonic::async_trait]
impl placement::members_server::Members for Service {
    async fn greet(
        &self,
        request: Request<placement::GreetRequest>,
    ) -> Result<Response<placement::GreetResponse>, Status> {
        let request = request.into_inner();
        self.check_group(request.group)?;
        let leader_loop = self.leader_loop();
        if request.to != leader_loop.member().id.0 {
            return Err(Status::failed_precondition(format!(
                "this is member {}, not member {}",
                leader_loop.member().id,
                request.to
            )));
        }
        let known = self.shared.known_members.incarnation(PeerId(request.from));
        let wanted = request.cluster_version_wanted;
        let versions = leader_loop.group().platform().prepare_for(wanted).await;
        let leads = leader_loop.presumed_leadership().is_some()
            && leader_loop
                .await_leadership(CONFIRMATION_TIME_MAX)
                .await
                .is_some();
        let group = leader_loop.group();
        let time_ms = if leads {
            group.time_ms()
        } else {
            group.clock().at(group.now()).map_or(0, to_millis)
        };
        Ok(Response::new(placement::GreetResponse {
            incarnation: leader_loop.member().incarnation,
            asker_incarnation: known.unwrap_or(0),
            leads,
            time_ms,
            // After a restart, the state is empty until the log has been applied.
            has_data: self.shared.known_members.has_participated()
                || group.state().read().cluster_id().is_some(),
            cluster_version_max: versions.known,
            cluster_version_required: versions.required,
            labels: labels_to_proto(leader_loop.labels.iter()),
        }))
    }

    async fn join(
        &self,
        request: Request<placement::JoinRequest>,
    ) -> Result<Response<placement::JoinResponse>, Status> {
        let request = request.into_inner();
        match self.find_leader().await {
            Some(Leader::Local(leadership)) => {
                self.admit(&leadership, request).await.map(Response::new)
            }
            Some(Leader::Remote(leader)) => {
                let answer = self.shared.member_clients.join(leader, request).await;
                answer.map(Response::new)
            }
            None => self.refuse_without_leader(&request).map(Response::new),
        }
    }

    async fn register(
        &self,
        request: Request<placement::RegisterRequest>,
    ) -> Result<Response<placement::RegisterResponse>, Status> {
        let request = request.into_inner();
        self.check_group(request.group)?;
        let knowledge = SupportedVersions::from_proto(request.cluster_version_max, 0);
        let record = MemberRecord {
            id: PeerId(request.member_id),
            name: request.name,
            url: request.url,
            incarnation: request.incarnation,
            start_number: request.start_number,
            process: 0,
        };
        let starts = StartHistory::from_proto(&request.starts);
        match self.find_leader().await {
            Some(Leader::Local(leadership)) => {
                leadership.check_raised(self.group().state())?;
                let answer = self.register_here(record, starts, knowledge).await?;
                // A member that has registered can be added to the Raft group.
                leadership.wake_loop();
                Ok(Response::new(answer))
            }
            Some(Leader::Remote(leader)) => {
                let member_clients = &self.shared.member_clients;
                let answer = member_clients
                    .register(leader, &record, &starts, knowledge.known)
                    .await;
                answer.map(Response::new)
            }
            None => Err(Status::unavailable("the placement group has no leader now")),
        }
    }
}

impl Service {
    async fn register_here(
        &self,
        record: MemberRecord,
        starts: StartHistory,
        knowledge: SupportedVersions,
    ) -> Result<placement::RegisterResponse, Status> {
        let refused = |refusal: String| placement::RegisterResponse {
            refusal,
            members: Vec::new(),
        };
        if let Some(refusal) = self.registration_error(&record)? {
            return Ok(refused(refusal));
        }
        let in_force = self.group().state().read().cluster_version();
        if knowledge.known < in_force {
            return Ok(refused(format!(
                "the cluster is at version {in_force}, member {} runs a release that knows version {} \
                 at most: start it with a newer release",
                record.name, knowledge.known
            )));
        }
        let group = self.group();
        let command = Command::StartMember {
            member: record.clone(),
            starts,
        };
        let reply = group.propose(&command, None).await;
        match reply.map_err(|error| unavailable(&error))? {
            Reply::Refused(refusal) => {
                // It may have been removed meanwhile.
                self.registration_error(&record)?;
                tracing::warn!("refused: {refusal}");
                Ok(refused(refusal.to_string()))
            }
            _ => Ok(placement::RegisterResponse {
                refusal: String::new(),
                members: known_members_to_proto(&self.group().state().read()),
            }),
        }
    }

    /// Returns an error message if the member may not participate in the group.
    fn registration_error(&self, record: &MemberRecord) -> Result<Option<String>, Status> {
        let known = self.shared.known_members.incarnation(record.id);
        let group = self.group();
        let region = group.region().unwrap_or_default();
        let checked = check_registration(&group.state().read(), &region, known, record);
        match checked {
            Ok(()) => Ok(None),
            Err(RegistrationError::RetryLater(why)) => Err(Status::unavailable(why)),
            Err(RegistrationError::IdentityMismatch(refusal)) => Ok(Some(refusal)),
        }
    }

    fn check_group(&self, group: u64) -> Result<(), Status> {
        let clients = &self.shared.member_clients;
        if group == clients.fingerprint() || Some(group) == clients.listed_fingerprint() {
            return Ok(());
        }
        Err(Status::failed_precondition(
            "this member belongs to another placement group, or was started with another --initial-cluster",
        ))
    }
}
