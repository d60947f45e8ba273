//! The blocked clients of the keys that this store leads, including those between two requests.
//!
//! Redis serves a blocked client before the next command runs. Here the client has to try again, so a unit
//! that would empty its key first yields to it. An entry lasts for [`RETURN_TIME_MAX`] after the client's last
//! request, so a client that has left needs no cleaning up.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_command::effects::Check;
use tinykv_command::value::Digest;
use tinykv_types::call::{Waiter, WaiterId};

/// Time in which a blocked client sends its next request, and so the longest delay of a unit.
pub(super) const RETURN_TIME_MAX: Duration = Duration::from_secs(1);

/// The blocked clients of each raw key.
#[derive(Debug, Default)]
pub(super) struct Waiters(Mutex<Table>);

/// A client, and the state in which it last saw a key.
pub(super) type Observation = (WaiterId, Option<Digest>);

#[derive(Debug, Default)]
struct Table {
    keys: BTreeMap<Bytes, BTreeMap<WaiterId, Entry>>,
    next_sweep: Duration,
}

#[derive(Debug)]
struct Entry {
    seen: Option<Digest>,
    until: Duration,
}

impl Waiters {
    /// Records that a client is waiting. Its request arrived at `arrived`.
    pub(super) fn renew(&self, waiter: Waiter, seen: &[Check], arrived: Duration, now: Duration) {
        let left = waiter.left_ms.map_or(Duration::MAX, Duration::from_millis);
        let until = arrived.saturating_add(left).min(now + RETURN_TIME_MAX);
        let mut table = self.0.lock();
        table.sweep(now);
        for Check { key, digest } in seen {
            let entry = Entry {
                seen: *digest,
                until,
            };
            table
                .keys
                .entry(key.clone())
                .or_default()
                .insert(waiter.id, entry);
        }
    }

    pub(super) fn remove(&self, id: WaiterId, keys: impl Iterator<Item = Bytes>) {
        let mut table = self.0.lock();
        for key in keys {
            if let Some(waiters) = table.keys.get_mut(&key) {
                waiters.remove(&id);
            }
        }
    }

    /// Returns whether a key may have a blocked client.
    pub(super) fn contains(&self, key: &Bytes) -> bool {
        self.0.lock().keys.get(key).is_some_and(|it| !it.is_empty())
    }

    /// Returns the clients that have not seen a key's current state, in ascending order.
    pub(super) fn outdated(
        &self,
        key: &Bytes,
        current: Option<Digest>,
        now: Duration,
    ) -> Vec<Observation> {
        let mut table = self.0.lock();
        table.sweep(now);
        let waiters = table.keys.get(key).into_iter().flatten();
        let outdated = waiters.filter(|(_, it)| it.until > now && it.seen != current);
        outdated.map(|(id, it)| (*id, it.seen)).collect()
    }
}

impl Table {
    fn sweep(&mut self, now: Duration) {
        if now >= self.next_sweep {
            self.next_sweep = now + RETURN_TIME_MAX;
            self.keys.retain(|_, waiters| {
                waiters.retain(|_, it| it.until > now);
                !waiters.is_empty()
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_counts_until_it_is_served_or_times_out_or_stays_away() {
        let (waiters, key) = (Waiters::default(), Bytes::from("queue"));
        let seen = [Check {
            key: key.clone(),
            digest: None,
        }];
        for (id, left_ms) in [(1, None), (2, Some(10)), (3, None)] {
            let waiter = Waiter {
                id: WaiterId(id),
                left_ms,
            };
            waiters.renew(waiter, &seen, Duration::ZERO, Duration::ZERO);
        }
        let outdated = |digest, ms| {
            waiters
                .outdated(&key, digest, Duration::from_millis(ms))
                .len()
        };
        let pushed = Some(Digest(1));
        assert_eq!([outdated(None, 0), outdated(pushed, 0)], [0, 3]);
        waiters.remove(WaiterId(1), [key.clone()].into_iter());
        assert_eq!([9, 10, 1_000].map(|ms| outdated(pushed, ms)), [2, 1, 0]);
        assert!(waiters.0.lock().keys.is_empty());
    }
}
