//! Reads that finish on the calling thread, for callers inside the process.
//!
//! Such a read is the first attempt of [`Calls::read`] without any of its waits. If it would have
//! to wait or fail, it records nothing, and the caller makes the ordinary call instead.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_machine::raw::read::{ReadTier, View, ViewError};
use tinykv_node::regions::traffic::Traffic;
use tinykv_replica::Region;

use crate::context::background::published_state;
use crate::serve::Calls;
use crate::serve::call::{Call, call_guard};
use crate::serve::memory::Unreserved;
use crate::serve::metrics::Kind;
use crate::serve::routing::RegionError;

impl Calls {
    /// Reads the region that contains a routing key, and records the read as a call of type `C`.
    /// The closures are those of [`Calls::read`].
    ///
    /// Returns `None` if this store has no lease on the region, if the result is large, or if `work`
    /// does not succeed from memory.
    ///
    /// # Panics
    /// Panics if this handle acts for a client, because no grants are checked.
    pub(crate) fn read_at_once<C: Call, T>(
        &self,
        routing_key: &Bytes,
        inside: impl Fn(&Arc<Region>) -> Result<(), RegionError>,
        work: impl FnOnce(&View<'_>) -> Result<T, ViewError>,
        count: impl FnOnce(&T, &Traffic),
    ) -> Option<T> {
        assert!(self.session.is_none(), "a read at once checks no grants");
        let entry = self.shared.platform.directory().find_nearest(routing_key)?;
        let target = self.target_if_leader(&entry)?;
        let begun = self.shared.platform.now();
        // Read this before taking the snapshot, which may contain a lock that is cleared a moment
        // later.
        let cleared = published_state(&entry).cleared;
        let granted = self.lease_snapshot(&entry, &target, &inside)?;
        let answer =
            work(&granted.view(cleared, self.time(), ReadTier::Memory, &Unreserved)).ok()?;
        count(&answer, entry.traffic());
        self.count(Kind::Read, &Ok(()));
        if let Some(mut served) = call_guard::<C>(self, 0, target.region, begun) {
            served.failure = None;
        }
        Some(answer)
    }
}
