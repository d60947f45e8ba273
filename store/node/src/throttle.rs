//! Whether more work is let in. Written by the maintenance and log threads, read at every request.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use tinykv_replica::BusyReason;

/// The longest a command is held back while the engine is under pressure but not yet at its
/// limit.
const DELAY_MAX: Duration = Duration::from_millis(50);
/// What a refused asker is told to wait.
const WAIT: Duration = Duration::from_millis(50);

/// The state of everything that may be short. All of it is a hint: what must not happen is
/// prevented where it would happen.
#[derive(Debug)]
pub(crate) struct Throttle {
    log_queue_bytes: AtomicUsize,
    log_queue_bytes_max: usize,
    /// Pressure of the engine in thousandths.
    pressure: AtomicU32,
    log_is_stuck: AtomicBool,
    disk_is_low: AtomicBool,
    is_out_of_space: AtomicBool,
    shortage_lasts: AtomicBool,
    found_no_space: AtomicBool,
    /// Why the last job of each kind of maintenance thread failed.
    maintenance_failures: parking_lot::Mutex<[Option<String>; 2]>,
}

/// What the throttle says to a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Come in, after this wait.
    After(Duration),
    /// Not now.
    Busy {
        /// What is short.
        reason: BusyReason,
        /// When it may be worth trying again.
        wait: Duration,
    },
}

impl Throttle {
    pub(crate) fn new(log_queue_bytes_max: usize) -> Throttle {
        Throttle {
            log_queue_bytes: AtomicUsize::new(0),
            log_queue_bytes_max,
            pressure: AtomicU32::new(0),
            log_is_stuck: AtomicBool::new(false),
            disk_is_low: AtomicBool::new(false),
            is_out_of_space: AtomicBool::new(false),
            maintenance_failures: parking_lot::Mutex::default(),
            shortage_lasts: AtomicBool::new(false),
            found_no_space: AtomicBool::new(false),
        }
    }

    /// For a command of a client.
    pub(crate) fn command(&self) -> Verdict {
        let busy = |reason| Verdict::Busy { reason, wait: WAIT };
        if self.log_is_stuck.load(Ordering::Relaxed) && self.disk_is_low() {
            return busy(BusyReason::DiskFull);
        }
        let pressure = self.pressure.load(Ordering::Relaxed);
        if pressure >= 1000 || !self.messages() {
            return busy(BusyReason::WriteStall);
        }
        let share = f64::from(pressure) / 1000.0;
        Verdict::After(DELAY_MAX.mul_f64(share * share))
    }

    /// For entries of other leaders: they come in as long as the log keeps up. While it waits for
    /// space it empties its queue without writing, so the queue alone would let everything in.
    pub(crate) fn messages(&self) -> bool {
        !self.log_is_stuck.load(Ordering::Relaxed)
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

    pub(crate) fn set_pressure(&self, fraction: f64) {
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

    /// Something could not be written: disk or quota is full, whatever the file system says is free.
    pub(crate) fn on_no_space(&self) {
        self.found_no_space.store(true, Ordering::Relaxed);
    }

    /// Whether that happened since the last call.
    pub(crate) fn take_no_space(&self) -> bool {
        self.found_no_space.swap(false, Ordering::Relaxed)
    }

    /// Whether writes that need space should be refused (D8).
    pub(crate) fn disk_is_low(&self) -> bool {
        self.disk_is_low.load(Ordering::Relaxed)
    }

    /// Whether there is room for writes now. A quota does not show in the free space, but stops the log.
    pub(crate) fn has_space(&self) -> bool {
        !self.disk_is_low() && !self.log_is_stuck.load(Ordering::Relaxed)
    }

    pub(crate) fn set_shortage(&self, is_short: bool, is_lasting: bool) {
        self.is_out_of_space.store(is_short, Ordering::Relaxed);
        self.shortage_lasts.store(is_lasting, Ordering::Relaxed);
    }

    /// Whether there has been no room for so long that others lead what they can lead.
    pub(crate) fn shortage_lasts(&self) -> bool {
        self.shortage_lasts.load(Ordering::Relaxed)
    }

    /// Whether there has been no room for writes for a while ([`crate::leader_priority`]).
    pub(crate) fn is_out_of_space(&self) -> bool {
        self.is_out_of_space.load(Ordering::Relaxed)
    }

    /// Records why a maintenance job failed, or with `None` that such jobs work.
    pub(crate) fn on_maintenance(&self, is_brief: bool, failure: Option<String>) {
        self.maintenance_failures.lock()[usize::from(is_brief)] = failure;
    }

    /// Returns why flushes or compactions fail at present.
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
        assert_eq!(throttle.command(), Verdict::After(Duration::ZERO));
        throttle.set_pressure(0.5);
        assert_eq!(throttle.command(), Verdict::After(DELAY_MAX / 4));
        throttle.set_pressure(1.0);
        assert!(matches!(throttle.command(), Verdict::Busy { .. }));
        throttle.set_pressure(0.0);
        throttle.log_queue_grew(100);
        assert!(!throttle.messages());
        assert!(matches!(throttle.command(), Verdict::Busy { .. }));
        throttle.log_queue_shrank(1);
        assert_eq!(throttle.command(), Verdict::After(Duration::ZERO));
    }

    #[test]
    fn nothing_comes_in_while_the_log_waits_for_space() {
        let throttle = Throttle::new(100);
        throttle.set_log_is_stuck(true);
        assert!(!throttle.messages());
        let reason = match throttle.command() {
            Verdict::Busy { reason, .. } => Some(reason),
            Verdict::After(_) => None,
        };
        assert_eq!(reason, Some(BusyReason::WriteStall));
        throttle.set_log_is_stuck(false);
        assert!(throttle.messages());
    }

    #[test]
    fn a_full_disk_refuses_only_once_the_log_cannot_go_on() {
        let throttle = Throttle::new(100);
        throttle.set_disk_is_low(true);
        assert_eq!(throttle.command(), Verdict::After(Duration::ZERO));
        throttle.set_log_is_stuck(true);
        let verdict = throttle.command();
        assert_eq!(
            verdict,
            Verdict::Busy {
                reason: BusyReason::DiskFull,
                wait: WAIT
            }
        );
    }
}
