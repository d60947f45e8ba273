//! Keeps a store's copy of the access policy up to date. While placement is unavailable, the last
//! policy stays in force.

use std::sync::Arc;

use tinykv_access::Policy;
use tinykv_process::process::Stop;
use tinykv_process::security::{Guard, POLICY_POLL_INTERVAL};
use tinykv_proto::security::GetPolicyRequest;
use tinykv_tls::Credentials;

use super::{CallError, Placement};

impl Placement {
    /// Returns this store's certificates.
    pub fn credentials(&self) -> &Credentials {
        self.link.credentials()
    }

    /// Fetches the policy before the store starts serving. A store that has never had a policy
    /// waits for placement, because it cannot authorize callers without one. Returns false if a
    /// stop is requested first.
    pub(crate) async fn first_policy(
        &self,
        guard: &Arc<Guard>,
        stop: &Stop,
    ) -> Result<bool, CallError> {
        if !guard.has_tls()
            || self.fetch_policy(guard).await.is_ok()
            || guard.saved_revision().is_some()
        {
            return Ok(true);
        }
        let fetched = self.retry(stop, || self.fetch_policy(guard)).await;
        Ok(fetched.transpose()?.is_some())
    }

    /// Polls for policy changes until the store stops.
    pub(crate) async fn follow_policy(self: Arc<Placement>, guard: Arc<Guard>, stop: Stop) {
        let follow = async {
            while guard.has_tls() {
                tokio::time::sleep(POLICY_POLL_INTERVAL).await;
                if let Err(error) = self.fetch_policy(&guard).await {
                    tracing::debug!("cannot look for a newer policy: {error}");
                }
            }
        };
        tokio::select! {
            () = follow => {}
            () = Arc::clone(&guard).follow_original() => {}
            () = stop.requested() => {}
        }
    }

    async fn fetch_policy(&self, guard: &Arc<Guard>) -> Result<(), CallError> {
        let request = GetPolicyRequest {
            header: None,
            known_revision: guard.saved_revision(),
        };
        let answer = self.link.call(request).await?;
        if answer.policy.is_empty() {
            return Ok(());
        }
        let policy = Policy::decode(&answer.policy).ok_or_else(|| CallError::NoAnswer {
            cause: "its policy is from a newer release".to_owned(),
        })?;
        guard.adopt_policy(Arc::new(policy)).await;
        Ok(())
    }
}
