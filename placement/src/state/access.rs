//! Users, roles and grants. The leader computes the next policy, and the log only orders the
//! revisions.

use std::sync::Arc;

use tinykv_access::Policy;
use tinykv_replica::{Decoder, FormatError};

use super::{Refusal, Reply, RowChange, State};

impl State {
    /// Returns the policy of users, roles and grants.
    pub fn policy(&self) -> Arc<Policy> {
        Arc::clone(&self.policy)
    }

    pub(super) fn set_policy(
        &mut self,
        policy: Arc<Policy>,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        if policy.revision != self.policy.revision + 1 {
            let what = "users or grants were changed at the same time: try again".to_owned();
            return Err(Refusal::BadSettings { what });
        }
        changes.push(RowChange::put_policy(&policy));
        self.policy = policy;
        Ok(Reply::Done)
    }
}

pub(super) fn decode_policy(from: &mut Decoder<'_>) -> Result<Arc<Policy>, FormatError> {
    let policy = Policy::decode(&from.bytes()?);
    policy
        .map(Arc::new)
        .ok_or_else(|| from.error("not a policy that this release can read"))
}
