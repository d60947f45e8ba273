//! Looks up the host names of a cluster in advance.

use std::time::Duration;

use futures::stream::{self, FuturesUnordered, StreamExt};
use tinykv_proto::pdpb;

use super::Link;

/// A name server that takes this long is slow.
const SLOW_LOOKUP: Duration = Duration::from_millis(500);

/// Maximum number of concurrent look-ups. Each takes a thread.
const LOOKUPS_MAX: usize = 64;

impl Link {
    /// Looks up the members' names. If that is slow, also looks up the names of all stores
    /// concurrently, because a call would spend its time on one look-up after another.
    ///
    /// Failures are left for the calls to report.
    pub async fn look_up_names(&self) {
        let look_up = |address: String| async move { self.credentials().look_up(&address).await };
        let began = self.clock.now();
        let members: FuturesUnordered<_> =
            self.members.lock().all_addresses().map(look_up).collect();
        let is_found = members.any(|it| async move { it.is_ok() }).await;
        if !is_found || self.clock.now() < began + SLOW_LOOKUP {
            return;
        }
        let request = pdpb::GetAllStoresRequest {
            header: None,
            exclude_tombstone_stores: true,
        };
        let answer = self.call_until_answered(request).await.unwrap_or_default();
        let lookups = stream::iter(answer.stores).map(|store| look_up(store.address));
        lookups.buffer_unordered(LOOKUPS_MAX).count().await;
    }
}
