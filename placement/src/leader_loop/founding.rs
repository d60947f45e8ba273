//! Founds the cluster.

use std::time::Duration;

use tinykv_process::version::{CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN};

use super::{LeaderLoop, TICK};
use crate::group::ProposeError;

/// Timeout for the founding members' responses. After it, the cluster starts at the first version.
const FOUNDERS_TIMEOUT: Duration = Duration::from_secs(3);

impl LeaderLoop {
    /// Returns the cluster's initial version: the newest one, if all founding members support it.
    /// They were all up a moment ago.
    pub(super) async fn founding_version(
        &self,
        term: tinykv_raft::Term,
    ) -> Result<u32, ProposeError> {
        let is_founded = || self.group.state().read().cluster_id().is_some();
        if is_founded() {
            return Ok(CLUSTER_VERSION_MIN);
        }
        // Only a valid lease guarantees that all earlier entries are applied locally.
        if !self.group.holds_lease(term) || is_founded() {
            return Err(ProposeError::Refused("the term has just begun".into()));
        }
        let until = self.group.now() + FOUNDERS_TIMEOUT;
        loop {
            match self.prepare_founders().await {
                Some(version) => return Ok(version),
                None if self.group.now() >= until => {
                    tracing::warn!(
                        "a founding member does not answer: the cluster begins at version \
                         {CLUSTER_VERSION_MIN}; raise cluster_version once all members are up"
                    );
                    return Ok(CLUSTER_VERSION_MIN);
                }
                None => self.group.sleep(TICK).await,
            }
        }
    }

    /// Returns the version that all founding members have prepared for, or `None` if one does not
    /// respond.
    async fn prepare_founders(&self) -> Option<u32> {
        for wanted in [0, CLUSTER_VERSION_MAX] {
            for member in self.member_clients.initial_ids() {
                let answer = self.member_clients.request_prepare(member, wanted).await;
                let answer = answer.ok()?;
                if answer.known < CLUSTER_VERSION_MAX || answer.required < wanted {
                    return Some(CLUSTER_VERSION_MIN);
                }
            }
        }
        let own = self.group.platform().prepare_for(CLUSTER_VERSION_MAX).await;
        Some(own.required)
    }
}
