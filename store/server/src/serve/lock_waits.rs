//! Queues of transactions that wait for locked keys.
//!
//! A pessimistic transaction waits here for a key that another transaction has locked. The oldest
//! transaction goes first, so none starves, and releasing a lock wakes only the first waiter. A
//! wakeup may be spurious, or may be missed if the lock was released on another store. Waiters
//! therefore also retry periodically, and this state is safe to lose. A wait also ends when it is
//! found to be part of a deadlock (`mvcc::deadlocks`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_transaction::Timestamp;
use tokio::sync::Notify;

/// A position in the queues: the key, the waiting transaction, and a sequence number, since a
/// transaction may request a key twice.
type QueuePosition = (Bytes, Timestamp, u64);

/// A transaction that waits for another one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockWait {
    /// The start timestamp of the waiting transaction.
    pub waiter: Timestamp,
    /// The start timestamp of the transaction that holds the lock.
    pub holder: Timestamp,
    /// The locked key.
    pub key: Bytes,
}

/// All lock waits on this store.
#[derive(Debug, Default)]
pub struct LockWaits {
    state: Mutex<State>,
    /// Notified when a transaction starts to wait.
    waiter_added: Notify,
}

#[derive(Debug, Default)]
struct State {
    waiting: BTreeMap<QueuePosition, Waiter>,
    last_number: u64,
}

#[derive(Debug)]
struct Waiter {
    wake: Arc<Notify>,
    /// The transaction that held the lock at the last attempt. `since` is when it was first seen.
    holder: Timestamp,
    since: Duration,
    /// The cycle of waits, if this waiter must abort because of a deadlock.
    deadlock: Vec<LockWait>,
}

/// A place in the queue for a key. Dropping it wakes the next waiter.
#[derive(Debug)]
pub struct WaitTicket {
    waits: Arc<LockWaits>,
    place: QueuePosition,
    wake: Arc<Notify>,
}

impl LockWaits {
    /// Queues a transaction for a locked key, ordered by its start timestamp.
    pub fn enqueue(self: &Arc<Self>, wait: LockWait, now: Duration) -> WaitTicket {
        let wake = Arc::new(Notify::new());
        let mut state = self.state.lock();
        state.last_number += 1;
        let place = (wait.key, wait.waiter, state.last_number);
        let waiter = Waiter {
            wake: Arc::clone(&wake),
            holder: wait.holder,
            since: now,
            deadlock: Vec::new(),
        };
        state.waiting.insert(place.clone(), waiter);
        drop(state);
        self.waiter_added.notify_one();
        WaitTicket {
            waits: Arc::clone(self),
            place,
            wake,
        }
    }

    /// Returns whether no transaction is waiting.
    pub fn is_empty(&self) -> bool {
        self.state.lock().waiting.is_empty()
    }

    /// Resolves once a transaction has started to wait. Only one task may await this.
    pub async fn waiter_added(&self) {
        self.waiter_added.notified().await;
    }

    /// Returns up to `count_max` waits that have been blocked by the same holder since `begun` or
    /// earlier.
    pub fn waiting_since(&self, begun: Duration, count_max: usize) -> Vec<LockWait> {
        let state = self.state.lock();
        let lasting = state.waiting.iter().filter(|(_, it)| it.since <= begun);
        let waits = lasting.map(|((key, waiter, _), it)| LockWait {
            waiter: *waiter,
            holder: it.holder,
            key: key.clone(),
        });
        waits.take(count_max).collect()
    }

    /// Aborts the first wait of a deadlock cycle, if it still exists. The other waits are passed to
    /// it as the cause.
    pub fn on_deadlock(&self, deadlock: &[LockWait]) {
        let Some(first) = deadlock.first() else {
            return;
        };
        let mut state = self.state.lock();
        let place = |number| (first.key.clone(), first.waiter, number);
        let places = state.waiting.range_mut(place(0)..=place(u64::MAX));
        for (_, waiter) in places.filter(|(_, it)| it.holder == first.holder) {
            waiter.deadlock = deadlock.to_vec();
            waiter.wake.notify_one();
        }
    }

    /// Wakes the first waiter on each of these keys, which may have been released.
    pub fn on_released<'a>(&self, keys: impl IntoIterator<Item = &'a Bytes>) {
        let state = self.state.lock();
        if state.waiting.is_empty() {
            return;
        }
        for key in keys {
            let first = state
                .waiting
                .range((key.clone(), Timestamp::ZERO, 0)..)
                .next();
            if let Some((_, waiter)) = first.filter(|((of, ..), _)| of == key) {
                waiter.wake.notify_one();
            }
        }
    }
}

impl WaitTicket {
    /// Waits until the key may be free.
    pub async fn wait(&self) {
        self.wake.notified().await;
    }

    /// Returns the key that is being waited for.
    pub fn key(&self) -> &Bytes {
        &self.place.0
    }

    /// Records that `holder` currently holds the lock.
    pub fn on_held(&self, holder: Timestamp, now: Duration) {
        let mut state = self.waits.state.lock();
        if let Some(waiter) = state.waiting.get_mut(&self.place)
            && waiter.holder != holder
        {
            (waiter.holder, waiter.since) = (holder, now);
        }
    }

    /// Returns the deadlock cycle if this transaction must abort, or an empty list if it may keep
    /// waiting.
    pub fn deadlock(&self) -> Vec<LockWait> {
        let state = self.waits.state.lock();
        let waiter = state.waiting.get(&self.place);
        waiter.map_or_else(Vec::new, |waiter| waiter.deadlock.clone())
    }
}

impl Drop for WaitTicket {
    fn drop(&mut self) {
        self.waits.state.lock().waiting.remove(&self.place);
        self.waits.on_released([&self.place.0]);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn wait(waiter: u64, holder: u64, key: &'static str) -> LockWait {
        LockWait {
            waiter: Timestamp(waiter),
            holder: Timestamp(holder),
            key: Bytes::from_static(key.as_bytes()),
        }
    }

    fn has_come(turn: &WaitTicket) -> bool {
        turn.wait().now_or_never().is_some()
    }

    #[test]
    fn waiting_transactions_are_woken_oldest_first() {
        let waits = Arc::new(LockWaits::default());
        let turn = |start, key| waits.enqueue(wait(start, 99, key), Duration::ZERO);
        let [young, old, elsewhere] = [turn(9, "k"), turn(5, "k"), turn(1, "k2")];
        waits.on_released([young.key()]);
        assert_eq!(
            [&young, &old, &elsewhere].map(has_come),
            [false, true, false]
        );
        drop(old);
        assert_eq!([&young, &elsewhere].map(has_come), [true, false]);
    }

    #[test]
    fn a_deadlock_aborts_a_wait_only_if_the_holder_is_unchanged() {
        let waits = Arc::new(LockWaits::default());
        let now = Duration::from_millis;
        let turn = waits.enqueue(wait(5, 3, "k"), now(0));
        let other = waits.enqueue(wait(7, 3, "k"), now(60));
        assert_eq!(waits.waiting_since(now(50), 10), [wait(5, 3, "k")]);
        turn.on_held(Timestamp(4), now(100));
        assert_eq!(waits.waiting_since(now(50), 10), []);
        waits.on_deadlock(&[wait(5, 3, "k"), wait(3, 5, "j")]);
        assert!(!has_come(&turn) && turn.deadlock().is_empty());
        let deadlock = [wait(5, 4, "k"), wait(4, 5, "j")];
        waits.on_deadlock(&deadlock);
        assert!(has_come(&turn) && !has_come(&other));
        assert_eq!(turn.deadlock(), deadlock);
    }
}
