//! Relates the cluster's time, in which expiries are stored, to the wall clock.

use std::path::Path;
use std::sync::Arc;

use tinykv_command::value::PlacementTime;
use tinykv_env::Env;
use tinykv_process::identity::{MetadataFiles, STATE_COPY_FILE};
use tinykv_proto::rebuild::SavedState;

use crate::StoppedStore;

/// Maximum lead of placement's timestamp bound over its time.
const BOUND_LEAD_MS_MAX: u64 = 3_000;

impl StoppedStore {
    /// Returns the Unix time in milliseconds at which a key with this expiry has no time left.
    pub fn to_wall_time(&self, expiry: PlacementTime) -> PlacementTime {
        expiry.plus_ms(self.clock_lag_ms)
    }
}

/// Returns how far the cluster's time was behind the wall clock when the store stopped, as after a
/// pause of the machine. The result errs toward a later expiry.
pub(crate) fn read_lag_ms(env: &Arc<dyn Env>, dir: &Path) -> u64 {
    let files = MetadataFiles::new(Arc::clone(env), dir);
    // Like a running store, this treats a damaged copy as missing.
    let saved: SavedState = files.read_message(STATE_COPY_FILE).unwrap_or_default();
    if (1..saved.wall_clock_ms).contains(&saved.timestamp_bound_ms) {
        saved.wall_clock_ms - saved.timestamp_bound_ms + BOUND_LEAD_MS_MAX
    } else {
        0
    }
}
