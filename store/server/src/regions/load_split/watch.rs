//! Decides when to sample a region and when to split it.

use std::time::Duration;

/// Time for which a region must stay busy before it is split. It is sampled during this time.
pub const BUSY_TIME_MIN: Duration = Duration::from_secs(5);
/// Time for which a region is ignored after an attempt to split it has left it unchanged.
pub const COOLDOWN: Duration = Duration::from_secs(20);
/// The cooldown after a moving hot range, which is often an import that other load follows.
const SHORT_COOLDOWN: Duration = Duration::from_secs(3);
/// Placement's request for a split applies from the thresholds divided by this.
const REQUEST_DIVISOR: u64 = 10;

/// Load thresholds for splitting a region. A threshold of 0 is disabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Thresholds {
    /// Requests per second.
    pub requests_per_s: u64,
    /// Whether `requests_per_s` applies only if a split would relieve a shard or a store.
    pub needs_relief: bool,
    /// Bytes read and written per second. It always applies: the limits of the network and the disk
    /// are not known, and smaller batches cost little at such a rate.
    pub bytes_per_s: u64,
}

/// The load of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rate {
    /// Requests per second.
    pub requests_per_s: u64,
    /// Bytes read and written per second.
    pub bytes_per_s: u64,
}

impl Thresholds {
    /// Returns whether `rate` reaches either threshold.
    pub fn are_exceeded(&self, rate: Rate) -> bool {
        let exceeds = |rate, threshold| threshold > 0 && rate >= threshold;
        exceeds(rate.requests_per_s, self.requests_per_s)
            || exceeds(rate.bytes_per_s, self.bytes_per_s)
    }

    /// Returns the lower thresholds for a region whose split placement requests.
    #[must_use]
    pub fn on_request(self) -> Thresholds {
        Thresholds {
            requests_per_s: self.requests_per_s.div_ceil(REQUEST_DIVISOR),
            bytes_per_s: self.bytes_per_s.div_ceil(REQUEST_DIVISOR),
            ..self
        }
    }

    /// Returns the thresholds for a region whose split would relieve no shard.
    #[must_use]
    pub fn without_relief(mut self) -> Thresholds {
        if self.needs_relief {
            self.requests_per_s = 0;
        }
        self
    }
}

/// The next action for a watched region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Do nothing.
    Nothing,
    /// Start sampling.
    Begin,
    /// Stop sampling, because the region is no longer busy.
    End,
    /// Choose a boundary, because the region stayed busy.
    Choose,
}

/// The state of one region that is busy, or recently was.
#[derive(Clone, Copy, Debug, Default)]
pub struct Watch {
    busy_since: Option<Duration>,
    /// The end of the cooldown.
    cooldown_until: Duration,
    /// The region's version at the last observation.
    version: u64,
}

impl Watch {
    /// Ends the cooldown if the region's range has changed.
    pub fn set_version(&mut self, version: u64) {
        if std::mem::replace(&mut self.version, version) != version {
            self.cooldown_until = Duration::ZERO;
        }
    }

    /// Records whether the region is over a threshold, and returns the next action. A split that is
    /// due is deferred while `may_split` is false.
    pub fn observe(&mut self, is_over: bool, may_split: bool, now: Duration) -> Step {
        if now < self.cooldown_until {
            return Step::Nothing;
        }
        match self.busy_since {
            None if is_over => {
                self.busy_since = Some(now);
                Step::Begin
            }
            None => Step::Nothing,
            Some(_) if !is_over => {
                self.busy_since = None;
                Step::End
            }
            Some(since) if now.saturating_sub(since) >= BUSY_TIME_MIN && may_split => {
                self.busy_since = None;
                self.cooldown_until = now + COOLDOWN;
                Step::Choose
            }
            Some(_) => Step::Nothing,
        }
    }

    /// Shortens the cooldown that has just begun, because the load is changing.
    pub fn on_moving_hotspot(&mut self, now: Duration) {
        self.cooldown_until = now + SHORT_COOLDOWN;
    }

    /// Returns whether the region is neither busy nor in its cooldown, so the watch can be dropped.
    pub fn is_idle(&self, now: Duration) -> bool {
        self.busy_since.is_none() && now >= self.cooldown_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the steps for observations one second apart, where `1` is over the threshold and `0`
    /// is not.
    fn steps(looks: &str) -> String {
        let mut watch = Watch::default();
        let step = |(second, look): (usize, char)| {
            let now = Duration::from_secs(second as u64 + 100);
            match watch.observe(look == '1', true, now) {
                Step::Nothing => '.',
                Step::Begin => 'b',
                Step::End => 'e',
                Step::Choose => 'C',
            }
        };
        looks.chars().enumerate().map(step).collect()
    }

    #[test]
    fn only_sustained_load_causes_a_split_and_a_cooldown_follows() {
        assert_eq!(steps("00000"), ".....");
        assert_eq!(steps("0110"), ".b.e");
        assert_eq!(steps("11110111111"), "b...eb....C");
        let rest = ".".repeat(19);
        assert_eq!(steps(&"1".repeat(32)), format!("b....C{rest}b....C."));
    }

    #[test]
    fn a_deferred_split_starts_at_the_next_opportunity() {
        let mut watch = Watch::default();
        let at = Duration::from_secs;
        assert_eq!(watch.observe(true, true, at(1)), Step::Begin);
        assert_eq!(watch.observe(true, false, at(9)), Step::Nothing);
        assert!(!watch.is_idle(at(9)));
        assert_eq!(watch.observe(true, true, at(10)), Step::Choose);
        assert!(!watch.is_idle(at(29)));
        assert!(watch.is_idle(at(30)));
    }

    #[test]
    fn a_successful_split_ends_the_cooldown() {
        let mut watch = Watch::default();
        let steps = [(1, 1), (1, 6), (1, 7), (2, 8)].map(|(version, second)| {
            watch.set_version(version);
            watch.observe(true, true, Duration::from_secs(second))
        });
        assert_eq!(
            steps,
            [Step::Begin, Step::Choose, Step::Nothing, Step::Begin]
        );
    }

    #[test]
    fn a_moving_hot_range_is_soon_sampled_again() {
        let (mut watch, at) = (Watch::default(), Duration::from_secs);
        watch.observe(true, true, at(1));
        assert_eq!(watch.observe(true, true, at(6)), Step::Choose);
        watch.on_moving_hotspot(at(6));
        assert_eq!(watch.observe(true, true, at(8)), Step::Nothing);
        assert_eq!(watch.observe(true, true, at(9)), Step::Begin);
    }

    #[test]
    fn a_request_lowers_a_threshold_but_does_not_enable_it() {
        let of = |requests_per_s| Thresholds {
            requests_per_s,
            ..Thresholds::default()
        };
        assert_eq!(of(2_500).on_request(), of(250));
    }

    #[test]
    fn either_threshold_triggers_a_split_and_zero_disables_it() {
        let rate = Rate {
            requests_per_s: 10,
            bytes_per_s: 1_000,
        };
        let exceeded = |requests_per_s, bytes_per_s| {
            let thresholds = Thresholds {
                requests_per_s,
                bytes_per_s,
                needs_relief: false,
            };
            thresholds.are_exceeded(rate)
        };
        assert!(exceeded(10, 0) && exceeded(0, 1_000) && exceeded(11, 999));
        assert!(!exceeded(0, 0) && !exceeded(11, 1_001));
    }
}
