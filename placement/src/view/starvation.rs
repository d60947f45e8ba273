//! Detects stores that get far less processor time than the others (A2).
//!
//! Such a store leads nothing. It may look healthy once its leaders are gone, so each relapse doubles the
//! time for which it stays without them.

use std::time::Duration;

use tinykv_replica::StoreId;

use super::ClusterView;
use crate::state::Settings;

/// A store is starved if its timers are late by this much, and by this multiple of the other stores' median.
const DELAY_US_MIN: u64 = 25_000;
const FACTOR_MIN: u64 = 8;
/// Bounds of the time from the last late report until the store may lead again.
const PENALTY_MIN: Duration = Duration::from_secs(10);
const PENALTY_MAX: Duration = Duration::from_secs(1800);
/// At most one in this many stores counts as starved, because the others take over its load.
const STORES_PER_STARVED: usize = 3;

/// A store's lack of processor time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Starvation {
    /// The last excessive delay in microseconds, while the store must not lead.
    pub delay_us: Option<u64>,
    last_late_at: Duration,
    penalty: Duration,
}

impl ClusterView {
    /// Updates a store's starvation from the delay in its heartbeat.
    pub(super) fn on_timer_delay(
        &mut self,
        store: StoreId,
        delay_us: u64,
        settings: &Settings,
        now: Duration,
    ) {
        let is_late = delay_us >= DELAY_US_MIN && {
            let others = self
                .stores
                .values()
                .filter(|it| it.record.id != store && it.state(settings, now).is_running());
            let starved = others
                .clone()
                .filter(|it| it.starvation.delay_us.is_some())
                .count();
            let mut delays = Vec::from_iter(others.filter_map(|it| it.stats.timer_delay_us));
            delays.sort_unstable();
            starved < ((delays.len() + 1) / STORES_PER_STARVED).max(1)
                && delays
                    .get(delays.len() / 2)
                    .is_some_and(|usual| delay_us / FACTOR_MIN >= *usual)
        };
        let Some(known) = self.stores.get_mut(&store).map(|it| &mut it.starvation) else {
            return;
        };
        let calm = now.saturating_sub(known.last_late_at);
        if is_late {
            if known.delay_us.replace(delay_us).is_none() {
                let is_relapse = calm < 2 * PENALTY_MAX;
                known.penalty =
                    (2 * u32::from(is_relapse) * known.penalty).clamp(PENALTY_MIN, PENALTY_MAX);
            }
            known.last_late_at = now;
        } else if calm >= known.penalty {
            known.delay_us = None;
        }
    }
}
