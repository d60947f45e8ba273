//! The steps that all handlers share: finding the leader, checking a request's header, and
//! replicating a command.

use std::sync::Arc;
use std::time::Duration;

use tinykv_proto::pdpb;
use tinykv_raft::PeerId;
use tinykv_replica::StoreId;
use tonic::Status;

use super::plans::plan_refusal;
use super::{ELECTION_WAIT_MAX, Leader, error_header, refusal_header, success_header, unavailable};
use crate::group::Group;
use crate::leader_loop::LeaderLoop;
use crate::leadership::Leadership;
use crate::members::clients::MemberClients;
use crate::state::{Command, Refusal, Reply};

/// Delay between two attempts to find the leader.
const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Maximum size of the command for one change, in bytes. Valid ones are far smaller, but most are checked only
/// when they are applied, which takes many times their size on each member.
pub(super) const CHANGE_BYTES_MAX: usize = 1 << 20;

/// The kind of a refused registration of a store.
pub(super) const REGISTER: &str = "register";

/// The member on which a handler runs. Cheap to clone.
#[derive(Clone)]
pub(super) struct LocalMember {
    leader_loop: Arc<LeaderLoop>,
    member_clients: Arc<MemberClients>,
}

impl LocalMember {
    pub(super) fn new(
        leader_loop: Arc<LeaderLoop>,
        member_clients: Arc<MemberClients>,
    ) -> LocalMember {
        LocalMember {
            leader_loop,
            member_clients,
        }
    }

    pub(super) fn leader_loop(&self) -> &LeaderLoop {
        &self.leader_loop
    }

    pub(super) fn group(&self) -> &Group {
        self.leader_loop.group()
    }

    /// Returns this member's leadership, waiting for an election to finish. Fails with UNAVAILABLE
    /// if this member is not the leader, or the cluster waits for the automatic raise.
    pub(super) async fn require_leadership(&self) -> Result<Arc<Leadership>, Status> {
        let leadership = self.require_any_leadership().await?;
        leadership.check_raised(self.group().state())?;
        Ok(leadership)
    }

    /// Like [`LocalMember::require_leadership`], for the calls that are served during the raise too.
    pub(super) async fn require_any_leadership(&self) -> Result<Arc<Leadership>, Status> {
        match self.find_leader().await {
            Some(Leader::Local(leadership)) => Ok(leadership),
            Some(Leader::Remote(_)) | None => Err(Status::unavailable(
                "this member does not lead the placement group",
            )),
        }
    }

    /// Finds the leader, waiting for an election to finish. Another member counts as the leader
    /// only if it confirms that, because a direct call detects a dead leader sooner than Raft does.
    pub(super) async fn find_leader(&self) -> Option<Leader> {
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
            answer = self.member_clients.greet(member) => answer.is_ok_and(|it| it.leads),
            () = replaced => false,
        }
    }

    /// Checks a request's cluster id and its mark of the state, and builds the response header.
    pub(super) fn header(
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

    /// Like [`LocalMember::header`], for a call that only stores may make. Such a caller's mark can prove
    /// that this member must exit.
    pub(super) fn store_header(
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

    /// Like [`LocalMember::header`], but accepts cluster id 0, because an administrator may not know
    /// the id yet.
    pub(super) fn operator_header(
        &self,
        request: Option<&pdpb::RequestHeader>,
    ) -> Result<pdpb::ResponseHeader, Status> {
        match request.map_or(0, |header| header.cluster_id) {
            0 => Ok(success_header(self.cluster_id()?)),
            _ => self.header(request),
        }
    }

    /// Returns the cluster id. Fails with UNAVAILABLE until the first leader has chosen it.
    pub(super) fn cluster_id(&self) -> Result<u64, Status> {
        let id = self.group().state().read().cluster_id();
        id.ok_or_else(|| Status::unavailable("the placement group is not ready yet"))
    }

    /// Proposes a command that changes stores or settings, and updates the view from the result.
    ///
    /// # Errors
    /// UNAVAILABLE if the command is not known to be applied. It is safe to retry.
    pub(super) async fn execute(&self, command: &Command) -> Result<Reply, Status> {
        if let Some(refusal) = plan_refusal(self.leader_loop(), command) {
            return Ok(Reply::Refused(refusal));
        }
        let group = self.group();
        let reply = group.propose(command, None).await;
        let reply = reply.map_err(|error| unavailable(&error))?;
        if let Some(leadership) = self.leader_loop().presumed_leadership() {
            leadership.sync_view(&group.state().read());
        }
        Ok(reply)
    }

    /// Executes a command for an RPC, and adds any refusal to the response header `header`.
    pub(super) async fn change(
        &self,
        header: pdpb::ResponseHeader,
        command: &Command,
    ) -> Result<pdpb::ResponseHeader, Status> {
        if command.encode().len() > CHANGE_BYTES_MAX {
            let sentence = format!("the change takes more than {CHANGE_BYTES_MAX} bytes");
            let kind = pdpb::ErrorType::InvalidValue;
            return Ok(error_header(header, kind, sentence));
        }
        Ok(match self.execute(command).await? {
            Reply::Refused(reason) => {
                self.record_refusal(command, &reason);
                // Losing the bootstrap race is normal for all stores but one.
                match reason {
                    Refusal::AlreadyBootstrapped => tracing::debug!("refused: {reason}"),
                    _ => tracing::warn!("refused: {reason}"),
                }
                refusal_header(header, &reason)
            }
            _ => header,
        })
    }

    /// Records a rejected command for a store.
    pub(super) fn record_refusal(&self, command: &Command, refusal: &Refusal) {
        let (kind, store) = match command {
            Command::SetStoreLife { store, .. } => ("drain", store),
            Command::EvictLeaders { store } => ("evict-leader", store),
            Command::SetLabels { store, .. } => ("label", store),
            Command::ForgetStore { store } => ("remove-tombstone", store),
            Command::PutStore(store) | Command::StartStore { store, .. }
                if *refusal != Refusal::NotBootstrapped =>
            {
                (REGISTER, &store.id)
            }
            _ => return,
        };
        self.record_store_refusal(kind, *store, refusal.to_string());
    }

    pub(super) fn record_store_refusal(
        &self,
        kind: &'static str,
        store: StoreId,
        sentence: String,
    ) {
        if let Some(leadership) = self.leader_loop().presumed_leadership() {
            let now = self.group().now();
            leadership
                .update_coordinator(|it| it.record_refusal(kind, None, vec![store], sentence, now));
        }
    }
}

fn mark_of(request: Option<&pdpb::RequestHeader>) -> pdpb::StateMark {
    pdpb::StateMark {
        generation: request.map_or(0, |it| it.generation),
        ..request.and_then(|it| it.state_mark).unwrap_or_default()
    }
}
