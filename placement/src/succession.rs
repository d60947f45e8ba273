//! Detects that placement was rebuilt without this member (M14).
//!
//! Stores refuse such a member, but a new client cannot recognise it. A member therefore asks the
//! stores for their generation while it follows no leader and gets no heartbeats. It does so before
//! it begins to lead, and once a second.

use std::sync::OnceLock;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tinykv_process::failure::Failure;
use tinykv_process::process::Stop;
use tinykv_replica::StoreId;

use crate::group::Group;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Time for which a heartbeat or a leader confirms the generation. It outlasts an election, so a
/// failover does not wait for the stores.
const CONFIRMATION_LIFE: Duration = Duration::from_secs(3);

/// Timeout of the call to a store. Placement must be able to start before its stores.
const CALL_TIME_MAX: Duration = Duration::from_secs(1);

/// One member's knowledge of later generations.
#[derive(Debug, Default)]
pub(crate) struct Succession {
    /// The last time at which this member's generation was known to be current.
    confirmed_at: Mutex<Option<Duration>>,
    /// A store that follows a later generation.
    fenced_store: OnceLock<StoreId>,
}

impl Succession {
    /// Records that the generation was current at `now`: a store sent a heartbeat, or a member that
    /// had passed this check answered as the leader. Raft's known leader may be outdated.
    pub(crate) fn confirm(&self, now: Duration) {
        *self.confirmed_at.lock() = Some(now);
    }

    /// Returns a store that follows a later generation, if one is found.
    pub(crate) async fn find_fenced_store(&self, group: &Group) -> Option<StoreId> {
        let confirmed_at = *self.confirmed_at.lock();
        if confirmed_at.is_none_or(|at| group.now() >= at + CONFIRMATION_LIFE) {
            self.ask_stores(group).await;
        }
        self.fenced_store.get().copied()
    }

    /// Runs until `stop` is requested.
    ///
    /// # Errors
    /// [`Failure::Storage`] once a later generation is found.
    pub(crate) async fn watch(&self, group: &Group, stop: &Stop) -> Result<(), Failure> {
        while group
            .with_timeout(POLL_INTERVAL, stop.requested())
            .await
            .is_none()
        {
            if let Some(store) = self.find_fenced_store(group).await {
                return Err(Failure::storage(format!(
                    "placement was rebuilt without this data directory, according to store {store}: \
                     start this member with an empty one, and it joins the new group"
                )));
            }
        }
        Ok(())
    }

    async fn ask_stores(&self, group: &Group) {
        let (cluster, own, stores) = {
            let state = group.state().read();
            let Some(cluster) = state.cluster_id().filter(|_| state.revision() > 0) else {
                return;
            };
            let stores = state
                .present_stores()
                .map(|id| (id, state.stores()[&id].address.clone()));
            (cluster, state.generation(), stores.collect::<Vec<_>>())
        };
        let calls = stores.into_iter().map(|(store, address)| async move {
            let theirs = group.platform().store_generation(cluster, store, &address);
            if theirs.await.is_ok_and(|theirs| theirs > own) {
                self.fenced_store.get_or_init(|| store);
            }
        });
        group.with_timeout(CALL_TIME_MAX, join_all(calls)).await;
    }
}
