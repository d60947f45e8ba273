//! Registers each start of the store with placement.

use tinykv_process::failure::Failure;
use tinykv_proto::metapb;
use tinykv_raft::PeerId;

use super::{Reporting, orphans, regions, store};
use crate::context::placement::{call_failure, directory_failure};
use crate::context::platform::PlatformFuture;
use crate::mvcc::{deadlocks, gc};
use crate::raw::locks::sweeper;
use crate::regions::load_split::watch::Thresholds;
use crate::regions::splitting::sizes;

impl Reporting {
    /// Registers this start of the store. Returns false if a stop is requested first.
    ///
    /// # Errors
    /// Fails if placement rejects the store.
    pub async fn register(&self, card: &metapb::Store) -> Result<bool, Failure> {
        let platform = self.platform.as_ref();
        let put = || platform.put_store(card.clone());
        match platform.insist(&self.stop, put).await {
            None => Ok(false),
            Some(registered) => {
                registered.map_err(|error| directory_failure(error, &self.data_dir))?;
                tracing::info!("joined the cluster");
                Ok(true)
            }
        }
    }

    /// Allocates an id that separates new peers from those that a damaged log may have lost, and
    /// passes it to the node.
    ///
    /// # Errors
    /// Fails if placement refuses the allocation.
    pub async fn tell_new_peers(&self) -> Result<(), Failure> {
        let platform = self.platform.as_ref();
        if let Some(ids) = platform.insist(&self.stop, || platform.allocate(1)).await {
            let first = PeerId(*ids.map_err(call_failure)?.start());
            tracing::info!(
                "log damage found earlier: peers with ids below {first} are treated as lost"
            );
            platform.new_peers_from(first);
        }
        Ok(())
    }

    /// Returns the named background tasks of a registered store. Each runs until the store stops.
    /// Regions are split when they reach `split_size` bytes or their load exceeds `by_load`.
    pub fn tasks(
        &self,
        split_size: u64,
        by_load: Thresholds,
    ) -> [(&'static str, PlatformFuture<'static, ()>); 7] {
        let heartbeats = store::run(self.clone(), split_size, by_load);
        [
            ("orphans", Box::pin(orphans::run(self.clone()))),
            ("heartbeats", Box::pin(heartbeats)),
            ("regions", Box::pin(regions::run(self.clone()))),
            ("history", Box::pin(gc::run(self.clone()))),
            ("raw locks", Box::pin(sweeper::run(self.clone()))),
            ("deadlocks", Box::pin(deadlocks::run(self.clone()))),
            ("sizes", Box::pin(sizes::run(self.clone(), split_size))),
        ]
    }
}
