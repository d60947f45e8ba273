//! Founds the cluster, at the newest version.
//!
//! A majority of the founders suffices. The others mark their data directories when they have applied
//! the first entry, and one that runs an older release is refused when it registers.

use tinykv_process::version::CLUSTER_VERSION_MAX;
use tinykv_raft::Term;

use super::LeaderLoop;
use crate::group::ProposeError;
use crate::state::Reply;

impl LeaderLoop {
    /// Founds the cluster unless it exists, and returns its id. Afterwards all entries of earlier terms
    /// are applied.
    pub(super) async fn maybe_found_cluster(&self, term: Term) -> Result<u64, ProposeError> {
        let is_founded = || self.group.state().read().cluster_id().is_some();
        if !is_founded() {
            // Only a confirmation guarantees that all earlier entries are applied locally. Without it,
            // this may be an old cluster whose log is still being replayed.
            if !self.confirm(term).await || is_founded() {
                return Err(ProposeError::Refused("the term has just begun".into()));
            }
            let own = self.group.platform().prepare_for(CLUSTER_VERSION_MAX).await;
            if own.required < CLUSTER_VERSION_MAX {
                return Err(ProposeError::Refused(
                    "the data directory is not marked".into(),
                ));
            }
        }
        let command = self.group.state().read().init_command(self.group.random());
        match self.group.propose(&command, Some(term)).await? {
            Reply::Cluster { id } => Ok(id),
            _ => Err(ProposeError::Refused("the cluster has no id".into())),
        }
    }
}
