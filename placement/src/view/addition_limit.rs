//! Limits the concurrent peer additions to a store according to its slow score.
//!
//! A store writes the data of new peers in addition to client writes. It reports a slow score: 1 is
//! healthy, 100 is stuck, and 0 means not reported. At `SLOW_SCORE` or above the limit is halved,
//! and halved again after `PAUSE` if the store is still slow. Below `HEALTHY_SCORE` the limit grows
//! a little with every heartbeat, up to the configured value. In between it does not change. One
//! addition is always allowed, so that missing replicas can be restored.

use std::time::Duration;

use crate::state::Settings;

/// The score at which a store counts as slow.
const SLOW_SCORE: u64 = 20;

/// The score below which the limit grows.
const HEALTHY_SCORE: u64 = 10;

/// The time that reduced load needs to show in the score.
const HALVING_INTERVAL: Duration = Duration::from_secs(5);

/// The full configured limit, in thousandths.
const FULL_SHARE: u32 = 1_000;

/// The share restored per heartbeat. The full limit returns within 20 heartbeats.
const RECOVERY_STEP: u32 = 50;

/// The share of `additions_per_store_max` that a store gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AdditionLimit {
    /// The share in thousandths.
    share: u32,
    /// The last time the share was halved.
    halved_at: Option<Duration>,
}

impl Default for AdditionLimit {
    fn default() -> AdditionLimit {
        AdditionLimit {
            share: FULL_SHARE,
            halved_at: None,
        }
    }
}

impl AdditionLimit {
    /// Adjusts the share for the slow score in a heartbeat.
    pub fn on_slow_score(&mut self, score: u64, now: Duration) {
        let rests = self
            .halved_at
            .is_some_and(|at| now.saturating_sub(at) < HALVING_INTERVAL);
        if score >= SLOW_SCORE && !rests {
            self.share /= 2;
            self.halved_at = Some(now);
        } else if score < HEALTHY_SCORE {
            self.share = FULL_SHARE.min(self.share + RECOVERY_STEP);
        }
    }

    /// Returns the maximum number of concurrent peer additions.
    pub fn additions_max(&self, settings: &Settings) -> u32 {
        let all = u64::from(settings.additions_per_store_max);
        let allowed = all * u64::from(self.share) / u64::from(FULL_SHARE);
        let one = settings.additions_per_store_max.min(1);
        u32::try_from(allowed).unwrap_or(u32::MAX).max(one)
    }

    /// Returns whether the limit is below the configured value.
    pub fn is_reduced(&self, settings: &Settings) -> bool {
        self.additions_max(settings) < settings.additions_per_store_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the limit after each of these scores, at one heartbeat per second.
    fn allowed(scores: &[u64]) -> Vec<u32> {
        let (settings, mut allowance) = (Settings::default(), AdditionLimit::default());
        let seconds = (1..).map(Duration::from_secs);
        let heard = scores.iter().zip(seconds).map(|(score, now)| {
            allowance.on_slow_score(*score, now);
            allowance.additions_max(&settings)
        });
        heard.collect()
    }

    #[test]
    fn the_addition_limit_halves_while_a_store_is_slow_and_recovers_gradually() {
        assert_eq!(
            allowed(&[0, 1, 9, 15, 19]),
            [8; 5],
            "fine, or it does not tell"
        );
        let slow = allowed(&[20; 21]);
        let halved = [4, 4, 4, 4, 4, 2, 2, 2, 2, 2, 1];
        assert_eq!(slow[..11], halved);
        assert!(
            slow[11..].iter().all(|allowed| *allowed == 1),
            "one is always"
        );
        let mut scores = vec![100, 15, 15];
        scores.extend([1; 10]);
        assert_eq!(
            allowed(&scores),
            [4, 4, 4, 4, 4, 5, 5, 6, 6, 6, 7, 7, 8],
            "held between slow and fine, then a little more each time"
        );
    }

    #[test]
    fn the_addition_limit_scales_with_the_setting() {
        let mut allowance = AdditionLimit::default();
        let mut settings = Settings::default();
        allowance.on_slow_score(50, Duration::from_secs(1));
        settings.additions_per_store_max = 100;
        assert_eq!(allowance.additions_max(&settings), 50);
        settings.additions_per_store_max = 1;
        assert_eq!(allowance.additions_max(&settings), 1);
        assert!(!allowance.is_reduced(&settings));
    }
}
