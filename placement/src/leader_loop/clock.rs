//! Starts placement's clock for a leadership, and follows its distance from the wall clock.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::LeaderLoop;
use crate::leadership::Leadership;
use crate::state::Command;

impl LeaderLoop {
    /// Starts placement's clock for this leadership. If this process has just started and its wall
    /// clock may be wrong, adopts the time that the other members have kept.
    pub(super) async fn start_clock(&self, bound_ms: u64) {
        let (bound, wall) = (Duration::from_millis(bound_ms), self.group.wall_clock());
        let is_doubtful = self.group.clock().needs_time_from_members(bound, wall);
        if is_doubtful {
            let members = self.member_clients.all_ids().into_iter();
            let asked = members.map(|member| self.member_clients.greet(member));
            let answers = futures::future::join_all(asked).await;
            let times = answers.into_iter().flatten().map(|answer| answer.time_ms);
            if let Some(time_ms) = times.max().filter(|time_ms| *time_ms > 0) {
                let now = self.group.now();
                let time = Duration::from_millis(time_ms);
                self.group.clock().on_leader_time(time, now);
            }
        }
        let lag_ms = self.group.state().read().clock_lag_ms();
        self.group
            .clock()
            .restore_lag(Duration::from_millis(lag_ms));
        self.group.clock().begin(bound, wall, self.group.now());
    }

    /// Persists the lag of placement's time behind the wall clock, if it has changed.
    pub(super) async fn record_clock_lag(&self, leadership: &Leadership) {
        let persisted = Duration::from_millis(self.group.state().read().clock_lag_ms());
        let (wall, now) = (self.group.wall_clock(), self.group.now());
        let lag = self.group.clock().new_lag(persisted, wall, now);
        if let Some(lag) = lag {
            let record = Command::RecordClockLag {
                lag_ms: u64::try_from(lag.as_millis()).unwrap_or(u64::MAX),
                time_ms: self.group.time_ms(),
            };
            if let Err(error) = self.group.propose(&record, Some(leadership.term)).await {
                tracing::debug!("the lag of the clock was not recorded: {error}");
            }
        }
    }

    /// Logs when the wall clock diverges from placement's time, and when they agree again.
    pub(super) fn log_clock_skew(&self) {
        let (wall, now) = (self.group.wall_clock(), self.group.now());
        let ahead_ms = self.group.clock().ahead_ms(wall, now);
        let differs = ahead_ms != 0;
        if self.clock_differs.swap(differs, Ordering::Relaxed) == differs {
            return;
        }
        if differs {
            tracing::warn!(
                ahead_ms,
                "the wall clock of this machine has jumped: placement's time follows it slowly"
            )
        } else {
            tracing::info!("placement's time agrees with the wall clock again")
        }
    }
}
