//! The timer wheel, with which a tick visits only the replicas that are due.

use tinykv_raft::GroupId;

use crate::replica::{TickRate, Timer};

/// The groups that are due at each of the next ticks. An entry counts only if its replica's [`Timer`]
/// names the same tick, so none is ever searched for or removed early.
#[derive(Debug)]
pub(super) struct TimerWheel {
    /// The number of ticks so far.
    tick: u64,
    /// The ticks between two visits of a replica whose pace is [`TickRate::Slow`].
    slow_ticks: u64,
    /// One bucket for the current tick, and one for each that can be scheduled.
    buckets: Vec<Vec<GroupId>>,
    /// The number of entries in all buckets.
    len: usize,
}

impl TimerWheel {
    pub(super) fn new(slow_ticks: u32) -> TimerWheel {
        TimerWheel {
            tick: 0,
            slow_ticks: slow_ticks.into(),
            buckets: (0..=slow_ticks).map(|_| Vec::new()).collect(),
            len: 0,
        }
    }

    /// Sets a replica's pace, and makes sure that it is visited in time.
    pub(super) fn schedule(&mut self, group: GroupId, timer: &mut Timer, pace: TickRate) {
        if std::mem::replace(&mut timer.tick_rate, pace) == TickRate::Hibernating {
            timer.last = self.tick;
        }
        let due = match pace {
            TickRate::Fast => self.tick + 1,
            TickRate::Slow => (timer.last + self.slow_ticks).max(self.tick + 1),
            TickRate::Hibernating => return,
        };
        if timer.due.is_none_or(|earlier| due < earlier) {
            timer.due = Some(due);
            self.bucket(due).push(group);
            self.len += 1;
        }
    }

    /// Returns the number of ticks so far.
    pub(super) fn tick(&self) -> u64 {
        self.tick
    }

    /// Begins the next tick.
    pub(super) fn advance(&mut self) {
        self.tick += 1;
    }

    /// Removes and returns a group that may be due at the current tick.
    pub(super) fn pop(&mut self) -> Option<GroupId> {
        let group = self.bucket(self.tick).pop()?;
        self.len -= 1;
        Some(group)
    }

    /// Returns the number of ticks since the replica's last one, if it is due now. A replica that has
    /// slowed down since it was scheduled is scheduled again.
    pub(super) fn take_elapsed_ticks(&mut self, group: GroupId, timer: &mut Timer) -> Option<u32> {
        timer.due.take_if(|due| *due == self.tick)?;
        let ticks = (self.tick - timer.last).min(self.slow_ticks);
        if timer.tick_rate == TickRate::Hibernating
            || (timer.tick_rate == TickRate::Slow && ticks < self.slow_ticks)
        {
            self.schedule(group, timer, timer.tick_rate);
            return None;
        }
        timer.last = self.tick;
        u32::try_from(ticks).ok()
    }

    /// Returns whether no group is scheduled.
    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    fn bucket(&mut self, tick: u64) -> &mut Vec<GroupId> {
        &mut self.buckets[(tick % (self.slow_ticks + 1)) as usize]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the ticks at which a replica is visited, if each tick is preceded by a run that leaves
    /// it at the given pace.
    fn visits(ticks: u64, pace: impl Fn(u64) -> TickRate) -> Vec<u64> {
        let (mut wheel, mut timer) = (TimerWheel::new(20), Timer::default());
        let mut visits = Vec::new();
        for tick in 1..=ticks {
            wheel.schedule(GroupId(1), &mut timer, pace(tick));
            wheel.advance();
            while let Some(group) = wheel.pop() {
                visits.extend(wheel.take_elapsed_ticks(group, &mut timer).map(|_| tick));
            }
        }
        visits
    }

    #[test]
    fn each_tick_rate_has_its_interval() {
        assert_eq!(visits(3, |_| TickRate::Fast), [1, 2, 3]);
        assert_eq!(visits(65, |_| TickRate::Slow), [20, 40, 60]);
        assert!(visits(65, |_| TickRate::Hibernating).is_empty());
    }

    #[test]
    fn a_new_tick_rate_takes_effect_at_the_next_tick() {
        let busy_once = |tick| {
            if tick == 7 {
                TickRate::Fast
            } else {
                TickRate::Slow
            }
        };
        assert_eq!(visits(50, busy_once), [7, 27, 47]);
        let sleeps = |tick| {
            if (3..30).contains(&tick) {
                TickRate::Hibernating
            } else {
                TickRate::Fast
            }
        };
        assert_eq!(visits(31, sleeps), [1, 2, 30, 31]);
    }
}
