//! Advances the GC safe point past versions of transactional keys that are older than the retention
//! period and have no readers.

use std::time::Duration;

use tinykv_keys::cluster_version::HISTORY_FROM;

use super::LeaderLoop;
use crate::leadership::Leadership;
use crate::state::{Command, Settings};
use crate::timestamps::Timestamp;

/// Number of times the safe point is raised per retention period.
const COLLECTIONS_PER_RETENTION: u32 = 2;

/// Maximum time for which an active reader holds back the safe point. Longer reads need an explicit
/// hold.
const READERS_HOLD_MS_MAX: u64 = 24 * 3_600_000;

impl LeaderLoop {
    /// Raises the safe point if a collection is due.
    pub(super) async fn maybe_raise_safe_point(
        &self,
        leadership: &Leadership,
        settings: &Settings,
        now: Duration,
    ) {
        let version = self.group.state().read().cluster_version();
        let interval = Duration::from_millis(settings.gc_life_ms) / COLLECTIONS_PER_RETENTION;
        let read_from_ms = leadership.coordinator().view().read_from_ms(now);
        let Some(read_from_ms) = read_from_ms.filter(|_| version >= HISTORY_FROM) else {
            return;
        };
        if !leadership.should_raise_safe_point(interval, now) {
            return;
        }
        // Use a timestamp instead of the clock, so that all later timestamps are above the safe
        // point even if the clock is set back.
        let raised = async {
            let drawn = self.allocate_timestamps(leadership, 1).await?;
            let oldest = drawn.physical_ms.saturating_sub(settings.gc_life_ms);
            let oldest = oldest.min(read_from_ms.max(oldest.saturating_sub(READERS_HOLD_MS_MAX)));
            let command = Command::RaiseSafePoint {
                safe_point: Timestamp {
                    physical_ms: oldest,
                    logical: 0,
                }
                .version(),
                now_ms: self.group.time_ms(),
            };
            self.group.propose(&command, Some(leadership.term)).await
        };
        if let Err(error) = raised.await {
            tracing::debug!("the safe point was not raised: {error}");
        }
    }
}
