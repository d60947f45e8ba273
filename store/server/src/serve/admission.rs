//! Overload control: decides whether a call starts, waits or is refused.
//!
//! | module | limit |
//! | --- | --- |
//! | this one | the bytes of commands in flight |
//! | `write_rate` | the rate of writes while the engine is under pressure, or backups pin much of the disk |
//! | `memory` | the memory of running calls |
//! | `lanes` | the threads of heavy calls |
//! | `backlog` | the time that a call spends in any queue |
//!
//! A refusal is an [`Overload`], and means "definitely not applied" (F2). Calls wait out brief shortages,
//! because several clients pass a busy error straight to their user. All timers are the platform's, so the
//! simulator runs this code.

mod backlog;
pub(crate) mod lanes;
pub(crate) mod memory;
mod overload;
mod write_rate;

use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_lsm::{Lsm, Pressure, PressureCause};
use tinykv_machine::probe;
use tinykv_process::memory::{COMMAND_BYTES_WHILE_LOW, MemoryMonitor, MemoryPool, Reservation};

use super::Calls;
use super::deadline::latest_start;
use crate::context::platform::PlatformFuture;
use lanes::Lanes;
use write_rate::WriteRate;

pub use backlog::BacklogRule;
pub(crate) use backlog::Wait;
pub use overload::Overload;

/// Fixed cost of a command in bytes, added to its length.
const COMMAND_OVERHEAD: usize = 1 << 10;

/// The least that a command counts while memory is low, so that 64 run at a time.
const LOW_MEMORY_BYTES_MIN: usize = 16 << 10;

/// Maximum time for which a request waits for memory.
const WAIT_MAX: Duration = Duration::from_millis(800);

/// The highest pressure from the files that backups pin, in percent. At 100 no write would start.
const PINNED_PERCENT_MAX: u8 = 99;

/// Starts a timer of the platform.
type Sleep<'a> = &'a (dyn Fn(Duration) -> PlatformFuture<'a, ()> + Sync);

/// The limits of a store's calls.
pub(crate) struct Admission {
    lsm: Lsm,
    memory: MemoryMonitor,
    rate: Mutex<WriteRate>,
    /// The pressure from the files that backups pin, in percent.
    pinned_percent: AtomicU8,
    pub(crate) lanes: Lanes,
    pub(crate) backlog: BacklogRule,
}

impl Admission {
    pub(super) fn new(
        lsm: Lsm,
        memory: MemoryMonitor,
        lanes: Lanes,
        backlog: BacklogRule,
    ) -> Admission {
        Admission {
            lsm,
            memory,
            rate: Mutex::default(),
            pinned_percent: AtomicU8::new(0),
            lanes,
            backlog,
        }
    }

    /// Returns the pool from which running calls reserve their memory.
    pub(crate) fn pool(&self) -> &MemoryPool {
        self.memory.calls()
    }

    /// Sets the pressure from the files that backups pin, from 0 to 1. It slows writes, but never stops them.
    pub(crate) fn set_pinned_pressure(&self, fraction: f64) {
        let percent = ((fraction * 100.0) as u8).min(PINNED_PERCENT_MAX);
        self.pinned_percent.store(percent, Ordering::Relaxed);
    }

    /// Waits until a command of `bytes` bytes may be proposed. The reservation must be held until the
    /// command's outcome is known.
    ///
    /// A full disk takes only deletes, and may have no room to compact without them. They therefore wait
    /// only for flushes.
    pub(super) async fn admit_command(
        &self,
        bytes: usize,
        is_disk_low: bool,
        clock: impl Fn() -> Duration,
        deadline: Duration,
        sleep: Sleep<'_>,
    ) -> Result<Reservation, Overload> {
        let mut now = clock();
        let (arrival, mut uncounted) = (now, Some(bytes));
        while let pressure = self.pressure(is_disk_low)
            && pressure.fraction > 0.0
            && (pressure.cause == PressureCause::Memtables || !is_disk_low)
        {
            let start_by = latest_start(arrival, deadline);
            let delay = self
                .rate
                .lock()
                .delay(uncounted.take(), pressure.fraction, now, start_by);
            match delay {
                Some(Duration::ZERO) => break,
                Some(delay) => {
                    probe::hit("write_waits_for_the_engine");
                    sleep(delay).await;
                    now = clock();
                }
                None if pressure.cause == PressureCause::Memtables => {
                    return Err(Overload::Flushes);
                }
                None => return Err(Overload::Compactions),
            }
        }
        self.reserve(
            bytes + COMMAND_OVERHEAD,
            deadline.saturating_sub(now),
            sleep,
        )
        .await
    }

    /// Returns the engine's pressure, or that of pinned files if it is higher. Those are the debt of
    /// compactions that cannot free their inputs yet.
    fn pressure(&self, is_disk_low: bool) -> Pressure {
        let engine = self.lsm.pressure();
        let fraction = f64::from(self.pinned_percent.load(Ordering::Relaxed)) / 100.0;
        if is_disk_low || fraction <= engine.fraction {
            return engine;
        }
        Pressure {
            fraction,
            cause: PressureCause::Debt,
        }
    }

    async fn reserve(
        &self,
        mut bytes: usize,
        patience: Duration,
        sleep: Sleep<'_>,
    ) -> Result<Reservation, Overload> {
        let (pool, mut refusal) = (self.memory.commands(), Overload::CommandBytes);
        if self.memory.is_low() {
            self.memory.count_wait();
            (bytes, refusal) = (bytes.max(LOW_MEMORY_BYTES_MIN), Overload::Memory);
        }
        if let Some(reservation) = pool.try_reserve(bytes) {
            return Ok(reservation);
        }
        probe::hit("command_waits_for_memory");
        tokio::select! {
            biased;
            reservation = pool.reserve(bytes) => Ok(reservation),
            () = sleep(patience.min(WAIT_MAX)) => Err(refusal),
        }
    }
}

impl Calls {
    /// Waits while memory is low. The wait is bounded, so the caller always makes progress.
    pub(crate) async fn wait_for_memory(&self) {
        let memory = &self.shared.admission.memory;
        if memory.is_low() {
            tokio::select! {
                biased;
                () = memory.wait_while_low() => {}
                () = self.shared.platform.sleep(WAIT_MAX) => {}
            }
        }
    }

    /// Waits until a page of a feed may be read. While memory is low, it runs alone like a large command.
    pub(crate) async fn admit_page(
        &self,
        deadline: Duration,
    ) -> Result<Option<Reservation>, Overload> {
        let (admission, platform) = (&self.shared.admission, &self.shared.platform);
        if !admission.memory.is_low() {
            return Ok(None);
        }
        let (patience, sleep) = (deadline.saturating_sub(platform.now()), |it| {
            platform.sleep(it)
        });
        admission
            .reserve(COMMAND_BYTES_WHILE_LOW, patience, &sleep)
            .await
            .map(Some)
    }
}

#[cfg(test)]
mod tests;
