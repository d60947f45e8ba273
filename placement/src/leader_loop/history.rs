//! Advances the GC safe point past versions of transactional keys that are older than the retention
//! period and have no readers.

use std::time::Duration;

use super::LeaderLoop;
use crate::collection::READERS_HOLD_MS_MAX;
use crate::leadership::Leadership;
use crate::state::{Command, Settings};
use crate::timestamps::Timestamp;

impl LeaderLoop {
    /// Raises the safe point if a collection is due.
    pub(super) async fn maybe_raise_safe_point(
        &self,
        leadership: &Leadership,
        settings: &Settings,
        now: Duration,
    ) {
        let read_from_ms = leadership.coordinator().view().read_from_ms(now);
        let Some(read_from_ms) = read_from_ms else {
            return;
        };
        let (has_transactions, time_ms) =
            (leadership.take_timestamps_allocated(), self.group.time_ms());
        let is_due = {
            let (state, mut collection) = (self.group.state().read(), leadership.collection.lock());
            if has_transactions {
                // Timestamps may be ahead of the clock, but not of their bound.
                collection.on_transaction(state.timestamp_bound_ms());
            }
            collection.is_due(
                state.history(),
                Duration::from_millis(settings.gc_life_ms),
                time_ms,
                now,
            )
        };
        if !is_due {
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
