//! Protects the history that long-running readers need from garbage collection.
//!
//! A backup or a large report reads everything at one timestamp, however long that takes, and would
//! fail if that history were collected. Each store therefore reports its oldest recent read
//! timestamp to placement. Ordinary transactions finish sooner and are not tracked.

use std::time::Duration;

use parking_lot::Mutex;
use tinykv_command::value::PlacementTime;
use tinykv_transaction::Timestamp;

/// Minimum age of a read timestamp for it to be tracked, in milliseconds.
const AGE_MS_MIN: u64 = 60_000;

/// A timestamp stays protected for one to two of these periods after its last read.
const PERIOD: Duration = Duration::from_mins(5);

/// The oldest read timestamps of the current and the previous period.
#[derive(Debug, Default)]
pub struct LongReads(Mutex<Periods>);

#[derive(Debug, Default)]
struct Periods {
    /// The number of the current period, counted from the start of the clock.
    number: u64,
    /// The oldest read time of the current period, in milliseconds.
    present: Option<u64>,
    previous: Option<u64>,
}

impl LongReads {
    /// Records a read at `version`.
    pub fn on_read(&self, version: Timestamp, time: PlacementTime, now: Duration) {
        let read_ms = version.physical_ms();
        if version.is_valid() && read_ms + AGE_MS_MIN < time.0 {
            let mut periods = self.0.lock();
            periods.rotate(now);
            let earliest = periods.present.unwrap_or(read_ms);
            periods.present = Some(earliest.min(read_ms));
        }
    }

    /// Returns the oldest recently read time, in milliseconds.
    pub fn earliest_ms(&self, now: Duration) -> Option<u64> {
        let mut periods = self.0.lock();
        periods.rotate(now);
        [periods.present, periods.previous]
            .into_iter()
            .flatten()
            .min()
    }
}

impl Periods {
    fn rotate(&mut self, now: Duration) {
        let number = now.as_secs() / PERIOD.as_secs();
        if number > self.number {
            let is_next = number == self.number + 1;
            self.previous = self.present.take().filter(|_| is_next);
            self.number = number;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_timestamps_stay_protected_while_they_are_read() {
        let reads = LongReads::default();
        let at = Duration::from_secs;
        let read = |ms, now| {
            let time = PlacementTime(1_000_000 + now * 1_000);
            reads.on_read(Timestamp::new(ms, 3), time, at(now));
        };
        read(990_000, 10);
        assert_eq!(
            reads.earliest_ms(at(10)),
            None,
            "that is an ordinary transaction"
        );
        read(800_000, 10);
        read(700_000, 20);
        read(900_000, 20);
        assert_eq!(reads.earliest_ms(at(20)), Some(700_000));
        read(800_000, 310);
        assert_eq!(reads.earliest_ms(at(599)), Some(700_000));
        assert_eq!(reads.earliest_ms(at(600)), Some(800_000));
        assert_eq!(reads.earliest_ms(at(900)), None);
    }
}
