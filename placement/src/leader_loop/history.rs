//! The history of transactional keys is let go when it is older than they are kept, and nobody reads it.

use std::time::Duration;

use super::LeaderLoop;
use crate::leadership::Leadership;
use crate::state::{Command, HISTORY_FROM, Settings};
use crate::timestamps::Timestamp;

/// How often the safe point is raised while a transactional key can be read as it was.
const COLLECTIONS_PER_LIFE: u32 = 2;

/// Readers hold the history for so long by reading it. Later they need a hold of their own.
const READERS_HOLD_MS_MAX: u64 = 24 * 3_600_000;

impl LeaderLoop {
    /// Raises the safe point if it is time.
    pub(super) async fn collect(
        &self,
        leadership: &Leadership,
        settings: &Settings,
        now: Duration,
    ) {
        let version = self.group.state().read().cluster_version();
        let interval = Duration::from_millis(settings.gc_life_ms) / COLLECTIONS_PER_LIFE;
        let read_from_ms = leadership.coordinator().view().read_from_ms(now);
        let Some(read_from_ms) = read_from_ms.filter(|_| version >= HISTORY_FROM) else {
            return;
        };
        if !leadership.collects(interval, now) {
            return;
        }
        // A timestamp and no clock: whatever is drawn later lies above the safe point, also after the clock
        // was set back.
        let raised = async {
            let drawn = self.draw_timestamps(leadership, 1).await?;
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
