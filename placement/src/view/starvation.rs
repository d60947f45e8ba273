//! Detects stores that get far less processor time than the others (A2).
//!
//! Such a store leads nothing. It may look healthy once its leaders are gone, so each relapse doubles the
//! time for which it stays without them.
//!
//! The timers of a store are late too if its own load uses up an ordinary capacity. That store is not
//! starved: it keeps its leaders, and the balancing of hot regions takes away its excess.

use std::time::Duration;

use tinykv_replica::StoreId;

use super::{ClusterView, CpuStats, StoreStats};
use crate::state::Settings;

/// A store is starved if its timers are late by this much, and by this multiple of the other stores' median.
const DELAY_US_MIN: u64 = 25_000;
const FACTOR_MIN: u64 = 8;
/// Bounds of the time from the last late report until the store may lead again.
const PENALTY_MIN: Duration = Duration::from_secs(10);
const PENALTY_MAX: Duration = Duration::from_secs(1800);
/// At most one in this many stores counts as starved, because the others take over its load.
const STORES_PER_STARVED: usize = 3;
/// A store that uses less is idle, even if no host has any processor time to spare.
const LOAD_MILLICORES_MIN: u64 = 30;
/// The time for which a store's own load explains its delay. The reported median covers nine heartbeats.
const OVERLOAD_TIME: Duration = Duration::from_secs(10);

/// A store's lack of processor time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Starvation {
    /// The last excessive delay in microseconds, while the store must not lead.
    pub delay_us: Option<u64>,
    last_late_at: Duration,
    penalty: Duration,
    /// The time until which a delay is due to the store's own load.
    overloaded_until: Duration,
}

impl ClusterView {
    /// Updates a store's starvation from its heartbeat.
    pub(super) fn update_starvation(
        &mut self,
        store: StoreId,
        stats: &StoreStats,
        settings: &Settings,
        now: Duration,
    ) {
        let stores = self.stores.values();
        let others =
            stores.filter(|it| it.record.id != store && it.state(settings, now).is_running());
        let delay_us = stats.timer_delay_us.unwrap_or(0);
        let is_late = delay_us >= DELAY_US_MIN && {
            let starved = others.clone().filter(|it| it.starvation.delay_us.is_some());
            let delays = others.clone().filter_map(|it| it.stats.timer_delay_us);
            starved.count() < ((delays.clone().count() + 1) / STORES_PER_STARVED).max(1)
                && median(delays).is_some_and(|usual| delay_us / FACTOR_MIN >= usual)
        };

        // A quota also delays the bursts of a store that uses only half of it on average.
        let is_overloaded = stats.cpu.is_some_and(|cpu| {
            let capacities = others.filter_map(|it| it.stats.cpu.map(CpuStats::capacity));
            cpu.used > cpu.spare.max(LOAD_MILLICORES_MIN)
                && median(capacities).is_some_and(|it| cpu.capacity() >= it / 2)
        });
        let Some(known) = self.stores.get_mut(&store).map(|it| &mut it.starvation) else {
            return;
        };
        if is_overloaded {
            known.overloaded_until = now + OVERLOAD_TIME;
        }
        let calm = now.saturating_sub(known.last_late_at);
        if is_late && now >= known.overloaded_until {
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

fn median(values: impl Iterator<Item = u64>) -> Option<u64> {
    let mut values = Vec::from_iter(values);
    values.sort_unstable();
    values.get(values.len() / 2).copied()
}
