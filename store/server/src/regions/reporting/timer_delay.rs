//! Measures how long the process waits for a processor, by the delay of its timers.

use std::collections::VecDeque;
use std::time::Duration;

use crate::context::platform::Platform;

/// Number of delays of which the median is reported. One long pause therefore changes nothing.
const WINDOW: usize = 9;

/// The most recent delays.
#[derive(Default)]
pub(super) struct TimerDelays(VecDeque<Duration>);

impl TimerDelays {
    /// Sleeps for `time` on average. A fixed time could keep step with a periodic throttle.
    pub(super) async fn sleep(&mut self, platform: &(dyn Platform + 'static), time: Duration) {
        let time = time * (900 + (platform.env().random_u64() % 200) as u32) / 1_000;
        let due = platform.now() + time;
        platform.sleep(time).await;
        self.0.push_front(platform.now().saturating_sub(due));
        self.0.truncate(WINDOW);
    }

    pub(super) fn median_us(&self) -> u64 {
        let mut delays = Vec::from_iter(&self.0);
        delays.sort_unstable();
        delays
            .iter()
            .nth_back(WINDOW / 2)
            .map_or(0, |it| it.as_micros() as u64)
    }
}
