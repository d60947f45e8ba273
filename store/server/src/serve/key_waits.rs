//! The requests that wait for a raw key to change.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_command::value::PlacementTime;
use tokio::sync::Notify;

/// The waiters of a store, by user key.
#[derive(Debug, Default)]
pub(crate) struct KeyWaits {
    keys: Mutex<BTreeMap<Bytes, BTreeMap<Ticket, Arc<Notify>>>>,
    /// The number of waiters so far.
    registered: AtomicU64,
}

/// Decides which waiters a change wakes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum WakeMode {
    /// Every change wakes the waiter.
    Shared,
    /// A change wakes only the exclusive waiter with the earliest time. Its pop then wakes the next.
    Exclusive(PlacementTime),
}

/// A waiter's place in its queues.
type Ticket = (WakeMode, u64);

/// A registered waiter. Dropping it ends the registration.
pub(crate) struct KeyWaiter<'a> {
    waits: &'a KeyWaits,
    keys: Vec<Bytes>,
    ticket: Ticket,
    notify: Arc<Notify>,
}

impl KeyWaits {
    /// Registers a waiter. It must read its keys afterwards, so that it misses no change.
    pub(crate) fn register(&self, keys: Vec<Bytes>, rank: WakeMode) -> KeyWaiter<'_> {
        let ticket = (rank, self.registered.fetch_add(1, Ordering::Relaxed));
        let notify = Arc::new(Notify::new());
        let mut all = self.keys.lock();
        for key in &keys {
            all.entry(key.clone())
                .or_default()
                .insert(ticket, Arc::clone(&notify));
        }
        KeyWaiter {
            waits: self,
            keys,
            ticket,
            notify,
        }
    }

    /// Wakes the waiters of keys that were written or unlocked.
    pub(crate) fn wake(&self, keys: &[Bytes]) {
        let all = self.keys.lock();
        for waiters in keys.iter().filter_map(|key| all.get(key)) {
            for ((rank, _), notify) in waiters {
                notify.notify_one();
                if *rank != WakeMode::Shared {
                    break;
                }
            }
        }
    }
}

impl KeyWaiter<'_> {
    /// Waits until the waiter is woken or `timer` ends.
    pub(crate) async fn wait_until(&self, timer: impl Future<Output = ()>) {
        tokio::select! {
            biased;
            () = self.notify.notified() => {}
            () = timer => {}
        }
    }
}

impl Drop for KeyWaiter<'_> {
    fn drop(&mut self) {
        let mut all = self.waits.keys.lock();
        for key in &self.keys {
            if let Some(waiters) = all.get_mut(key) {
                waiters.remove(&self.ticket);
                if waiters.is_empty() {
                    all.remove(key);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn a_change_wakes_all_shared_waiters_and_the_oldest_exclusive_waiter() {
        let (waits, keys) = (KeyWaits::default(), vec![Bytes::from("queue")]);
        let since = |ms| WakeMode::Exclusive(PlacementTime(ms));
        let ranks = [since(2), WakeMode::Shared, since(1), WakeMode::Shared];
        let waiters = ranks.map(|rank| waits.register(keys.clone(), rank));
        waits.wake(&keys);
        let woken = waiters.map(|it| {
            it.wait_until(std::future::pending())
                .now_or_never()
                .is_some()
        });
        assert_eq!(woken, [false, true, true, true]);
        assert!(waits.keys.lock().is_empty());
    }
}
