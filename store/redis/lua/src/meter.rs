//! Passes a run's work to the host in batches, and records why the run has to stop.
//!
//! Once a meter is stopped it never calls the host again.

use std::any::Any;
use std::cell::{Cell, RefCell};
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::time::Duration;

use tinykv_types::script::Host;
use tinykv_types::unit::Stop;

/// The uncounted time that is free at the start of a call.
pub(crate) const GRACE_NS: u64 = 25_000_000;

/// The time that a unit of counted work may take before the rest is charged.
const NS_PER_WORK_MAX: u64 = if cfg!(debug_assertions) { 64 } else { 4 };

/// The work that is collected before the host is charged.
const BATCH_WORK_MAX: u64 = 16_000;

/// The smallest batch, which keeps the cost of reading the clock low.
const BATCH_WORK_MIN: u64 = 1_000;

/// The memory that a heap reserves ahead of its growth.
const RESERVATION_STEP_BYTES: usize = 256 << 10;

/// The account of one run.
pub(crate) struct Meter<'a> {
    host: RefCell<&'a mut dyn Host>,
    /// The work that the host has not been charged yet.
    pending: Cell<u64>,
    /// The pending work at which the host is charged.
    batch: Cell<u64>,
    /// Whether only time is charged.
    is_uncounted: Cell<bool>,
    is_stopped: Cell<bool>,
    /// The reason for the stop, until [`Meter::finish`] takes it.
    cause: Cell<Option<StopCause>>,
    clock: Option<&'a dyn Fn() -> Duration>,
    /// The clock's reading up to which time is accounted for.
    read_at: Cell<Duration>,
    /// The time that may still pass without a charge. Counted work adds to it.
    credit_ns: Cell<u64>,
    /// The size that the heap may reach without asking the host.
    reserved_bytes: Cell<usize>,
}

enum StopCause {
    Stop(Stop),
    /// A panic, which is held until Lua's frames have left the stack.
    Panic(Box<dyn Any + Send>),
}

impl<'a> Meter<'a> {
    pub(crate) fn new(
        host: &'a mut dyn Host,
        clock: Option<&'a dyn Fn() -> Duration>,
        grace_ns: u64,
    ) -> Self {
        Meter {
            host: RefCell::new(host),
            pending: Cell::new(0),
            batch: Cell::new(BATCH_WORK_MAX),
            is_uncounted: Cell::new(false),
            is_stopped: Cell::new(false),
            cause: Cell::new(None),
            clock,
            read_at: Cell::new(clock.map_or(Duration::ZERO, |clock| clock())),
            credit_ns: Cell::new(grace_ns),
            reserved_bytes: Cell::new(RESERVATION_STEP_BYTES),
        }
    }

    /// Counts work, which may stop the meter.
    pub(crate) fn add(&self, work: u64) {
        let pending = self.pending.get().saturating_add(work);
        self.pending.set(pending);
        if pending >= self.batch.get() {
            self.flush();
        }
    }

    /// Charges the host for the pending work and for the time that exceeds the credit.
    pub(crate) fn flush(&self) {
        let pending = self.pending.replace(0);
        let counted = if self.is_uncounted.get() { 0 } else { pending };
        self.guard(&mut || {
            let work = counted.saturating_add(self.excess_ns(counted));
            self.host.borrow_mut().spend(work)
        });
    }

    /// Reserves memory for a heap that grows to `bytes`, which may stop the meter.
    pub(crate) fn reserve_heap(&self, bytes: usize) {
        if bytes > self.reserved_bytes.get() {
            let bytes = bytes.saturating_add(RESERVATION_STEP_BYTES);
            self.reserved_bytes.set(bytes);
            self.guard(&mut || self.host.borrow_mut().reserve_heap(bytes));
        }
    }

    /// Sets the size of batches, within fixed bounds.
    pub(crate) fn set_batch(&self, work: u64) {
        self.batch.set(work.clamp(BATCH_WORK_MIN, BATCH_WORK_MAX));
    }

    /// Runs `action` and charges only its time, for work that a cache may save.
    pub(crate) fn charge_time_only<T>(&self, action: impl FnOnce() -> T) -> T {
        self.flush();
        self.is_uncounted.set(true);
        let result = action();
        self.flush();
        self.is_uncounted.set(false);
        result
    }

    /// Calls the host without charging its time. Returns `None` if the meter is stopped afterwards.
    pub(crate) fn with_host<T>(
        &self,
        action: impl Fn(&mut dyn Host) -> Result<T, Stop>,
    ) -> Option<T> {
        self.flush();
        let mut result = None;
        self.guard(&mut || {
            result = Some(action(*self.host.borrow_mut())?);
            if let Some(clock) = self.clock {
                self.read_at.set(clock());
            }
            Ok(())
        });
        result
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.is_stopped.get()
    }

    /// Stops the run. The first reason counts.
    pub(crate) fn stop(&self, stop: Stop) {
        if !self.is_stopped.replace(true) {
            self.cause.set(Some(StopCause::Stop(stop)));
        }
    }

    /// Stops the run, and makes [`Meter::finish`] resume the panic.
    pub(crate) fn on_panic(&self, panic: Box<dyn Any + Send>) {
        self.is_stopped.set(true);
        self.cause.set(Some(StopCause::Panic(panic)));
    }

    /// Charges the remaining work, and returns the reason if the run was stopped.
    pub(crate) fn finish(&self) -> Result<(), Stop> {
        self.flush();
        match self.cause.take() {
            None => Ok(()),
            Some(StopCause::Stop(stop)) => Err(stop),
            Some(StopCause::Panic(panic)) => resume_unwind(panic),
        }
    }

    /// Returns the free time for the call's next run.
    pub(crate) fn grace_ns(&self) -> u64 {
        self.credit_ns.get().min(GRACE_NS)
    }

    fn guard(&self, action: &mut dyn FnMut() -> Result<(), Stop>) {
        if self.is_stopped() {
            return;
        }
        match catch_unwind(AssertUnwindSafe(action)) {
            Ok(Ok(())) => {}
            Ok(Err(stop)) => self.stop(stop),
            Err(panic) => self.on_panic(panic),
        }
    }

    fn excess_ns(&self, counted: u64) -> u64 {
        let Some(clock) = self.clock else { return 0 };
        let now = clock();
        let elapsed = now.saturating_sub(self.read_at.replace(now)).as_nanos() as u64;
        let earned = counted.saturating_mul(NS_PER_WORK_MAX);
        let credit = self.credit_ns.get().saturating_add(earned);
        self.credit_ns.set(credit.saturating_sub(elapsed));
        elapsed.saturating_sub(credit)
    }
}
