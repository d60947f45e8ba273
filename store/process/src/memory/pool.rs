//! A share of the memory budget from which calls reserve what they hold.
//!
//! A running call grows its [`Reservation`] without waiting. If that fails, it releases everything and
//! waits for a larger reservation, so calls never wait for each other's memory while they hold some.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::oneshot;

/// Reservations of up to this fraction of the capacity may overtake waiting ones.
const SMALL_FRACTION: usize = 32;

/// A number of bytes that calls share. Clones share their state.
///
/// A reservation that is alone in the pool is granted even above the capacity, unless the process is short
/// of memory and has no room for it.
#[derive(Clone, Debug)]
pub struct MemoryPool {
    capacity: usize,
    state: Arc<Mutex<State>>,
}

/// Bytes of a pool, which are returned when this is dropped.
#[derive(Debug)]
pub struct Reservation {
    pool: MemoryPool,
    bytes: usize,
}

#[derive(Debug)]
struct State {
    /// The capacity, or less while the pool is restricted.
    limit: usize,
    /// The limit for a reservation that is alone.
    room: usize,
    used: usize,
    /// The sizes that callers wait for, in the order of their arrival.
    waiters: VecDeque<(usize, oneshot::Sender<Reservation>)>,
}

struct ChargedBytes(
    Bytes,
    #[expect(dead_code, reason = "it is only held")] Reservation,
);

/// A place in the queue. Leaving it lets the next waiters proceed.
struct Waiter<'a> {
    pool: &'a MemoryPool,
    granted: oneshot::Receiver<Reservation>,
}

impl MemoryPool {
    /// Creates a pool of `capacity` bytes.
    pub fn new(capacity: usize) -> MemoryPool {
        let state = Arc::new(Mutex::new(State {
            limit: capacity,
            room: usize::MAX,
            used: 0,
            waiters: VecDeque::new(),
        }));
        MemoryPool { capacity, state }
    }

    /// Returns the size of the pool in bytes.
    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Returns the bytes of all reservations.
    pub fn used(&self) -> usize {
        self.state.lock().used
    }

    /// Returns whether any caller waits for memory.
    pub fn has_waiters(&self) -> bool {
        !self.state.lock().waiters.is_empty()
    }

    /// Reserves `bytes` even if the pool is full, for memory that is already in use.
    pub fn charge(&self, bytes: usize) -> Reservation {
        let mut reservation = Reservation {
            pool: self.clone(),
            bytes: 0,
        };
        reservation.resize(bytes);
        reservation
    }

    /// Returns the same bytes, which are charged to the pool until their last clone is dropped.
    pub fn hold(&self, bytes: Bytes) -> Bytes {
        let reservation = self.charge(bytes.len());
        Bytes::from_owner(ChargedBytes(bytes, reservation))
    }

    /// Reserves `bytes` if they are free and no caller waits.
    pub fn try_reserve(&self, bytes: usize) -> Option<Reservation> {
        let mut state = self.state.lock();
        (state.waiters.is_empty() && state.fits(0, bytes)).then(|| {
            state.used += bytes;
            Reservation {
                pool: self.clone(),
                bytes,
            }
        })
    }

    /// Waits until `bytes` are free and all earlier callers are served. Dropping the future ends the wait.
    pub async fn reserve(&self, bytes: usize) -> Reservation {
        let (grant, granted) = oneshot::channel();
        let mut waiter = Waiter {
            pool: self,
            granted,
        };
        self.update(|state| state.waiters.push_back((bytes, grant)));
        (&mut waiter.granted)
            .await
            .expect("only abandoned waiters are dropped")
    }

    /// Lowers the total limit, and that of a sole reservation. `None` restores them.
    pub(super) fn restrict(&self, limits: Option<(usize, usize)>) {
        let limits = limits.unwrap_or((self.capacity, usize::MAX));
        self.update(|state| (state.limit, state.room) = limits);
    }

    /// Changes the state, and serves the waiters that fit afterwards.
    fn update(&self, change: impl FnOnce(&mut State)) {
        let (mut state, mut grants) = (self.state.lock(), Vec::new());
        change(&mut state);
        while let Some((bytes, grant)) = state.waiters.pop_front() {
            if grant.is_closed() {
                continue;
            }
            if !state.fits(0, bytes) {
                state.waiters.push_front((bytes, grant));
                break;
            }
            state.used += bytes;
            grants.push((bytes, grant));
        }
        drop(state);
        for (bytes, grant) in grants {
            let pool = self.clone();
            let _returned_if_the_waiter_is_gone = grant.send(Reservation { pool, bytes });
        }
    }
}

impl Reservation {
    /// Returns the reserved bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the pool.
    pub fn pool(&self) -> &MemoryPool {
        &self.pool
    }

    /// Grows to at least `bytes` without waiting, and returns whether that succeeded. A reservation that
    /// is already large goes before the waiters, because its work would be lost.
    pub fn try_grow_to(&mut self, bytes: usize) -> bool {
        if bytes <= self.bytes {
            return true;
        }
        let mut state = self.pool.state.lock();
        let becomes_large = (self.bytes..bytes).contains(&(self.pool.capacity / SMALL_FRACTION));
        if !state.fits(self.bytes, bytes) || (becomes_large && !state.waiters.is_empty()) {
            return false;
        }
        state.used += bytes - std::mem::replace(&mut self.bytes, bytes);
        true
    }

    /// Sets the size, even if the pool is full.
    pub fn resize(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        if before != bytes {
            self.pool
                .update(|state| state.used = state.used - before + bytes);
        }
    }
}

impl State {
    /// Returns whether a reservation of `held` bytes can grow to `wanted`.
    fn fits(&self, held: usize, wanted: usize) -> bool {
        // A large call may have used up the room itself, and must be able to finish.
        let fits_alone = held > self.limit || wanted <= self.room;
        (self.used == held && fits_alone) || (self.used - held).saturating_add(wanted) <= self.limit
    }
}

impl AsRef<[u8]> for ChargedBytes {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.granted.close();
        self.pool.update(|_| {});
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[test]
    fn waiters_are_served_in_order_and_may_leave() {
        let pool = MemoryPool::new(3_200);
        let held = pool.charge(2_000);
        let [mut first, mut second, mut third] =
            [3_000, 1_000, 1_000].map(|it| pool.reserve(it).boxed());
        for waiter in [&mut first, &mut second, &mut third] {
            assert!(waiter.now_or_never().is_none());
        }
        drop(first);
        let second = second.now_or_never().expect("it fits");
        assert!(pool.has_waiters());
        drop(held);
        assert_eq!(pool.used(), 2_000);
        drop((second, third));
        assert_eq!((pool.used(), pool.has_waiters()), (0, false));
    }

    #[test]
    fn only_small_and_running_calls_overtake_a_waiter() {
        let pool = MemoryPool::new(3_200);
        let (mut running, mut new) = (pool.charge(1_000), pool.charge(0));
        let mut waiter = pool.reserve(3_000).boxed();
        assert!((&mut waiter).now_or_never().is_none());
        assert!(new.try_grow_to(100));
        assert!(!new.try_grow_to(101));
        assert!(running.try_grow_to(3_100));
        assert!(!running.try_grow_to(3_101));
    }

    #[test]
    fn a_large_call_starts_only_with_room_and_then_finishes() {
        let pool = MemoryPool::new(3_200);
        pool.restrict(Some((800, 0)));
        assert!(pool.charge(0).try_grow_to(800));
        assert!(!pool.charge(800).try_grow_to(801));
        let mut large = pool.reserve(2_000).boxed();
        assert!((&mut large).now_or_never().is_none());
        pool.restrict(Some((800, 2_000)));
        let mut large = large.now_or_never().expect("there is room");
        pool.restrict(Some((800, 0)));
        assert!(large.try_grow_to(3_000));
    }

    #[test]
    fn a_restricted_pool_still_serves_one_large_call() {
        let pool = MemoryPool::new(3_200);
        pool.restrict(Some((800, 2_000)));
        let _large = pool.reserve(2_000).now_or_never().expect("it is alone");
        let mut next = pool.reserve(1_000).boxed();
        assert!((&mut next).now_or_never().is_none());
        pool.restrict(None);
        assert!(next.now_or_never().is_some());
    }
}
