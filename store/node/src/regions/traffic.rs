//! Per-region read and write counters, updated where requests are served.
//!
//! Each region's directory entry has its own counters. A request updates them with a few relaxed
//! atomic additions, takes no lock, and shares nothing with requests for other regions.
//! Only the first request after a reading lists its region as active. The
//! counters only increase. Each reporter keeps its last reading and reports the difference, so
//! reporters do not interfere with each other.
//!
//! *Reads* are counted where they are served, with the keys and bytes found. *Writes* are counted
//! by the leader that proposed them, once it has applied and confirmed them. A rejected write is
//! not counted. An applied write is counted once in the cluster, on the store that a leader
//! transfer or a split would relieve. (If every replica counted at apply, a region's load would
//! appear three times, and a follower that is catching up would look busy.)
//!
//! While a region is watched, a bounded sample of the requested keys is also kept ([`reservoir`]).
//! Lightly loaded regions are not watched, so sampling costs them only one load of a flag.

pub mod reservoir;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::Mutex;
use tinykv_raft::GroupId;

use reservoir::{Reservoir, Sample, Span};

/// The traffic served for a region since its local peer was created.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Flow {
    /// Bytes of keys and values returned in responses.
    pub bytes_read: u64,
    /// Number of keys requested or found by scans.
    pub keys_read: u64,
    /// Bytes of confirmed commands.
    pub bytes_written: u64,
    /// Number of keys written. A range deletion counts as one.
    pub keys_written: u64,
    /// Number of requests for a key or a key range. Each element of a batch counts separately.
    pub requests: u64,
}

impl Flow {
    /// Returns the traffic added since an `earlier` reading.
    #[must_use]
    pub fn since(&self, earlier: &Flow) -> Flow {
        Flow {
            bytes_read: self.bytes_read.saturating_sub(earlier.bytes_read),
            keys_read: self.keys_read.saturating_sub(earlier.keys_read),
            bytes_written: self.bytes_written.saturating_sub(earlier.bytes_written),
            keys_written: self.keys_written.saturating_sub(earlier.keys_written),
            requests: self.requests.saturating_sub(earlier.requests),
        }
    }

    /// Returns the sum of two flows.
    #[must_use]
    pub fn plus(&self, other: &Flow) -> Flow {
        Flow {
            bytes_read: self.bytes_read + other.bytes_read,
            keys_read: self.keys_read + other.keys_read,
            bytes_written: self.bytes_written + other.bytes_written,
            keys_written: self.keys_written + other.keys_written,
            requests: self.requests + other.requests,
        }
    }

    /// Returns the total number of bytes read and written.
    pub fn bytes(&self) -> u64 {
        self.bytes_read + self.bytes_written
    }
}

/// A task that takes the new traffic of all regions.
#[derive(Clone, Copy, Debug)]
pub enum TrafficReader {
    /// Heartbeats and splits by load.
    Flows,
    /// The dashboard's samples.
    Dashboard,
}

/// The regions with traffic that each reader has not taken yet.
#[derive(Debug, Default)]
pub(super) struct ActiveRegions(Mutex<[BTreeSet<GroupId>; 2]>);

impl ActiveRegions {
    pub(super) fn take(&self, reader: TrafficReader) -> BTreeSet<GroupId> {
        std::mem::take(&mut self.0.lock()[reader as usize])
    }
}

/// The traffic counters of one region.
#[derive(Debug, Default)]
pub struct Traffic {
    group: GroupId,
    active: Arc<ActiveRegions>,
    /// Whether the region is in `active` for all readers.
    is_listed: AtomicBool,
    /// The last reading of each reader.
    taken: Mutex<[Flow; 2]>,
    bytes_read: AtomicU64,
    keys_read: AtomicU64,
    bytes_written: AtomicU64,
    keys_written: AtomicU64,
    requests: AtomicU64,
    /// Whether requests should be sampled.
    is_watched: AtomicBool,
    /// The sampled requests. A request is skipped if the lock is contended, which does not bias the
    /// sample because contention is independent of the key.
    samples: Mutex<Option<Reservoir>>,
}

impl Traffic {
    pub(super) fn new(group: GroupId, active: &Arc<ActiveRegions>) -> Traffic {
        Traffic {
            group,
            active: Arc::clone(active),
            ..Traffic::default()
        }
    }

    /// Returns the traffic since this reader's last call.
    pub(super) fn take(&self, reader: TrafficReader) -> Flow {
        self.is_listed.store(false, Ordering::SeqCst);
        let flow = self.flow();
        flow.since(&std::mem::replace(
            &mut self.taken.lock()[reader as usize],
            flow,
        ))
    }

    fn maybe_list(&self) {
        if !self.is_listed.load(Ordering::Relaxed) && !self.is_listed.swap(true, Ordering::SeqCst) {
            for regions in &mut *self.active.0.lock() {
                regions.insert(self.group);
            }
        }
    }

    /// Counts read requests and the keys and bytes that they returned.
    pub fn on_read(&self, requests: u64, keys: u64, bytes: u64) {
        self.requests.fetch_add(requests, Ordering::Relaxed);
        self.keys_read.fetch_add(keys, Ordering::Relaxed);
        self.bytes_read.fetch_add(bytes, Ordering::Relaxed);
        self.maybe_list();
    }

    /// Counts a confirmed write command. Each of its keys counts as one request.
    pub fn on_write(&self, keys: u64, bytes: u64) {
        self.requests.fetch_add(keys, Ordering::Relaxed);
        self.keys_written.fetch_add(keys, Ordering::Relaxed);
        self.bytes_written.fetch_add(bytes, Ordering::Relaxed);
        self.maybe_list();
    }

    /// Returns the current values of the counters.
    pub fn flow(&self) -> Flow {
        Flow {
            bytes_read: self.bytes_read.load(Ordering::Relaxed),
            keys_read: self.keys_read.load(Ordering::Relaxed),
            bytes_written: self.bytes_written.load(Ordering::Relaxed),
            keys_written: self.keys_written.load(Ordering::Relaxed),
            requests: self.requests.load(Ordering::Relaxed),
        }
    }

    /// Returns whether the region is watched, so that callers should call [`Traffic::sample`].
    pub fn is_watched(&self) -> bool {
        self.is_watched.load(Ordering::Relaxed)
    }

    /// Offers the requested spans to the sample. Does nothing unless the region is watched.
    pub fn sample(&self, spans: impl IntoIterator<Item = Span>) {
        if let Some(mut samples) = self.samples.try_lock()
            && let Some(reservoir) = samples.as_mut()
        {
            for span in spans {
                reservoir.offer(span);
            }
        }
    }

    /// Like [`Traffic::sample`] for one span, but calls `span` only if the sample keeps it.
    pub fn sample_with(&self, span: impl FnOnce() -> Span) {
        if let Some(mut samples) = self.samples.try_lock()
            && let Some(reservoir) = samples.as_mut()
        {
            reservoir.offer_with(span);
        }
    }

    /// Starts sampling into an empty reservoir.
    pub fn watch(&self, reservoir: Reservoir) {
        *self.samples.lock() = Some(reservoir);
        self.is_watched.store(true, Ordering::Relaxed);
    }

    /// Stops sampling and returns the samples, or `None` if the region was not watched.
    pub fn unwatch(&self) -> Option<Vec<Sample>> {
        self.is_watched.store(false, Ordering::Relaxed);
        self.samples.lock().take().map(Reservoir::into_samples)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn reading_the_counters_does_not_reset_them() {
        let traffic = Traffic::default();
        traffic.on_read(2, 10, 1_000);
        let first = traffic.flow();
        traffic.on_write(3, 70);
        let second = traffic.flow();
        let added = second.since(&first);
        assert_eq!((added.keys_read, added.bytes_read), (0, 0));
        assert_eq!((added.keys_written, added.bytes_written), (3, 70));
        assert_eq!((added.requests, added.bytes()), (3, 70));
        assert_eq!(second.since(&Flow::default()).requests, 5);
        assert_eq!(first.plus(&added), second);
        // The counters of a recreated region restart at zero.
        assert_eq!(first.since(&second), Flow::default());
    }

    #[test]
    fn samples_are_kept_only_while_the_region_is_watched() {
        let traffic = Traffic::default();
        let key = || [Span::key(b"k")];
        assert!(!traffic.is_watched());
        traffic.sample(key());
        assert_eq!(traffic.unwatch(), None);
        traffic.watch(Reservoir::new(4, 1));
        assert!(traffic.is_watched());
        traffic.sample(key());
        let samples = traffic.unwatch().expect("was watched");
        assert_eq!(samples.len(), 1);
        assert_eq!(samples[0].span.first, Bytes::from_static(b"k"));
        assert!(!traffic.is_watched());
        traffic.sample(key());
        assert_eq!(traffic.unwatch(), None);
    }
}
