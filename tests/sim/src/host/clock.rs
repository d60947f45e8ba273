//! The clocks of a simulated machine.

use std::time::Duration;

use tinykv_env::Prng;

/// The initial wall clock time of a run, a date in 2026, in milliseconds since the Unix epoch.
const WALL_ORIGIN_MS: u64 = 1_780_000_000_000;

/// A machine's two clocks. The monotonic clock has its own origin and runs slightly fast or slow.
/// The wall clock has an arbitrary offset. Neither advances while the machine is stopped.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Clock {
    /// The monotonic clock's rate in thousandths; 1000 is true time.
    rate: u32,
    origin: Duration,
    /// The wall clock's offset from true time, in milliseconds.
    wall_offset_ms: i64,
    /// The true times at which the last stop began and ends.
    stopped_at: Duration,
    stopped_until: Duration,
    /// The total duration of the stops before it.
    earlier_stops: Duration,
}

impl Clock {
    pub(super) fn generate(random: &mut Prng) -> Clock {
        Clock {
            rate: random.between(820, 1_180) as u32,
            origin: Duration::from_millis(random.below(100_000)),
            wall_offset_ms: 0,
            stopped_at: Duration::ZERO,
            stopped_until: Duration::ZERO,
            earlier_stops: Duration::ZERO,
        }
    }

    /// Removes the clock's drift.
    pub(crate) fn remove_drift(&mut self) {
        self.rate = 1_000;
    }

    /// Stops both clocks from the true time `now` on.
    pub(crate) fn stop(&mut self, now: Duration, duration: Duration) {
        assert!(!self.is_stopped(now), "the clock is stopped already");
        self.earlier_stops += self.stopped_until - self.stopped_at;
        (self.stopped_at, self.stopped_until) = (now, now + duration);
    }

    /// Ends a stop early.
    pub(crate) fn resume(&mut self, now: Duration) {
        self.stopped_until = self.stopped_until.min(now);
    }

    pub(crate) fn is_stopped(&self, now: Duration) -> bool {
        now < self.stopped_until
    }

    /// Returns the true time at which the last stop ends, or zero if there was none.
    pub(crate) fn stopped_until(&self) -> Duration {
        self.stopped_until
    }

    /// Returns the monotonic clock's reading at the true time `now`.
    pub(crate) fn local(&self, now: Duration) -> Duration {
        self.origin + self.running_time(now) * self.rate / 1000
    }

    /// Converts a duration on the machine's clock to true time.
    pub(crate) fn true_time(&self, local: Duration) -> Duration {
        local * 1000 / self.rate
    }

    /// Returns the true time at which the monotonic clock reads `local`, after its last stop.
    pub(crate) fn true_instant(&self, local: Duration) -> Duration {
        let stops = self.earlier_stops + (self.stopped_until - self.stopped_at);
        self.true_time(local.saturating_sub(self.origin)) + stops
    }

    /// Returns the wall clock's reading, in milliseconds since the Unix epoch.
    pub(crate) fn wall_ms(&self, now: Duration) -> u64 {
        let true_ms = WALL_ORIGIN_MS + self.running_time(now).as_millis() as u64;
        true_ms.saturating_add_signed(self.wall_offset_ms)
    }

    /// Sets the wall clock's offset from true time.
    pub(crate) fn set_wall_offset(&mut self, offset_ms: i64) {
        self.wall_offset_ms = offset_ms;
    }

    /// Returns the true time `now` less the stops until then.
    fn running_time(&self, now: Duration) -> Duration {
        let last_stop = now.clamp(self.stopped_at, self.stopped_until) - self.stopped_at;
        now.saturating_sub(self.earlier_stops + last_stop)
    }
}
