//! The store's readings of placement time and of the wall clock.

use std::fmt;
use std::sync::Arc;

use tinykv_command::value::PlacementTime;
use tinykv_types::time::Times;

/// A source of both times. The default clock does not know placement's time.
#[derive(Clone, Default)]
pub struct Clock(Option<Arc<dyn Fn() -> Times + Send + Sync>>);

impl Clock {
    /// Creates a clock that calls `read` for each reading.
    pub fn new(read: impl Fn() -> Times + Send + Sync + 'static) -> Clock {
        Clock(Some(Arc::new(read)))
    }

    /// Returns both times if they differ, and equal times otherwise.
    pub(crate) fn read(&self) -> Times {
        let times = self.0.as_ref().map(|read| read()).unwrap_or_default();
        Times::new(times.placement, times.wall_ms)
    }

    /// Returns placement's time, if it is known.
    pub(crate) fn placement_time(&self) -> Option<PlacementTime> {
        Some(self.0.as_ref()?().placement).filter(|time| time.0 > 0)
    }
}

impl fmt::Debug for Clock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Clock")
    }
}
