//! The memory of one running call, which it reserves from the store's share for calls.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_command::limits::Allowance;
use tinykv_machine::limits::RequestError;
use tinykv_machine::probe;
use tinykv_process::memory::{Reservation, UNRESERVED_BYTES_MAX};

use crate::serve::admission::Overload;
use crate::serve::{Calls, ServeError};

/// A call that was refused memory waits for this multiple of it, so that it starts over only a few times.
const GROWTH_FACTOR: usize = 4;

/// A reservation that grows with its call.
#[derive(Debug)]
pub(crate) struct CallMemory {
    reservation: Mutex<Reservation>,
    /// The bytes that the call may hold without asking the pool.
    granted: AtomicUsize,
    /// The last size that was refused, or 0.
    refused: AtomicUsize,
}

/// The allowance of a call that cannot wait for memory.
#[derive(Debug)]
pub(crate) struct Unreserved;

impl CallMemory {
    pub(crate) fn new(reservation: Reservation) -> CallMemory {
        CallMemory {
            granted: reservation.bytes().max(UNRESERVED_BYTES_MAX).into(),
            reservation: Mutex::new(reservation),
            refused: AtomicUsize::new(0),
        }
    }

    /// Grows to `bytes`, or returns the refusal of a call that cannot start over by itself.
    pub(crate) fn require(&self, bytes: usize) -> Result<(), ServeError> {
        let capacity = self.reservation.lock().pool().capacity();
        if bytes > capacity {
            return Err(RequestError::ExceedsMemory(capacity).into());
        }
        self.grow_to(bytes).ok_or(Overload::Memory.into())
    }
}

impl Allowance for CallMemory {
    fn grow_to(&self, bytes: usize) -> bool {
        if bytes <= self.granted.load(Ordering::Relaxed) {
            return true;
        }
        let mut reservation = self.reservation.lock();
        let rounded = bytes
            .saturating_add(UNRESERVED_BYTES_MAX)
            .min(reservation.pool().capacity());
        let is_granted = bytes <= rounded && reservation.try_grow_to(rounded);
        if is_granted {
            self.granted.store(rounded, Ordering::Relaxed);
        } else {
            self.refused.store(bytes, Ordering::Relaxed);
        }
        is_granted
    }

    fn refused_bytes(&self) -> usize {
        self.refused.load(Ordering::Relaxed)
    }
}

impl Allowance for Unreserved {
    fn grow_to(&self, bytes: usize) -> bool {
        bytes <= UNRESERVED_BYTES_MAX
    }
}

impl Calls {
    /// Returns the memory for an attempt at a call. If the previous attempt was refused `refused_bytes`,
    /// this waits for more than that, up to the time `until`.
    pub(crate) async fn call_memory(
        &self,
        refused_bytes: usize,
        until: Duration,
    ) -> Result<CallMemory, ServeError> {
        let (platform, pool) = (&self.shared.platform, self.shared.admission.pool());
        if refused_bytes == 0 {
            return Ok(CallMemory::new(pool.charge(0)));
        }
        if refused_bytes > pool.capacity() {
            return Err(RequestError::ExceedsMemory(pool.capacity()).into());
        }
        probe::hit("call_waits_for_memory");
        // Small calls overtake the waiters, so the whole pool may never be free.
        let most = pool.capacity() / 4 * 3;
        let bytes = if refused_bytes > most {
            pool.capacity()
        } else {
            most.min(refused_bytes * GROWTH_FACTOR)
        };
        tokio::select! {
            biased;
            reservation = pool.reserve(bytes) => Ok(CallMemory::new(reservation)),
            () = platform.sleep(until.saturating_sub(platform.now())) => Err(Overload::Memory.into()),
        }
    }
}
