//! Reads that finish on the calling thread, for callers inside the process.
//!
//! Such a read is the first attempt of [`Calls::read`] without any of its waits. If it would have
//! to wait or fail, it is not counted, and the caller makes the ordinary call instead.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_machine::raw::read::{ReadTier, View, ViewError};
use tinykv_node::regions::traffic::Traffic;
use tinykv_replica::{NotFresh, Region};

use super::Freshness;
use crate::serve::Calls;
use crate::serve::admission::memory::Unreserved;
use crate::serve::call::{Call, call_guard};
use crate::serve::metrics::Kind;
use crate::serve::routing::RegionError;

/// The reason a read did not finish at once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotAtOnce {
    /// The replica may lack recent writes. The read is worth repeating after [`Calls::confirm`].
    Unconfirmed,
    /// The read needs the ordinary call.
    Other,
}

impl From<NotFresh> for NotAtOnce {
    fn from(reason: NotFresh) -> NotAtOnce {
        match reason {
            NotFresh::Unanswered | NotFresh::Unapplied => NotAtOnce::Unconfirmed,
            NotFresh::Unavailable => NotAtOnce::Other,
        }
    }
}

impl Calls {
    /// Reads the region that contains a routing key, and records the read as a call of type `C`.
    /// The closures are those of [`Calls::read`].
    ///
    /// Fails if this store has neither a lease nor a replica that is fresh enough, if the result is
    /// large, or if `work` does not succeed from memory.
    ///
    /// # Panics
    /// Panics if this handle acts for a client, because no grants are checked.
    pub(crate) fn read_at_once<C: Call, T>(
        &self,
        routing_key: &Bytes,
        freshness: Freshness,
        inside: impl Fn(&Arc<Region>) -> Result<(), RegionError>,
        work: impl FnOnce(&View<'_>) -> Result<T, ViewError>,
        count: impl FnOnce(&T, &Traffic),
    ) -> Result<T, NotAtOnce> {
        assert!(self.session.is_none(), "a read at once checks no grants");
        let entry = self.shared.platform.directory().find_nearest(routing_key);
        let entry = entry.ok_or(NotAtOnce::Other)?;
        let (led, begun) = (self.target_if_leader(&entry), self.shared.platform.now());
        let is_behind = entry.reads().leader_barrier().is_some();
        let leased = (led.as_ref().filter(|_| !is_behind))
            .and_then(|target| self.lease_snapshot(&entry, target, &inside));
        let granted = match leased {
            Some(granted) => granted,
            None if is_behind && entry.lease().is_granted() => return Err(NotAtOnce::Unconfirmed),
            None => {
                let view = entry.view();
                let region = view.region.as_ref().filter(|it| inside(it).is_ok());
                self.fresh_snapshot(&entry, region.ok_or(NotAtOnce::Other)?, freshness, begun)?
            }
        };
        if granted.is_closed || self.shared.cluster.role.is_fenced() {
            return Err(NotAtOnce::Other);
        }
        let answer = work(&granted.view(self.time(), ReadTier::Memory, &Unreserved));
        if let Err(ViewError::NotCached) = answer {
            self.shared.cache_misses.insert(routing_key);
        }
        let answer = answer.map_err(|_| NotAtOnce::Other)?;
        if led.is_none() {
            self.count_follower_read();
        }
        count(&answer, entry.traffic());
        self.count(Kind::Read, &Ok(()));
        if let Some(mut served) = call_guard::<C>(self, 0, entry.group(), begun) {
            served.failure = None;
        }
        Ok(answer)
    }
}
