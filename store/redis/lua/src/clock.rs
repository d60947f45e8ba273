//! The clocks that limit the work which cannot be counted.

use std::cell::Cell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use nix::time::ClockId;

/// The time for which a reading of [`thread_time`], a system call, is extrapolated from the wall clock.
const ESTIMATE_AGE_MAX: Duration = Duration::from_micros(500);

/// A source of time for runs.
pub(crate) enum Clock {
    Custom(Arc<dyn Fn() -> Duration + Send + Sync>),
    /// An estimate of [`thread_time`]. It may step back by up to [`ESTIMATE_AGE_MAX`].
    Thread,
}

impl Clock {
    /// Returns a function that reads the clock on the calling thread.
    pub(crate) fn reader(&self) -> Box<dyn Fn() -> Duration + '_> {
        if let Clock::Custom(clock) = self {
            return Box::new(&**clock);
        }
        #[expect(
            clippy::disallowed_methods,
            reason = "only a server selects this clock"
        )]
        let sample = || (thread_time(), Instant::now());
        let latest = Cell::new(sample());
        Box::new(move || {
            let (time, sampled_at) = latest.get();
            let age = sampled_at.elapsed();
            if age <= ESTIMATE_AGE_MAX {
                return time + age;
            }
            latest.set(sample());
            latest.get().0
        })
    }
}

/// Returns the processor time that the calling thread has used.
pub fn thread_time() -> Duration {
    let time = ClockId::CLOCK_THREAD_CPUTIME_ID.now();
    time.expect("every thread has a processor clock").into()
}
