//! The services and state that every feature of a store uses.
//!
//! The [`platform`] is the store's only access to clocks, tasks, its node and the placement driver. The
//! [`cluster`] state and the [`clock`] follow placement's responses to heartbeats.

pub(crate) mod background;
pub mod clock;
pub mod cluster;
pub mod convert;
pub mod feeds;
pub mod intervals;
pub(crate) mod log_entry;
pub mod long_reads;
pub mod pause;
pub mod placement;
pub mod platform;
pub(crate) mod role;
pub(crate) mod state_copy;
pub mod task_failures;
pub(crate) mod throttle;

use std::path::PathBuf;
use std::sync::Arc;

use tinykv_process::process::Stop;
use tinykv_process::spawn::FatalHandler;
use tinykv_replica::StoreId;

use clock::PlacementClock;
use cluster::ClusterState;
use feeds::FeedState;
use intervals::Intervals;
use long_reads::LongReads;
use pause::Pauses;
use platform::Platform;
use task_failures::TaskFailures;

/// The state that all tasks of a store share. Clones refer to the same state.
#[derive(Clone)]
pub struct StoreContext {
    /// The node, the placement driver and the clocks.
    pub platform: Arc<dyn Platform>,
    /// This store.
    pub store: StoreId,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The intervals and timeouts of background tasks.
    pub intervals: Intervals,
    /// The placement time, updated from heartbeat responses.
    pub clock: Arc<PlacementClock>,
    /// The latest cluster state received from placement.
    pub cluster: Arc<ClusterState>,
    /// The oldest timestamps recently read on this store, which its heartbeats report.
    pub long_reads: Arc<LongReads>,
    /// The settings and statistics of change feeds.
    pub feeds: Arc<FeedState>,
    /// The pauses that all proposals wait for.
    pub pauses: Arc<Pauses>,
    /// The background tasks that keep failing.
    pub task_failures: Arc<TaskFailures>,
    /// The signal that stops background tasks.
    pub stop: Stop,
    /// Reports a fatal error, such as this store's removal from the cluster.
    pub fatal: FatalHandler,
}
