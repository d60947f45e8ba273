//! Tracks which stores were recently unreachable, and why.
//!
//! This module does no I/O. A store is unreachable if there were messages for it but no stable
//! connection for [`UNREACHABLE_AFTER`]. A connection that breaks immediately, for example because
//! another process listens at the address, is not stable. Attempts continue for some time after the
//! last message, so that a store normally leaves the report only once it is reachable again.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_replica::StoreId;

/// Time without a stable connection after which a store is reported as unreachable.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);
/// Time after which a connection counts as stable.
const STABLE_AFTER: Duration = Duration::from_secs(2);
/// Time after the last message for a store during which it is still retried and reported.
const RETRY_WINDOW: Duration = Duration::from_secs(60);

/// A store that cannot be reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreachable {
    /// The store's id.
    pub store: StoreId,
    /// The `host:port` that was tried; empty if the address is unknown.
    pub address: String,
    /// The time for which the store has been unreachable.
    pub duration: Duration,
    /// The error of the last attempt.
    pub reason: String,
}

/// The state of the attempts to connect to other stores.
#[derive(Debug, Default)]
pub struct Reachability {
    stores: BTreeMap<StoreId, Attempts>,
}

#[derive(Debug)]
struct Attempts {
    /// The time since which there has been no stable connection.
    since: Duration,
    /// The last time at which there were messages for the store.
    wanted_at: Duration,
    /// Whether an attempt is in progress.
    is_trying: bool,
    /// The time at which the current connection was established.
    connected_at: Option<Duration>,
    address: String,
    reason: String,
}

impl Attempts {
    fn is_wanted(&self, now: Duration) -> bool {
        now.saturating_sub(self.wanted_at) < RETRY_WINDOW
    }

    fn is_stable(&self, now: Duration) -> bool {
        let lasts = |at| now.saturating_sub(at) >= STABLE_AFTER;
        self.connected_at.is_some_and(lasts)
    }
}

impl Reachability {
    /// Records the start of an attempt. `is_wanted` indicates whether messages are queued for the
    /// store.
    pub fn on_attempt(&mut self, store: StoreId, is_wanted: bool, now: Duration) {
        let attempts = self.stores.entry(store).or_insert_with(|| Attempts {
            since: now,
            wanted_at: now,
            is_trying: true,
            connected_at: None,
            address: String::new(),
            reason: "the first attempt is still in progress".to_owned(),
        });
        attempts.is_trying = true;
        if is_wanted {
            attempts.wanted_at = now;
        }
    }

    /// Records that the attempt established a connection.
    pub fn on_connected(&mut self, store: StoreId, now: Duration) {
        if let Some(attempts) = self.stores.get_mut(&store) {
            attempts.is_trying = false;
            attempts.connected_at = Some(now);
        }
    }

    /// Records that the attempt failed or that its connection broke.
    pub fn on_failure(&mut self, store: StoreId, address: &str, reason: &str, now: Duration) {
        let Some(attempts) = self.stores.get_mut(&store) else {
            return;
        };
        if attempts.is_stable(now) {
            attempts.since = now;
        }
        attempts.is_trying = false;
        attempts.connected_at = None;
        attempts.address = address.to_owned();
        attempts.reason = reason.to_owned();
    }

    /// Returns whether to keep trying a store, in order to detect when it becomes reachable.
    pub fn is_wanted(&self, store: StoreId, now: Duration) -> bool {
        let attempts = self.stores.get(&store);
        attempts.is_some_and(|attempts| attempts.is_wanted(now))
    }

    /// Returns the stores that are currently unreachable.
    pub fn unreachable_stores(&mut self, now: Duration) -> Vec<Unreachable> {
        self.stores.retain(|_, attempts| {
            !attempts.is_stable(now) && (attempts.is_wanted(now) || attempts.is_trying)
        });
        let lasting = self.stores.iter().filter_map(|(store, attempts)| {
            let lasting = now.saturating_sub(attempts.since);
            (lasting >= UNREACHABLE_AFTER).then(|| Unreachable {
                store: *store,
                address: attempts.address.clone(),
                duration: lasting,
                reason: attempts.reason.clone(),
            })
        });
        lasting.collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STORE: StoreId = StoreId(2);

    fn at(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Records one failed attempt in each of the given seconds.
    fn fail_from(reach: &mut Reachability, seconds: std::ops::Range<u64>) {
        for second in seconds {
            reach.on_attempt(STORE, true, at(second * 1_000));
            reach.on_failure(STORE, "kv-2:1", "no such name", at(second * 1_000 + 10));
        }
    }

    #[test]
    fn a_store_without_a_stable_connection_is_reported_unreachable() {
        let mut reach = Reachability::default();
        fail_from(&mut reach, 0..3);
        assert_eq!(reach.unreachable_stores(at(2_900)), []);
        fail_from(&mut reach, 3..5);
        let told = reach.unreachable_stores(at(5_000));
        let expected = Unreachable {
            store: STORE,
            address: "kv-2:1".to_owned(),
            duration: at(5_000),
            reason: "no such name".to_owned(),
        };
        assert_eq!(told, [expected]);
        reach.on_attempt(STORE, true, at(5_000));
        reach.on_connected(STORE, at(5_100));
        assert_eq!(
            reach.unreachable_stores(at(6_000)).len(),
            1,
            "it may break at once"
        );
        reach.on_failure(STORE, "kv-2:1", "another store listens there", at(6_100));
        assert_eq!(
            reach.unreachable_stores(at(6_200)).len(),
            1,
            "and so it does"
        );
        reach.on_attempt(STORE, true, at(6_300));
        reach.on_connected(STORE, at(6_400));
        assert_eq!(reach.unreachable_stores(at(8_400)), []);
    }

    #[test]
    fn a_hung_attempt_is_reported_but_an_unneeded_store_is_not() {
        let mut reach = Reachability::default();
        reach.on_attempt(STORE, true, at(0));
        assert_eq!(
            reach.unreachable_stores(at(70_000)).len(),
            1,
            "its name is looked up"
        );
        reach.on_failure(STORE, "kv-2:1", "no such name", at(70_000));
        assert!(!reach.is_wanted(STORE, at(70_000)));
        assert_eq!(
            reach.unreachable_stores(at(70_000)),
            [],
            "nothing is to be said to it"
        );
    }
}
