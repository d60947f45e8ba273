//! A start of the store becomes known to placement.

use tinykv_node::failure::Failure;
use tinykv_proto::metapb;
use tinykv_raft::PeerId;

use super::{Reporting, orphans, regions, store};
use crate::collect;
use crate::deadlocks;
use crate::load_split::watch::Thresholds;
use crate::placement::{call_failure, directory_failure};
use crate::platform::PlatformFuture;
use crate::raw_locks::sweeper;
use crate::splitting::sizes;

impl Reporting {
    /// Registers this start of the store. False when the store is to stop before that.
    ///
    /// # Errors
    /// Placement does not let it in.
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

    /// An id that is drawn now tells those of new peers from those of peers that a damaged log may
    /// have lost.
    ///
    /// # Errors
    /// Placement refuses.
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

    /// The tasks of a registered store, by name; each works until it is told to stop. Regions of
    /// `split_size` bytes are split, and those whose load exceeds `by_load`.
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
            ("history", Box::pin(collect::run(self.clone()))),
            ("raw locks", Box::pin(sweeper::run(self.clone()))),
            ("deadlocks", Box::pin(deadlocks::run(self.clone()))),
            ("sizes", Box::pin(sizes::run(self.clone(), split_size))),
        ]
    }
}
