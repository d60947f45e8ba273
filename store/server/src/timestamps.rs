//! Timestamps that a store draws from placement.
//!
//! It needs them for two things. Who asks for something as of a timestamp may have invented it: one that
//! placement has not given out would hide later commits, or be hidden itself. And readers whom an earlier
//! leader of a region has served are known only to that leader: before a store chooses its first commit
//! timestamp as the leader of a region, in this term and with this range, it draws one. Those readers came with
//! earlier ones, because their leader could serve them only before this one was elected, or before the
//! regions were merged.

use tinykv_mutants::{Mutant, planted};

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_raft::{GroupId, Term};
use tinykv_transaction::Timestamp;

use crate::placement::CallError;
use crate::platform::Platform;

/// What a store has drawn.
#[derive(Debug, Default)]
pub struct Timestamps {
    /// How many calls have begun.
    begun: AtomicU64,
    /// Held during a call.
    last: tokio::sync::Mutex<Drawn>,
    /// The time in the latest timestamp, and when that came.
    time: Mutex<Option<(u64, Duration)>>,
    /// The leaderships, by term and version of the range, for which a timestamp was drawn.
    leaderships: Mutex<BTreeMap<GroupId, (Term, u64)>>,
}

#[derive(Debug, Default)]
struct Drawn {
    /// Which call it was.
    number: u64,
    timestamp: Timestamp,
}

impl Timestamps {
    /// A timestamp that placement was asked for after this call began. Callers that wait at the same time
    /// share one.
    ///
    /// # Errors
    /// Placement does not answer.
    pub async fn draw(&self, platform: &dyn Platform) -> Result<Timestamp, CallError> {
        let begun = self.begun.load(Ordering::SeqCst);
        let mut last = self.last.lock().await;
        if last.number <= begun {
            let number = self.begun.fetch_add(1, Ordering::SeqCst) + 1;
            let timestamp = platform.timestamp().await?;
            *last = Drawn { number, timestamp };
            *self.time.lock() = Some((timestamp.physical_ms(), platform.env().now()));
        }
        Ok(last.timestamp)
    }

    /// The time in the latest timestamp, carried on, in milliseconds; zero if there is none. After a
    /// fail-over placement gives out timestamps that are a little ahead of its time.
    pub fn time_ms(&self, now: Duration) -> u64 {
        let time = *self.time.lock();
        time.map_or(0, |(ms, at)| ms + now.saturating_sub(at).as_millis() as u64)
    }

    /// Whether a timestamp was drawn as the leader of a region in this term, with this version of its range.
    pub fn covers(&self, region: GroupId, leadership: (Term, u64)) -> bool {
        let known = self.leaderships.lock().get(&region).copied();
        known.is_some_and(|it| {
            it.0 == leadership.0
                && (it.1 == leadership.1 || planted(Mutant::MergedReadersForgotten))
        })
    }

    /// A timestamp was drawn after this leadership had begun.
    pub fn cover(&self, region: GroupId, leadership: (Term, u64)) {
        let before = self.leaderships.lock().insert(region, leadership);
        if before.is_some_and(|it| it.0 == leadership.0 && it.1 < leadership.1) {
            crate::probe::hit("timestamp_drawn_for_a_new_range");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_election_and_a_merge_each_need_a_new_timestamp() {
        let (timestamps, region) = (Timestamps::default(), GroupId(1));
        timestamps.cover(region, (Term(2), 5));
        assert!(timestamps.covers(region, (Term(2), 5)));
        assert!(!timestamps.covers(region, (Term(3), 5)));
        assert!(!timestamps.covers(region, (Term(2), 6)));
    }
}
