//! Admission control. The maintenance and log threads update its state, and every request reads it.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use tinykv_lsm::{Pressure, PressureCause};
use tinykv_replica::BusyReason;

/// Maximum delay of a command while the engine is under pressure but not yet at its limit.
const DELAY_MAX: Duration = Duration::from_millis(50);
/// The retry delay suggested to a rejected caller.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The state of all resources that may run low. It is only advisory: hard limits are enforced where
/// the resources are used.
#[derive(Debug)]
pub(crate) struct Throttle {
    log_queue_bytes: AtomicUsize,
    log_queue_bytes_max: usize,
    /// The engine's write pressure, in thousandths.
    pressure: AtomicU32,
    memtables_are_full: AtomicBool,
    log_is_stuck: AtomicBool,
    disk_is_low: AtomicBool,
    is_out_of_space: AtomicBool,
    is_shortage_lasting: AtomicBool,
    found_no_space: AtomicBool,
    /// The error of the last job of each kind of maintenance thread, if that job failed.
    maintenance_failures: parking_lot::Mutex<[Option<String>; 2]>,
}

/// The throttle's decision about a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The command is admitted after this delay.
    After(Duration),
    /// The command is rejected for now.
    Busy {
        /// The exhausted resource.
        reason: BusyReason,
        /// The suggested delay before a retry.
        wait: Duration,
    },
}

impl Throttle {
    pub(crate) fn new(log_queue_bytes_max: usize) -> Throttle {
        Throttle {
            log_queue_bytes: AtomicUsize::new(0),
            log_queue_bytes_max,
            pressure: AtomicU32::new(0),
            memtables_are_full: AtomicBool::new(false),
            log_is_stuck: AtomicBool::new(false),
            disk_is_low: AtomicBool::new(false),
            is_out_of_space: AtomicBool::new(false),
            maintenance_failures: parking_lot::Mutex::default(),
            is_shortage_lasting: AtomicBool::new(false),
            found_no_space: AtomicBool::new(false),
        }
    }

    /// Decides whether to admit a client's command.
    pub(crate) fn admit_command(&self) -> Admission {
        let busy = |reason| Admission::Busy {
            reason,
            wait: RETRY_DELAY,
        };
        if self.log_is_stuck.load(Ordering::Relaxed) && self.disk_is_low() {
            return busy(BusyReason::DiskFull);
        }
        let pressure = self.pressure.load(Ordering::Relaxed);
        if pressure >= 1000 || !self.accepts_entries() {
            return busy(BusyReason::WriteStall);
        }
        let share = f64::from(pressure) / 1000.0;
        Admission::After(DELAY_MAX.mul_f64(share * share))
    }

    /// Returns whether to accept entries from other leaders, which requires the log and the flushes
    /// to keep up. The queue length alone is not enough, because a log that waits for space drains its
    /// queue without writing.
    pub(crate) fn accepts_entries(&self) -> bool {
        !self.log_is_stuck.load(Ordering::Relaxed)
            && !self.memtables_are_full.load(Ordering::Relaxed)
            && self.log_queue_bytes.load(Ordering::Relaxed) < self.log_queue_bytes_max
    }

    pub(crate) fn log_queue_grew(&self, bytes: usize) {
        self.log_queue_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    pub(crate) fn log_queue_shrank(&self, bytes: usize) {
        self.log_queue_bytes.fetch_sub(bytes, Ordering::Relaxed);
    }

    pub(crate) fn set_log_is_stuck(&self, stuck: bool) {
        self.log_is_stuck.store(stuck, Ordering::Relaxed);
    }

    pub(crate) fn set_pressure(&self, Pressure { fraction, cause }: Pressure) {
        let are_full = fraction >= 1.0 && cause == PressureCause::Memtables;
        self.memtables_are_full.store(are_full, Ordering::Relaxed);
        let thousandths = (fraction.clamp(0.0, 1.0) * 1000.0) as u32;
        self.pressure.store(thousandths, Ordering::Relaxed);
    }

    pub(crate) fn set_disk_is_low(&self, low: bool) {
        if self.disk_is_low.swap(low, Ordering::Relaxed) != low {
            match low {
                true => tracing::warn!("the disk is nearly full: writes are refused"),
                false => tracing::info!("the disk has space again"),
            }
        }
    }

    /// Records that a write hit a full disk or quota, regardless of the reported free space.
    pub(crate) fn on_no_space(&self) {
        self.found_no_space.store(true, Ordering::Relaxed);
    }

    /// Returns whether a write failed for lack of space since the last call.
    pub(crate) fn take_no_space(&self) -> bool {
        self.found_no_space.swap(false, Ordering::Relaxed)
    }

    /// Returns whether writes that need space should be rejected (D8).
    pub(crate) fn disk_is_low(&self) -> bool {
        self.disk_is_low.load(Ordering::Relaxed)
    }

    /// Returns whether there is currently space for writes. An exhausted quota does not show in the
    /// free space, but it blocks the log.
    pub(crate) fn has_space(&self) -> bool {
        !self.disk_is_low() && !self.log_is_stuck.load(Ordering::Relaxed)
    }

    pub(crate) fn set_shortage(&self, is_short: bool, is_lasting: bool) {
        self.is_out_of_space.store(is_short, Ordering::Relaxed);
        self.is_shortage_lasting
            .store(is_lasting, Ordering::Relaxed);
    }

    /// Returns whether the shortage has lasted long enough for other processes to take over the
    /// leaderships they can.
    pub(crate) fn is_shortage_lasting(&self) -> bool {
        self.is_shortage_lasting.load(Ordering::Relaxed)
    }

    /// Returns whether there has been no space for writes for some time
    /// ([`crate::storage::leader_priority`]).
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.is_out_of_space.load(Ordering::Relaxed)
    }

    /// Records the error of a maintenance job, or clears it with `None`.
    pub(crate) fn on_maintenance(&self, is_brief: bool, failure: Option<String>) {
        self.maintenance_failures.lock()[usize::from(is_brief)] = failure;
    }

    /// Returns the error with which flushes or compactions currently fail, if any.
    pub(crate) fn maintenance_failure(&self) -> Option<String> {
        self.maintenance_failures
            .lock()
            .iter()
            .flatten()
            .next()
            .cloned()
    }

    pub(crate) fn log_queue_bytes(&self) -> usize {
        self.log_queue_bytes.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_slowed_before_they_are_refused() {
        let throttle = Throttle::new(100);
        assert_eq!(throttle.admit_command(), Admission::After(Duration::ZERO));
        let set_pressure = |fraction, cause| throttle.set_pressure(Pressure { fraction, cause });
        set_pressure(0.5, PressureCause::Memtables);
        assert_eq!(throttle.admit_command(), Admission::After(DELAY_MAX / 4));
        set_pressure(1.0, PressureCause::Debt);
        assert!(matches!(throttle.admit_command(), Admission::Busy { .. }));
        assert!(throttle.accepts_entries());
        set_pressure(1.0, PressureCause::Memtables);
        assert!(!throttle.accepts_entries());
        set_pressure(0.0, PressureCause::None);
        throttle.log_queue_grew(100);
        assert!(!throttle.accepts_entries());
        assert!(matches!(throttle.admit_command(), Admission::Busy { .. }));
        throttle.log_queue_shrank(1);
        assert_eq!(throttle.admit_command(), Admission::After(Duration::ZERO));
    }

    #[test]
    fn commands_and_entries_are_refused_while_the_log_waits_for_space() {
        let throttle = Throttle::new(100);
        throttle.set_log_is_stuck(true);
        assert!(!throttle.accepts_entries());
        let reason = match throttle.admit_command() {
            Admission::Busy { reason, .. } => Some(reason),
            Admission::After(_) => None,
        };
        assert_eq!(reason, Some(BusyReason::WriteStall));
        throttle.set_log_is_stuck(false);
        assert!(throttle.accepts_entries());
    }

    #[test]
    fn a_full_disk_refuses_commands_only_once_the_log_is_stuck() {
        let throttle = Throttle::new(100);
        throttle.set_disk_is_low(true);
        assert_eq!(throttle.admit_command(), Admission::After(Duration::ZERO));
        throttle.set_log_is_stuck(true);
        let verdict = throttle.admit_command();
        assert_eq!(
            verdict,
            Admission::Busy {
                reason: BusyReason::DiskFull,
                wait: RETRY_DELAY
            }
        );
    }
}
