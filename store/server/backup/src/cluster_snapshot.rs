//! Takes snapshots of all regions at a single point in time.
//!
//! All leaders pause new writes. Once all have paused, each takes a snapshot and resumes. A write
//! in any snapshot started before its store paused. Every write acknowledged before that write
//! started was therefore applied before all snapshots, and is also in one of them. This requires an
//! unchanged leader throughout, which stores confirm before and after.
//!
//! `capture` takes the snapshots, and `keep` renews them until each region has been read.

mod capture;
mod keep;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::future::join_all;
use tinykv_keys::Bounds;
use tinykv_proto::backup::{
    MomentRange, MomentRequest, MomentResponse, RawTransaction, Stamp, Step,
};

use crate::retry::RetryPolicy;
use crate::{Error, Host, Region};
use keep::StoreState;

pub(crate) use capture::Capture;

/// Timeout of a step that confirms leaders and resolves locks.
const LONG_STEP_TIME_MAX: Duration = Duration::from_secs(30);

/// Timeout of any other step.
const STEP_TIME_MAX: Duration = Duration::from_secs(5);

/// A consistent set of snapshots, which the stores keep for a minute after the last step.
#[derive(Debug, Default)]
pub struct ClusterSnapshot {
    /// The id under which the stores keep the snapshots.
    pub id: u64,
    /// The stores that have a snapshot.
    pub stores: BTreeSet<u64>,
    /// The longest write pause on any store, in microseconds.
    pub pause_us: u64,
    /// The regions in key order. The store of each `leader` has the region's snapshot.
    pub regions: Vec<Region>,
    /// The committed transactions whose locks count as written. Their keys may be any user's.
    pub committed: Vec<RawTransaction>,
    timestamp: u64,
    /// The states of the regions, by region id, as far as they are known.
    pub(crate) stamps: BTreeMap<u64, Stamp>,
    /// The progress of the reader, by store.
    states: BTreeMap<u64, StoreState>,
}

impl ClusterSnapshot {
    /// Takes the snapshots for a backup at `timestamp`, or for a clone if `timestamp` is 0.
    pub async fn capture(host: &dyn Host, timestamp: u64) -> Result<ClusterSnapshot, Error> {
        Self::capture_with_retries(host, Capture::new(None), timestamp).await
    }

    /// Takes the snapshots of the raw keys in a range of routing keys. Other regions are involved
    /// only if they may decide a transaction that has a lock in the range.
    pub async fn capture_range(
        host: &dyn Host,
        range: Bounds<'_>,
    ) -> Result<ClusterSnapshot, Error> {
        let range = MomentRange {
            start_key: range.start.to_vec().into(),
            end_key: range.end.to_vec().into(),
            needs_all_records: false,
        };
        Self::capture_with_retries(host, Capture::new(Some(range)), 0).await
    }

    /// Releases the snapshots.
    pub async fn release(&self, host: &dyn Host) {
        let _expires_otherwise = self.send_all(host, self.request(Step::Release)).await;
    }

    async fn capture_with_retries(
        host: &dyn Host,
        mut capture: Capture,
        timestamp: u64,
    ) -> Result<ClusterSnapshot, Error> {
        let mut patience = RetryPolicy::default();
        loop {
            match capture.attempt(host, timestamp).await {
                Err(error) => patience.wait(host, error).await?,
                captured => return captured,
            }
        }
    }

    fn request(&self, step: Step) -> MomentRequest {
        MomentRequest {
            moment: self.id,
            step: step.into(),
            timestamp: self.timestamp,
            ..MomentRequest::default()
        }
    }

    /// Sends a step to all stores, and returns their responses in the order of `stores`.
    async fn send_all(
        &self,
        host: &dyn Host,
        request: MomentRequest,
    ) -> Result<Vec<MomentResponse>, Error> {
        let calls = self
            .stores
            .iter()
            .map(|it| send(host, *it, request.clone()));
        join_all(Vec::from_iter(calls)).await.into_iter().collect()
    }
}

async fn send(
    host: &dyn Host,
    store: u64,
    request: MomentRequest,
) -> Result<MomentResponse, Error> {
    let timeout = match request.step() {
        Step::Prepare | Step::Capture => LONG_STEP_TIME_MAX,
        Step::Pause | Step::Keep | Step::Release => STEP_TIME_MAX,
    };
    tokio::select! {
        biased;
        response = host.moment(store, request) => response,
        () = host.sleep(timeout) => Err(Error::Unavailable(format!("store {store} does not answer"))),
    }
}
