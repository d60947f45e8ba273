//! Decides when to raise the safe point, and names what holds back the collection of old versions.

use std::time::Duration;

use crate::state::{History, State};
use crate::view::ClusterView;

/// Number of times the safe point is raised per retention period.
const COLLECTIONS_PER_RETENTION: u32 = 2;
/// Maximum time for which an active reader holds back the safe point. Longer reads need an explicit
/// hold.
pub(crate) const READERS_HOLD_MS_MAX: u64 = 24 * 3_600_000;
/// Time within which the stores normally resolve the locks below a new safe point.
const CLEARING_TIME_MAX: Duration = Duration::from_secs(60);
/// Maximum number of reported delays.
const DELAYS_MAX: usize = 5;

/// One leader's progress with the safe point.
#[derive(Debug, Default)]
pub(crate) struct Collection {
    /// The time of the last transaction in milliseconds, which the safe point must pass.
    goal_ms: Option<u64>,
    raised_at: Option<Duration>,
    /// The cleared timestamp while it is below the safe point, and the time since which it has not moved.
    uncleared: Option<(u64, Duration)>,
}

impl Collection {
    /// Records that a transaction may have run up to this time.
    pub(crate) fn on_transaction(&mut self, time_ms: u64) {
        self.goal_ms = self.goal_ms.max(Some(time_ms));
    }

    /// Returns whether to raise the safe point now. It rests once it has passed all transactions.
    pub(crate) fn is_due(
        &mut self,
        history: &History,
        life: Duration,
        time_ms: u64,
        now: Duration,
    ) -> bool {
        let unchanged = self
            .uncleared
            .filter(|(cleared, _)| *cleared == history.cleared);
        self.uncleared = (history.cleared < history.safe_point)
            .then(|| unchanged.unwrap_or((history.cleared, now)));
        // An earlier leader may have served transactions until now.
        if history.safe_point > 0 {
            self.goal_ms.get_or_insert(time_ms);
        }
        let is_due = self.goal_ms >= Some(physical_ms(history.safe_point))
            && self
                .raised_at
                .is_none_or(|at| now >= at + life / COLLECTIONS_PER_RETENTION);
        if is_due {
            self.raised_at = Some(now);
        }
        is_due
    }

    /// Returns what keeps history beyond the retention period, with the excess in milliseconds, longest first.
    pub(crate) fn delays(
        &self,
        state: &State,
        view: &ClusterView,
        time_ms: u64,
        now: Duration,
    ) -> Vec<(String, u64)> {
        let excess = |from_ms: u64| {
            time_ms
                .saturating_sub(state.settings().gc_life_ms)
                .saturating_sub(from_ms)
        };
        let history = state.history();
        let holds = history.holds.iter().filter(|(_, it)| it.until_ms > time_ms);
        let holds =
            holds.map(|(name, it)| (format!("the hold `{name}`"), excess(physical_ms(it.at))));
        let readers = view.readers(now).map(|(store, from_ms)| {
            (
                format!("a reader on store {store}"),
                excess(from_ms.max(physical_ms(history.safe_point))),
            )
        });
        let waited = self
            .uncleared
            .map(|(_, since)| now.saturating_sub(since))
            .filter(|it| *it > CLEARING_TIME_MAX);
        let locks = waited.map(|it| {
            (
                "an unavailable region or an unresolved lock".to_owned(),
                it.as_millis() as u64,
            )
        });
        let mut delays =
            Vec::from_iter(holds.chain(readers).chain(locks).filter(|(_, ms)| *ms > 0));
        delays.sort_by_key(|(_, ms)| std::cmp::Reverse(*ms));
        delays.truncate(DELAYS_MAX);
        delays
    }
}

/// Returns the time of a transaction's timestamp, in milliseconds.
pub(crate) fn physical_ms(timestamp: u64) -> u64 {
    timestamp >> crate::timestamps::LOGICAL_BITS
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the seconds at which the safe point is raised, with a retention period of 10 s.
    fn raises(mut collection: Collection, safe_point: u64) -> Vec<u64> {
        let mut history = History {
            safe_point,
            ..History::default()
        };
        let is_raised = |second: &u64| {
            let is_due = collection.is_due(
                &history,
                Duration::from_secs(10),
                second * 1_000,
                Duration::from_secs(*second),
            );
            if is_due {
                history.safe_point = ((second - 10) * 1_000) << 18;
            }
            is_due
        };
        (100..200).filter(is_raised).collect()
    }

    #[test]
    fn the_safe_point_passes_the_last_transaction_and_then_rests() {
        assert_eq!(raises(Collection::default(), 0), [0; 0], "no transactions");
        let mut collection = Collection::default();
        collection.on_transaction(100_000);
        assert_eq!(raises(collection, 0), [100, 105, 110, 115]);
        assert_eq!(
            raises(Collection::default(), 1),
            [100, 105, 110, 115],
            "a new leader"
        );
    }

    #[test]
    fn locks_are_named_once_clearing_has_stalled() {
        let (mut collection, history) = (
            Collection::default(),
            History {
                safe_point: 9,
                ..History::default()
            },
        );
        let delays = [0, 60, 61].map(Duration::from_secs).map(|now| {
            collection.is_due(&history, CLEARING_TIME_MAX, 0, now);
            collection
                .delays(&State::default(), &ClusterView::default(), 0, now)
                .len()
        });
        assert_eq!(delays, [0, 0, 1]);
    }
}
