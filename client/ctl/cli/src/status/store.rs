//! A store in printable form.

use serde::Serialize;
use tinykv_proto::placement::StoreStatus;

/// The status of a store.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Store {
    pub(crate) id: u64,
    pub(crate) address: String,
    pub(crate) state: String,
    /// Milliseconds since the last heartbeat, or `None` if the store has never sent one.
    pub(crate) silent_ms: Option<u64>,
    pub(crate) regions: u32,
    pub(crate) leaders: u32,
    /// Whether leaders are evicted from the store.
    pub(crate) is_evicted: bool,
    /// Slowness from 1 (healthy) to 100 (stuck), or 0 if not reported.
    pub(crate) slow_score: u64,
    /// Maximum number of concurrent peer additions.
    pub(crate) additions_max: u32,
    /// The sum of the next two fields.
    pub(crate) used_bytes: u64,
    pub(crate) live_bytes: u64,
    pub(crate) garbage_bytes: u64,
    pub(crate) log_bytes: u64,
    pub(crate) available_bytes: u64,
    pub(crate) capacity_bytes: u64,
    /// Projected time until the disk is full at the recent rate, if within 30 days.
    pub(crate) full_in_ms: Option<u64>,
    pub(crate) version: String,
    pub(crate) labels: Vec<String>,
    /// Whether its disk has no room for writes.
    pub(crate) is_out_of_space: bool,
    /// Whether its flushes or compactions have no room either.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) lacks_room: bool,
    /// The error from failing flushes or compactions; empty if there is none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) maintenance_failure: String,
    /// The error of a background task that keeps failing; empty if there is none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) task_failure: String,
    /// Duration of the current disk stall.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stalled_ms: Option<u64>,
    /// The stores that cannot reach this store. The next field is the error that one of them
    /// reported.
    pub(crate) unreachable_from: Vec<u64>,
    pub(crate) unreachable_reason: String,
    /// The highest cluster version that the store supports, or 0 if not reported.
    pub(crate) cluster_version_max: u32,
}

pub(super) fn store_from_proto(status: &StoreStatus) -> Store {
    let store = status.store.clone().unwrap_or_default();
    let space = status.space.unwrap_or_default();
    Store {
        id: store.id,
        address: store.address,
        state: status.state.clone(),
        silent_ms: status.silent_ms,
        regions: status.regions,
        leaders: status.leaders,
        is_evicted: status.is_evicted,
        slow_score: status.slow_score,
        additions_max: status.additions_max,
        used_bytes: status.used_bytes,
        live_bytes: status.used_bytes.saturating_sub(space.garbage_bytes),
        garbage_bytes: space.garbage_bytes,
        log_bytes: space.log_bytes,
        available_bytes: status.available_bytes,
        capacity_bytes: status.capacity_bytes,
        full_in_ms: status.full_in_ms,
        version: store.version,
        labels: store
            .labels
            .iter()
            .map(|label| format!("{}={}", label.key, label.value))
            .collect(),
        is_out_of_space: status.is_out_of_space,
        lacks_room: space.lacks_room,
        maintenance_failure: status.maintenance_failure.clone(),
        task_failure: status.task_failure.clone(),
        stalled_ms: status.stalled_ms,
        unreachable_from: status.unreachable_from.clone(),
        unreachable_reason: status.unreachable_reason.clone(),
        cluster_version_max: status.cluster_version_max,
    }
}
