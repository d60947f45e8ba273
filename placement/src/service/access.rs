//! `tinykv.security.Access`: users, roles and grants.

use std::sync::Arc;

use tinykv_access::{Change, Grant, Policy, SecretHash};
use tinykv_keys::cluster_version::REMOVED_USERS_FROM;
use tinykv_process::security::{ChangeKind, Session};
use tinykv_proto::security::access_server::Access;
use tinykv_proto::security::{
    ChangePolicyRequest, ChangePolicyResponse, GetPolicyRequest, GetPolicyResponse,
};
use tokio::sync::Mutex;
use tonic::{Request, Response, Status};

use super::local_member::LocalMember;
use crate::state::{Command, Reply};

/// Maximum number of steps in one policy change.
const STEPS_MAX: usize = 1024;

/// Serializes changes to the policy, because each revision builds on the previous one. Promotions and
/// restores change it too.
pub(super) type PolicyLock = Arc<Mutex<()>>;

/// The service that reads and changes the policy. Cheap to clone.
#[derive(Clone)]
pub(crate) struct AccessService {
    member: LocalMember,
    policy_lock: PolicyLock,
}

#[tonic::async_trait]
impl Access for AccessService {
    async fn get_policy(
        &self,
        request: Request<GetPolicyRequest>,
    ) -> Result<Response<GetPolicyResponse>, Status> {
        let session = session(&request)?;
        let policy = self.current_policy(session).await?;
        let allowed = session.check_grant(&Grant::EVERYTHING);
        allowed.map_err(|denial| session.record_denial("list users and roles", denial))?;
        let encoded = match request.get_ref().known_revision {
            Some(known) if known >= policy.revision => Vec::new(),
            _ if session.is_process() => policy.encode(),
            // Send no policy, because a store would otherwise keep this revision without its
            // password hashes.
            _ if request
                .get_ref()
                .header
                .as_ref()
                .is_some_and(|it| it.sender_id != 0) =>
            {
                Policy::default().encode()
            }
            _ => {
                let mut policy = session.guard().enforced_policy(&policy);
                policy
                    .users
                    .values_mut()
                    .for_each(|user| user.secrets.fill(SecretHash::default()));
                // No command shows these names.
                policy.removed.clear();
                policy.encode()
            }
        };
        Ok(Response::new(GetPolicyResponse {
            header: Some(
                self.member
                    .operator_header(request.get_ref().header.as_ref())?,
            ),
            policy: encoded.into(),
        }))
    }

    async fn change_policy(
        &self,
        request: Request<ChangePolicyRequest>,
    ) -> Result<Response<ChangePolicyResponse>, Status> {
        let (session, message) = (session(&request)?, request.get_ref());
        let steps = Change::decode(&message.steps).filter(|it| (1..=STEPS_MAX).contains(&it.len()));
        let steps = steps.ok_or_else(|| {
            Status::invalid_argument(format!(
                "a change must have 1 to {STEPS_MAX} steps that this release knows"
            ))
        })?;
        let action = steps
            .iter()
            .map(Change::to_string)
            .collect::<Vec<_>>()
            .join("; ");
        let _turn = self.policy_lock.lock().await;
        let policy = self.current_policy(session).await?;
        let header = Some(self.member.operator_header(message.header.as_ref())?);
        let mut needs = steps
            .iter()
            .filter_map(|step| step.required_grant(session.name().unwrap_or_default()));
        let allowed = session
            .check_authenticated()
            .and_then(|()| needs.try_for_each(|it| session.check_grant(&it)));
        allowed.map_err(|denial| session.record_denial(&action, denial))?;
        let line = session.begin_change(ChangeKind::Administrative, action);
        let revised = self.propose_revision(&policy, &steps, session).await;
        line.end(revised.as_ref().err().map(Status::message));
        Ok(Response::new(ChangePolicyResponse {
            header,
            revision: revised?,
        }))
    }
}

impl AccessService {
    pub(super) fn new(member: LocalMember, policy_lock: PolicyLock) -> AccessService {
        AccessService {
            member,
            policy_lock,
        }
    }

    /// Returns the current policy, and applies it to the session's further checks.
    async fn current_policy(&self, session: &Session) -> Result<Arc<Policy>, Status> {
        self.member.require_leadership().await?;
        let policy = self.member.group().state().read().policy();
        session.guard().adopt_policy(Arc::clone(&policy)).await;
        Ok(policy)
    }

    /// Replicates the next revision and returns its number.
    async fn propose_revision(
        &self,
        policy: &Policy,
        steps: &[Change],
        session: &Session,
    ) -> Result<u64, Status> {
        let version = self.member.group().state().read().cluster_version();
        let guard = session.guard();
        let mut next = guard
            .revise_policy(policy, steps)
            .map_err(|it| Status::invalid_argument(it.to_string()))?;
        if version < REMOVED_USERS_FROM {
            next.removed.clear();
        }
        check_lockout(&guard.policy(), &guard.enforced_policy(&next), session)?;
        let next = Arc::new(next);
        // Return UNKNOWN, because UNAVAILABLE would make the client resend the change.
        let reply = self
            .member
            .execute(&Command::SetPolicy(Arc::clone(&next)))
            .await;
        if let Reply::Refused(refusal) =
            reply.map_err(|status| Status::unknown(status.message()))?
        {
            return Err(Status::failed_precondition(refusal.to_string()));
        }
        guard.adopt_policy(Arc::clone(&next)).await;
        Ok(next.revision)
    }
}

/// Refuses a change after which its caller might be unable to administer the cluster.
fn check_lockout(policy: &Policy, next: &Policy, session: &Session) -> Result<(), Status> {
    let is_administrator = session
        .name()
        .is_some_and(|name| next.is_administrator(name));
    if next.is_enabled && !policy.is_enabled && !is_administrator {
        return Err(Status::failed_precondition(
            "enabling authentication would lock this caller out: connect over TLS with the certificate or \
             password of an administrator",
        ));
    }
    if let Some(name) = session.name().filter(|_| !session.is_process())
        && policy.gives_full_access(name)
        && !next.gives_full_access(name)
        && !next.has_administrator()
    {
        return Err(Status::failed_precondition(format!(
            "this would lock this caller out, because a user has only its grants and the cluster would \
             have no administrator: give {name} or another user `admin --cluster`"
        )));
    }
    Ok(())
}

pub(super) fn session<T>(request: &Request<T>) -> Result<&Session, Status> {
    request
        .extensions()
        .get()
        .ok_or_else(|| Status::internal("the request has no session"))
}
