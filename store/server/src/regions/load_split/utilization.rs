//! Measures how close the store and each of its shards are to their limits.

use std::collections::VecDeque;
use std::time::Duration;

use tinykv_process::cpu::{CpuCounters, CpuUse};

/// The number of readings that are kept. They are a second apart, so figures cover three seconds.
const READINGS_MAX: usize = 4;
/// A shard is saturated from this share of the time, in thousandths.
const SATURATED_MIN: u64 = 800;
/// A shard has room below this share of the time. The store needs as much of a core for it.
const ROOM: u64 = 500;

/// The counters at one moment.
#[derive(Debug)]
pub(super) struct Reading {
    pub(super) at: Duration,
    pub(super) cpu: CpuCounters,
    /// The total time for which each shard has been busy.
    pub(super) shards: Vec<Duration>,
}

/// The latest readings, oldest first.
#[derive(Debug, Default)]
pub(super) struct Readings(VecDeque<Reading>);

/// The use of the store's processors and shards during the last seconds.
#[derive(Clone, Debug, Default)]
pub(super) struct Utilization {
    /// It has no spare time if all shards are saturated, whatever the machine has left.
    pub(super) cpu: CpuUse,
    /// The share of the time for which each shard was busy, in thousandths.
    shards: Vec<u64>,
}

impl Readings {
    /// Adds a reading, and returns the utilization since the oldest one.
    pub(super) fn add(&mut self, reading: Reading) -> Utilization {
        if self.0.len() == READINGS_MAX {
            self.0.pop_front();
        }
        let first = self.0.front().unwrap_or(&reading);
        let elapsed = reading.at.saturating_sub(first.at);
        let share = |(now, before): (&Duration, &Duration)| {
            (1_000 * now.saturating_sub(*before).as_micros() / elapsed.as_micros().max(1)) as u64
        };
        let shards = Vec::from_iter(reading.shards.iter().zip(&first.shards).map(share));
        let mut cpu = reading.cpu.since(&first.cpu, elapsed);
        if shards.iter().min() >= Some(&SATURATED_MIN) {
            cpu.spare = 0;
        }
        self.0.push_back(reading);
        Utilization { cpu, shards }
    }
}

impl Utilization {
    /// Returns whether this shard is the limit, and another could run a part of its load.
    pub(super) fn can_relieve(&self, shard: usize) -> bool {
        self.shards.get(shard) >= Some(&SATURATED_MIN)
            && self.shards.iter().any(|it| *it < ROOM)
            && self.cpu.spare >= ROOM
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the utilization after ten quiet seconds, and three with these times in each.
    fn utilization(idle_ms: u64, shards_ms: [u64; 2]) -> Utilization {
        let (mut readings, mut last) = (Readings::default(), Utilization::default());
        for second in 0..=13_u64 {
            let total = |ms: u64| Duration::from_millis(ms * second.saturating_sub(10));
            last = readings.add(Reading {
                at: Duration::from_secs(second),
                cpu: CpuCounters {
                    idle: total(idle_ms),
                    limit_millicores: 8_000,
                    ..CpuCounters::default()
                },
                shards: shards_ms.map(total).into(),
            });
        }
        last
    }

    #[test]
    fn only_a_saturated_shard_beside_an_idle_one_and_an_idle_core_is_relieved() {
        let relieved = |it: Utilization| [0, 1].map(|shard| it.can_relieve(shard));
        assert_eq!(relieved(utilization(3_000, [100, 900])), [false, true]);
        assert_eq!(relieved(utilization(3_000, [100, 700])), [false; 2]);
        assert_eq!(relieved(utilization(3_000, [600, 900])), [false; 2]);
        assert_eq!(relieved(utilization(300, [100, 900])), [false; 2]);
    }

    #[test]
    fn a_store_whose_shards_are_all_saturated_has_no_spare_time() {
        assert_eq!(utilization(3_000, [600, 900]).cpu.spare, 3_000);
        assert_eq!(utilization(3_000, [850, 900]).cpu.spare, 0);
    }
}
