//! Lease reads, which are served on the caller's thread.
//!
//! A lease trusts the clock. The directory therefore accepts one only on request, or from a sole voter.
//!
//! The shard that owns a region publishes its leader's lease in a [`LeaseCell`]. Any thread may
//! then serve a read with [`read_in_lease`], whose safety depends on the order of its steps. The
//! lease covers the moment of the snapshot if it is still valid on a clock read *after* the
//! snapshot, and the cell still holds the same lease afterwards (C2).
//!
//! The shard does not see these reads, so it would hibernate a region that is only being read. To
//! prevent that, the cell records that reads were served. The shard checks and clears this flag at
//! each renewal.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use arc_swap::ArcSwapOption;
use tinykv_raft::{PeerId, Term};
use tinykv_replica::{Region, Supporters};

/// A time on the process's monotonic clock that is renewed in place. It is exclusive.
#[derive(Debug, Default)]
pub struct Expiry {
    nanos: AtomicU64,
}

impl Expiry {
    /// Creates an expiry at `time`.
    pub fn at(time: Duration) -> Expiry {
        let expiry = Expiry::default();
        expiry.set(time);
        expiry
    }

    /// Returns the current expiry time.
    pub fn get(&self) -> Duration {
        Duration::from_nanos(self.nanos.load(Ordering::Acquire))
    }

    pub(crate) fn set(&self, time: Duration) {
        let nanos = u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        self.nanos.store(nanos, Ordering::Release);
    }
}

/// The promises of other stores that extend a lease.
#[derive(Debug)]
pub struct Support {
    pub(crate) supporters: Arc<Supporters>,
    /// The expiry of each supporter's epoch, which all leases of that epoch share.
    pub(crate) promises: Vec<Arc<Expiry>>,
}

/// Permission to serve a region's reads locally until an expiry time.
#[derive(Debug)]
pub struct Lease {
    /// The leader's term.
    pub term: Term,
    /// The leader's peer id.
    pub peer: PeerId,
    /// The locally applied region. Its range and epoch limit what may be read.
    pub region: Arc<Region>,
    /// The expiry that the group's own last round grants.
    pub valid_until: Expiry,
    /// The stores that extend the lease beyond that, if any.
    pub support: Option<Support>,
}

impl Lease {
    /// Returns whether the lease covers the time `now`.
    pub fn is_valid(&self, now: Duration) -> bool {
        now < self.valid_until.get()
            || self.support.as_ref().is_some_and(|support| {
                let promised = support.promises.iter().filter(|it| now < it.get());
                promised.count() >= support.supporters.needed
            })
    }
}

/// The cell in which a shard publishes one region's lease. It is empty while there is no lease.
#[derive(Debug, Default)]
pub struct LeaseCell {
    current: ArcSwapOption<Lease>,
    /// Whether reads were served since the flag was last cleared.
    is_read: AtomicBool,
}

/// The error returned if there is no valid lease or the key is outside the region. The caller
/// should use ReadIndex through the shard, which also determines the error for the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NotInLease;

impl LeaseCell {
    /// Creates an empty cell.
    pub fn new() -> LeaseCell {
        LeaseCell::default()
    }

    /// Returns the current lease. This alone does not make a read safe: see [`read_in_lease`].
    pub fn load(&self) -> Option<Arc<Lease>> {
        self.current.load_full()
    }

    /// Returns whether the cell holds a lease, which may have expired.
    pub fn is_granted(&self) -> bool {
        self.current.load().is_some()
    }

    /// Moves the expiry of the current lease if `is_same` accepts it, and returns whether it did.
    pub(crate) fn renew(
        &self,
        valid_until: Duration,
        is_same: impl FnOnce(&Lease) -> bool,
    ) -> bool {
        let current = self.current.load();
        let same = current.as_ref().filter(|it| is_same(it));
        same.map(|it| it.valid_until.set(valid_until)).is_some()
    }

    /// Publishes a lease, or revokes it with `None`. Only the owning shard calls this. The shard
    /// revokes a lease before it emits anything that depends on the lease's absence.
    pub(crate) fn publish(&self, lease: Option<Lease>) {
        self.current.store(lease.map(Arc::new));
    }

    /// Returns whether reads were served since the last call, and clears the flag.
    pub(crate) fn take_is_read(&self) -> bool {
        self.is_read.swap(false, Ordering::Relaxed)
    }

    /// Records that a read was served. The flag is written once per renewal, so that readers do not
    /// contend for its cache line. No read result depends on it.
    fn mark_read(&self) {
        if !self.is_read.load(Ordering::Relaxed) {
            self.is_read.store(true, Ordering::Relaxed);
        }
    }
}

/// Takes a snapshot that may be read under the region's lease.
///
/// `in_region` checks that the keys to be read are inside the region and that the caller's epoch,
/// term and peer match the lease. `snapshot` takes the snapshot, and `now` reads the monotonic
/// clock.
///
/// The steps must run in this order: load the cell, take the snapshot, read the clock, load the
/// cell again. The second lease must have the same term and epoch, must not have expired, and must
/// cover the keys.
pub fn read_in_lease<T>(
    cell: &LeaseCell,
    in_region: impl FnOnce(&Lease) -> bool,
    snapshot: impl FnOnce() -> T,
    now: impl FnOnce() -> Duration,
) -> Result<T, NotInLease> {
    let before = cell.load().ok_or(NotInLease)?;
    let taken = snapshot();
    let now = now();
    let after = cell.load().ok_or(NotInLease)?;
    let same = before.term == after.term
        && before.peer == after.peer
        && before.region.id == after.region.id
        && before.region.epoch == after.region.epoch;
    if same && after.is_valid(now) && in_region(&after) {
        cell.mark_read();
        Ok(taken)
    } else {
        Err(NotInLease)
    }
}

#[cfg(test)]
mod tests;
