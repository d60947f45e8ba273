//! The event queue and virtual time.
//!
//! A single queue orders events by time, and then by the order in which they were scheduled. The
//! same seed therefore gives the same order on every machine. All code runs in response to an event
//! from this queue.

use std::cmp::Ordering;
use std::collections::BinaryHeap;
use std::time::Duration;

/// A queue of pending events, earliest first.
#[derive(Debug)]
pub struct Schedule<E> {
    now: Duration,
    scheduled: u64,
    queue: BinaryHeap<QueueEntry>,
    /// The events, stored outside the heap because they are too large to move around.
    events: Vec<Option<E>>,
    /// The free slots in `events`.
    free: Vec<usize>,
}

#[derive(Clone, Copy, Debug)]
struct QueueEntry {
    at: Duration,
    number: u64,
    /// The event's slot in `events`.
    slot: usize,
}

impl<E> Schedule<E> {
    /// Creates an empty schedule at time zero.
    pub fn new() -> Schedule<E> {
        Schedule {
            now: Duration::ZERO,
            scheduled: 0,
            queue: BinaryHeap::new(),
            events: Vec::new(),
            free: Vec::new(),
        }
    }

    /// Returns the simulated time, which is that of the last event returned.
    pub fn now(&self) -> Duration {
        self.now
    }

    /// Schedules `event` to occur after `delay`.
    pub fn after(&mut self, delay: Duration, event: E) {
        self.scheduled += 1;
        let place = match self.free.pop() {
            Some(place) => {
                self.events[place] = Some(event);
                place
            }
            None => {
                self.events.push(Some(event));
                self.events.len() - 1
            }
        };
        self.queue.push(QueueEntry {
            at: self.now + delay,
            number: self.scheduled,
            slot: place,
        });
    }

    /// Delays the pending events that satisfy `is_affected`.
    pub fn postpone(&mut self, delay: Duration, is_affected: impl Fn(&E) -> bool) {
        let mut entries = std::mem::take(&mut self.queue).into_vec();
        for entry in &mut entries {
            if self.events[entry.slot].as_ref().is_some_and(&is_affected) {
                entry.at += delay;
            }
        }
        self.queue = entries.into();
    }

    /// Returns the next event that is due by `until`, and advances time to it. If there is none,
    /// advances time to `until`.
    pub fn next(&mut self, until: Duration) -> Option<E> {
        match self.queue.peek() {
            Some(next) if next.at <= until => {
                let next = self.queue.pop()?;
                assert!(
                    next.at >= self.now,
                    "time ran back from {:?} to {:?}",
                    self.now,
                    next.at
                );
                self.now = next.at;
                self.free.push(next.slot);
                self.events[next.slot].take()
            }
            _ => {
                self.now = self.now.max(until);
                None
            }
        }
    }
}

impl<E> Default for Schedule<E> {
    fn default() -> Schedule<E> {
        Schedule::new()
    }
}

impl Ord for QueueEntry {
    /// Orders in reverse, so that the max-heap yields the earliest event.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at, other.number).cmp(&(self.at, self.number))
    }
}

impl PartialOrd for QueueEntry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for QueueEntry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl Eq for QueueEntry {}
