//! Admission control for proposals, based on a byte budget and engine pressure.
//!
//! All checks run before a command is proposed, so a refusal means "definitely not applied".
//! Requests wait out brief shortages here, because several clients pass a busy error straight to
//! their user. Longer shortages cause a refusal with a retry hint (F2). Below the engine's limit,
//! `write_rate` limits the bytes of all commands, and the node adds a short delay to each.

pub(crate) mod lanes;
pub(crate) mod memory;
mod overload;
mod write_rate;

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_lsm::{Lsm, Pressure, PressureCause};
use tinykv_machine::limits::COMMAND_BYTES_MAX;
use tinykv_process::memory::{MemoryMonitor, MemoryPermit, MemoryPool, Shares};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::deadline::latest_start;
use crate::context::platform::PlatformFuture;
use write_rate::WriteRate;

pub use overload::Overload;

/// Fixed cost of a command in bytes, added to its length.
const COMMAND_OVERHEAD: usize = 512;

/// Size of one unit of the budget, in bytes.
const BUDGET_UNIT_BYTES: usize = 1 << 10;

/// Maximum time a command waits for admission.
const WAIT_MAX: Duration = Duration::from_millis(800);

/// Interval at which the engine's pressure is polled while it admits no writes.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Admission control for a store's commands and reads.
#[derive(Debug)]
pub struct Admission {
    lsm: Lsm,
    /// The unused part of [`Shares::commands`].
    budget: Arc<Semaphore>,
    memory: MemoryMonitor,
    rate: Mutex<WriteRate>,
}

/// A reservation of budget and memory, held while a command is in flight.
#[derive(Debug)]
pub struct Permit {
    _budget: OwnedSemaphorePermit,
    _room: MemoryPermit,
}

impl Admission {
    /// Creates an admission controller with its full budget available.
    pub fn new(lsm: Lsm, shares: &Shares, memory: MemoryMonitor) -> Admission {
        let units = usize::try_from(shares.commands).unwrap_or(usize::MAX) / BUDGET_UNIT_BYTES;
        Admission {
            lsm,
            budget: Arc::new(Semaphore::new(units.min(Semaphore::MAX_PERMITS))),
            memory,
            rate: Mutex::default(),
        }
    }

    /// Waits while memory is short. The wait is bounded, so the caller always makes progress.
    pub async fn wait_for_memory(&self) {
        self.memory.wait_while_low(WAIT_MAX).await;
    }

    /// Waits up to `patience` for enough memory to read a page of a feed.
    pub async fn admit_read(&self, patience: Duration) -> Result<MemoryPermit, Overload> {
        self.reserve_memory(None, patience).await
    }

    /// Returns the pool from which running calls reserve their memory.
    pub(crate) fn pool(&self) -> &MemoryPool {
        self.memory.calls()
    }

    async fn reserve_memory(
        &self,
        bytes: Option<usize>,
        patience: Duration,
    ) -> Result<MemoryPermit, Overload> {
        let room = self.memory.acquire(bytes, patience.min(WAIT_MAX)).await;
        room.ok_or(Overload::Memory)
    }

    /// Returns the delay that the engine's pressure imposes on a command.
    fn reserve_rate(
        &self,
        bytes: usize,
        now: Duration,
        deadline: Duration,
    ) -> Result<Duration, Overload> {
        let pressure = self.lsm.pressure();
        if pressure.fraction <= 0.0 {
            return Ok(Duration::ZERO);
        }
        let start_by = latest_start(now, deadline);
        let mut rate = self.rate.lock();
        rate.reserve(bytes, pressure.fraction, now, start_by)
            .ok_or_else(|| refusal(pressure))
    }

    /// Waits until a command of `bytes` bytes may be proposed, at most up to `deadline`.
    pub async fn admit<'a>(
        &self,
        bytes: usize,
        now: Duration,
        deadline: Duration,
        sleep: impl Fn(Duration) -> PlatformFuture<'a, ()>,
    ) -> Result<Permit, Overload> {
        debug_assert!(bytes <= COMMAND_BYTES_MAX, "refused by limits before");
        let units = (bytes + COMMAND_OVERHEAD).div_ceil(BUDGET_UNIT_BYTES);
        let units = u32::try_from(units).expect("commands are limited");
        let delay = self.reserve_rate(bytes, now, deadline)?;
        if !delay.is_zero() {
            sleep(delay).await;
        }
        let patience = deadline.saturating_sub(now + delay);
        let admitted = async {
            while self.lsm.pressure().fraction >= 1.0 {
                sleep(POLL_INTERVAL).await;
            }
            let permit = Arc::clone(&self.budget).acquire_many_owned(units).await;
            permit.expect("the budget is never closed")
        };
        let room = self.reserve_memory(Some(bytes), patience).await?;
        tokio::select! {
            biased;
            permit = admitted => Ok(Permit {
                _budget: permit,
                _room: room,
            }),
            // The block defers the timer's allocation until the command has to wait.
            () = async { sleep(patience.min(WAIT_MAX)).await } => Err(refusal(self.lsm.pressure())),
        }
    }
}

fn refusal(pressure: Pressure) -> Overload {
    match pressure.cause {
        PressureCause::None => Overload::CommandBytes,
        PressureCause::Memtables => Overload::Flushes,
        PressureCause::LevelZero | PressureCause::Debt => Overload::Compactions,
    }
}

#[cfg(test)]
mod tests {
    use tinykv_env::OsEnv;
    use tinykv_lsm::LsmOptions;

    use super::*;

    fn sleep(time: Duration) -> PlatformFuture<'static, ()> {
        Box::pin(tokio::time::sleep(time))
    }

    #[tokio::test]
    async fn permits_return_their_budget_and_waiters_time_out() {
        let dir = tempfile::tempdir().expect("temp dir");
        let lsm = Lsm::open(OsEnv::shared(), dir.path(), LsmOptions::default()).expect("open");
        let shares = Shares::from_budget(1 << 30);
        let admission = Admission::new(lsm, &shares, MemoryMonitor::new(&shares));
        let large = COMMAND_BYTES_MAX;
        let admit = |deadline| admission.admit(large, Duration::ZERO, deadline, sleep);
        let patience = Duration::from_secs(10);
        let mut permits = Vec::new();
        for _ in 0..shares.commands as usize / (large + COMMAND_OVERHEAD) {
            permits.push(admit(patience).await.expect("room"));
        }
        let refused = admit(Duration::from_millis(5)).await;
        let refused = refused.expect_err("no room");
        assert_eq!(refused, Overload::CommandBytes);
        permits.pop();
        admit(patience).await.expect("room again");
    }
}
