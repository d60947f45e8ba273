//! Bounds the rate of each region's heartbeats to placement (M18).
//!
//! Work takes almost no virtual time, so a busy loop breaks no other check. It only makes its seed
//! slow.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_raft::GroupId;

/// Maximum number of a region's heartbeats in one second. Each change of the region and each order
/// causes one or two, and a busy loop causes thousands.
const PER_SECOND_MAX: u32 = 200;

/// The heartbeats that have been sent in the current second.
#[derive(Debug, Default)]
pub(crate) struct Heartbeats {
    /// The second of virtual time that `counts` covers.
    second: u64,
    /// The number of heartbeats of each region.
    counts: BTreeMap<GroupId, u32>,
}

impl Heartbeats {
    /// Counts a heartbeat, and panics if its region exceeds the rate.
    pub(crate) fn on_send(&mut self, now: Duration, region: GroupId) {
        if self.second != now.as_secs() {
            self.second = now.as_secs();
            self.counts.clear();
        }
        let count = self.counts.entry(region).or_default();
        *count += 1;
        assert!(
            *count <= PER_SECOND_MAX,
            "M18: region {region} sends {count} heartbeats in second {}",
            self.second
        );
    }
}
