//! Divides a coordinator's keys into requests, and limits what those load at once.
//!
//! The division is only a guess. A region serves the leading keys of a request that are in its range and
//! fit, and the coordinator sends the rest in another *pass*. One pass suffices unless a region has split,
//! a key is locked or values are large.

use std::time::Duration;

use bytes::Bytes;
use tinykv_machine::space::Space;

use super::{Participants, REGIONS_AT_ONCE, fitting_prefix};

/// Maximum wait for the routes of regions that have no replica here.
const ROUTES_TIME_MAX: Duration = Duration::from_millis(500);

/// The requests in flight load at most this fraction of the memory for calls.
const LOADED_FRACTION: usize = 4;

/// A pass that meets a value above its limit is followed by one with this many times fewer requests in flight.
const NARROWING_FACTOR: usize = 8;

/// The number of requests in flight that may each load the largest value.
const LARGE_AT_ONCE: usize = 2;

/// A coordinator's limits for locking or reading keys.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Limits {
    /// The size up to which payloads are loaded even for claims that do not need them yet.
    pub(crate) speculative_bytes: usize,
    /// The time after which a region that has not answered counts as silent, and is left out.
    pub(crate) patience: Option<Duration>,
}

/// Chooses the limits of successive passes.
pub(super) struct Pace {
    /// The size of the values that the requests in flight may load.
    loaded_bytes_max: usize,
    /// The rest of [`Limits::speculative_bytes`].
    speculative_bytes: usize,
    at_once: usize,
}

/// The limits of one pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Pass {
    /// The number of requests in flight.
    pub(super) at_once: usize,
    /// The size of the values of each request; above 0.
    pub(super) bytes_max: Option<usize>,
    /// Whether all payloads are loaded.
    pub(super) speculates: bool,
}

impl Pace {
    pub(super) fn new(memory_bytes: usize, limits: Limits) -> Pace {
        Pace {
            loaded_bytes_max: memory_bytes / LOADED_FRACTION,
            speculative_bytes: limits.speculative_bytes,
            at_once: REGIONS_AT_ONCE,
        }
    }

    /// Returns the limits of a pass with at least one request.
    pub(super) fn pass(&self, requests: usize) -> Pass {
        let (at_once, speculates) = (self.at_once.min(requests), self.speculative_bytes > 0);
        let mut share = self.loaded_bytes_max / at_once;
        if speculates {
            share = share.min(self.speculative_bytes / requests);
        }
        Pass {
            at_once,
            bytes_max: (self.at_once > LARGE_AT_ONCE).then_some(share.max(1)),
            speculates,
        }
    }

    pub(super) fn on_loaded(&mut self, bytes: usize) {
        self.speculative_bytes = self.speculative_bytes.saturating_sub(bytes);
    }

    /// Raises the limit of later passes, because the first value of a request has exceeded it.
    pub(super) fn on_too_long(&mut self, pass: Pass) {
        self.speculative_bytes = 0;
        if !pass.speculates {
            self.at_once = LARGE_AT_ONCE.max(pass.at_once / NARROWING_FACTOR);
        }
    }
}

impl Participants {
    pub(super) fn pace(&self, limits: Limits) -> Pace {
        let pool = self.coordinator().shared.admission.pool();
        Pace::new(pool.capacity(), limits)
    }

    /// Divides sorted items into requests for one region each. An item takes `overhead_bytes` beside its key.
    pub(super) async fn divide<T>(
        &self,
        items: Vec<T>,
        key: fn(&T) -> &Bytes,
        overhead_bytes: usize,
    ) -> Vec<Vec<T>> {
        let keys = Vec::from_iter(items.iter().map(key).cloned());
        let starts = self.region_starts(&keys).await;
        let (mut items, mut parts) = (items.into_iter(), Vec::new());
        let ends = starts.iter().skip(1).copied().chain([keys.len()]);
        for (start, end) in starts.iter().copied().zip(ends) {
            let mut rest = &keys[start..end];
            while !rest.is_empty() {
                let count = fitting_prefix(rest, |key| key.len() + overhead_bytes).len();
                parts.push(items.by_ref().take(count).collect());
                rest = &rest[count..];
            }
        }
        parts
    }

    /// Returns the positions of the sorted keys that are the first of their regions, in ascending order.
    async fn region_starts(&self, keys: &[Bytes]) -> Vec<usize> {
        // Local replicas come first. Calls to them bypass the cache of routes, so they never refresh it.
        let (mut starts, mut remote, mut at) = (vec![0], Vec::new(), 0);
        while let Some(key) = keys.get(at) {
            let entry = self.platform.directory().find_nearest(key);
            let Some(region) = entry.and_then(|it| it.view().region.clone()) else {
                remote.push(at);
                at += 1;
                continue;
            };
            let count = keys[at..].partition_point(|key| Space::Plain.contains(&region, key));
            starts.push(at);
            at += count.max(1);
            starts.push(at);
        }

        // Without routes the other keys stay together, and each pass serves one of their regions.
        if remote.len() > 1 {
            let asked = remote.iter().map(|at| keys[*at].clone()).collect();
            let deadline = self.deadline.min(self.platform.now() + ROUTES_TIME_MAX);
            let counts = self.platform.count_by_region(asked, deadline).await;
            let mut passed = 0;
            for count in counts.unwrap_or_default() {
                passed += count;
                starts.extend(remote.get(passed));
            }
        }
        starts.sort_unstable();
        starts.dedup();
        starts
    }

    /// Returns the result of a call, or `None` if it takes longer than `patience`.
    pub(super) async fn unless_silent<T>(
        &self,
        patience: Option<Duration>,
        call: impl Future<Output = T>,
    ) -> Option<T> {
        let Some(patience) = patience else {
            return Some(call.await);
        };
        tokio::select! {
            biased;
            result = call => Some(result),
            () = self.platform.sleep(patience) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_values_end_speculation_and_then_narrow_the_passes() {
        let limits = Limits {
            speculative_bytes: 1 << 20,
            patience: None,
        };
        let mut pace = Pace::new(64 << 20, limits);
        let passes = [(); 5].map(|()| {
            let pass = pace.pass(512);
            pace.on_too_long(pass);
            (pass.at_once, pass.bytes_max, pass.speculates)
        });
        let expected = [
            (256, Some(2 << 10), true),
            (256, Some(64 << 10), false),
            (32, Some(512 << 10), false),
            (4, Some(4 << 20), false),
            (2, None, false),
        ];
        assert_eq!(passes, expected);
    }
}
