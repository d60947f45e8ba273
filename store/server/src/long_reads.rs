//! Readers of the past hold the history that they read.
//!
//! A backup or a large report reads everything as of one moment, however long that takes, and would fail once the
//! history of that moment is let go. So each store tells placement how far back it was read lately. Ordinary
//! transactions are over sooner, and do not count.

use std::time::Duration;

use parking_lot::Mutex;
use tinykv_transaction::Timestamp;

use crate::value::PlacementTime;

/// Only what is older counts.
const AGE_MS_MIN: u64 = 60_000;

/// A moment is held for so long after the last read of it, and up to twice that.
const PERIOD: Duration = Duration::from_secs(300);

/// How far back was read in this period and in the one before it.
#[derive(Debug, Default)]
pub struct LongReads(Mutex<Periods>);

#[derive(Debug, Default)]
struct Periods {
    /// The present one, counted from the start of the clock.
    number: u64,
    /// The earliest times in milliseconds.
    present: Option<u64>,
    previous: Option<u64>,
}

impl LongReads {
    /// Something is read as of this version.
    pub fn on_read(&self, version: Timestamp, time: PlacementTime, now: Duration) {
        let read_ms = version.physical_ms();
        if version.is_point() && read_ms + AGE_MS_MIN < time.0 {
            let mut periods = self.0.lock();
            periods.turn(now);
            let earliest = periods.present.unwrap_or(read_ms);
            periods.present = Some(earliest.min(read_ms));
        }
    }

    /// The earliest time that was read lately, in milliseconds.
    pub fn earliest_ms(&self, now: Duration) -> Option<u64> {
        let mut periods = self.0.lock();
        periods.turn(now);
        [periods.present, periods.previous]
            .into_iter()
            .flatten()
            .min()
    }
}

impl Periods {
    fn turn(&mut self, now: Duration) {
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
    fn the_past_is_held_while_it_is_read() {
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
