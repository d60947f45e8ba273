//! The coordinator's interface to its environment, which a store and the simulator implement.

use std::time::Duration;

use bytes::Bytes;
use tinykv_backup::{Error, HostFuture, Location, Runtime};
use tinykv_proto::archive::{ArchiveRequest, ArchiveResponse, Cut};
use tinykv_proto::placement::{ArchiveRecordRequest, ArchiveRecordResponse};

use crate::ranges::Positions;

/// The clock, the cluster and the storage.
pub trait Host: Runtime {
    /// Calls placement.
    fn placement(&self, request: ArchiveRecordRequest) -> HostFuture<'_, ArchiveRecordResponse>;

    /// Calls a store that placement has named.
    fn store(&self, id: u64, request: ArchiveRequest) -> HostFuture<'_, ArchiveResponse>;

    /// Tries to split the regions at some routing keys.
    fn split(&self, borders: Vec<Bytes>) -> HostFuture<'_, ()>;

    /// Opens a location.
    fn open(&self, url: &str) -> Result<Location, Error>;

    /// Opens a location even if the keys cannot be read.
    fn open_without_keys(&self, url: &str) -> Result<Location, Error>;

    /// Runs `work` under a lock of the location.
    fn with_lock<'a>(
        &'a self,
        place: &'a Location,
        lock: Lock,
        work: HostFuture<'a, ()>,
    ) -> HostFuture<'a, ()>;

    /// Shows a cut to the simulator, with the time at which its round began.
    fn on_cut(&self, _began: Duration, _cut: &Cut, _positions: &Positions) {}
}

/// The locks of a location, which exclude each other.
#[derive(Clone, Copy, Debug)]
pub enum Lock {
    /// For writing a base.
    Writing,
    /// For removing old files.
    Removing,
}

/// The coordinator's intervals. The simulator sets shorter ones.
#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// Between cuts. Retries and polls take fractions of it.
    pub cut: Duration,
    /// Between batches with writes. A problem that lasts this long is reported, and a cut that is this much
    /// older than a requested time is refused.
    pub batch: Duration,
    /// Between batches without writes.
    pub idle_batch: Duration,
    /// Between bases.
    pub base: Duration,
    /// Pauses may take one part in this many of the time.
    pub pause_divisor: u32,
}

impl Timing {
    /// The intervals of real processes.
    pub const STANDARD: Timing = Timing {
        cut: Duration::from_secs(1),
        batch: Duration::from_secs(5),
        idle_batch: Duration::from_mins(1),
        base: Duration::from_hours(24),
        pause_divisor: 100,
    };
}
