//! Registers each start of the store with placement.

use tinykv_process::failure::Failure;
use tinykv_proto::metapb;
use tinykv_raft::PeerId;

use crate::context::placement::{call_failure, directory_failure};
use crate::regions::RegionsContext;

impl RegionsContext {
    /// Registers this start of the store. Returns false if a stop is requested first.
    ///
    /// # Errors
    /// Fails if placement rejects the store.
    pub async fn register(&self, card: &metapb::Store) -> Result<bool, Failure> {
        let platform = self.platform.as_ref();
        platform.follow_state(self.cluster.state_copy.mark());
        self.cluster.registration.get_or_init(|| card.clone());
        let put = || platform.put_store(card.clone());
        match platform.retry(&self.stop, put).await {
            None => Ok(false),
            Some(registered) => {
                registered.map_err(|error| directory_failure(error, &self.data_dir))?;
                tracing::info!("joined the cluster");
                Ok(true)
            }
        }
    }

    /// Repeats the registration once, because a rebuilt placement may lack the latest starts.
    pub(super) async fn register_again(&self) {
        if let Some(card) = self.cluster.registration.get()
            && let Err(error) = self.platform.put_store(card.clone()).await
        {
            tracing::warn!("placement does not know this start of the store: {error}");
        }
    }

    /// Allocates an id that separates new peers from those that a damaged log may have lost, and
    /// passes it to the node.
    ///
    /// # Errors
    /// Fails if placement refuses the allocation.
    pub async fn announce_new_peers(&self) -> Result<(), Failure> {
        let platform = self.platform.as_ref();
        if let Some(ids) = platform.retry(&self.stop, || platform.allocate(1)).await {
            let first = PeerId(*ids.map_err(call_failure)?.start());
            tracing::info!(
                "log damage found earlier: peers with ids below {first} are treated as lost"
            );
            platform.new_peers_from(first);
        }
        Ok(())
    }
}
