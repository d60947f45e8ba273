//! The conditions under which the node accepts no entries, from its own store or from other leaders. The
//! maintenance and log threads update them. A store slows its clients down long before these limits.

use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use tinykv_lsm::{Pressure, PressureCause};
use tinykv_replica::BusyReason;

use crate::storage::intake::Intake;
use crate::storage::reserve::{DiskState, WAITING_PORTIONS_MAX};

/// The retry delay suggested to a rejected caller.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(50);

/// The state of all resources that may run low. It is only advisory: hard limits are enforced where
/// the resources are used.
#[derive(Debug)]
pub(crate) struct Throttle {
    log_queue_bytes: AtomicUsize,
    log_queue_bytes_max: usize,
    /// Whether the engine's pressure is at its limit. Background tasks and placement meet only this stop.
    engine_is_full: AtomicBool,
    memtables_are_full: AtomicBool,
    compaction_is_behind: AtomicBool,
    has_waiting_portions: AtomicBool,
    log_is_stuck: AtomicBool,
    disk_is_low: AtomicBool,
    disk: parking_lot::Mutex<DiskState>,
    intake: parking_lot::Mutex<Intake>,
    is_out_of_space: AtomicBool,
    is_shortage_lasting: AtomicBool,
    no_space_errors: AtomicU64,
    /// The error of the last job of each kind of maintenance thread, if that job failed.
    maintenance_failures: parking_lot::Mutex<[Option<String>; 2]>,
}

impl Throttle {
    pub(crate) fn new(log_queue_bytes_max: usize) -> Throttle {
        Throttle {
            log_queue_bytes: AtomicUsize::new(0),
            log_queue_bytes_max,
            engine_is_full: AtomicBool::new(false),
            memtables_are_full: AtomicBool::new(false),
            compaction_is_behind: AtomicBool::new(false),
            has_waiting_portions: AtomicBool::new(false),
            log_is_stuck: AtomicBool::new(false),
            disk_is_low: AtomicBool::new(false),
            disk: parking_lot::Mutex::default(),
            intake: parking_lot::Mutex::default(),
            is_out_of_space: AtomicBool::new(false),
            maintenance_failures: parking_lot::Mutex::default(),
            is_shortage_lasting: AtomicBool::new(false),
            no_space_errors: AtomicU64::new(0),
        }
    }

    /// Returns the reason for which the node accepts no command at present, if there is one.
    pub(crate) fn busy_reason(&self) -> Option<BusyReason> {
        if self.log_is_stuck.load(Ordering::Relaxed) && self.disk_is_low() {
            return Some(BusyReason::DiskFull);
        }
        (self.engine_is_full.load(Ordering::Relaxed) || !self.keeps_up())
            .then_some(BusyReason::WriteStall)
    }

    /// Returns whether to accept entries from other leaders. A leader holds back its own clients' deletes
    /// while portions wait, but still proposes range deletes.
    pub(crate) fn accepts_entries(&self) -> bool {
        self.keeps_up() && !self.has_waiting_portions.load(Ordering::Relaxed)
    }

    /// Returns whether the disk has room for `bytes` of entries from another leader, and counts them if so.
    pub(crate) fn admit_entries(&self, bytes: usize) -> bool {
        self.intake.lock().admit(bytes as u64)
    }

    /// Returns whether the log and the flushes keep up. The queue length alone is not enough, because a log
    /// that waits for space drains its queue without writing.
    fn keeps_up(&self) -> bool {
        !self.log_is_stuck.load(Ordering::Relaxed)
            && !self.memtables_are_full.load(Ordering::Relaxed)
            && self.log_queue_bytes.load(Ordering::Relaxed) < self.log_queue_bytes_max
    }

    /// Returns whether the log could record the installation of a snapshot.
    pub(crate) fn accepts_snapshots(&self) -> bool {
        !self.log_is_stuck.load(Ordering::Relaxed)
    }

    /// Returns whether writes are slowed down until compactions catch up, which they have room to do.
    pub(crate) fn compaction_is_behind(&self) -> bool {
        self.compaction_is_behind.load(Ordering::Relaxed) && !self.disk_is_low()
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

    /// Records the engine's backlog. A full disk may have no room to compact, and takes only deletes. Those
    /// are the way out, so only flushes may delay them.
    pub(crate) fn set_pressure(&self, Pressure { fraction, cause }: Pressure, portions: u64) {
        self.has_waiting_portions
            .store(portions >= WAITING_PORTIONS_MAX, Ordering::Relaxed);
        let are_full = fraction >= 1.0 && cause == PressureCause::Memtables;
        self.memtables_are_full.store(are_full, Ordering::Relaxed);
        let is_behind = matches!(cause, PressureCause::LevelZero | PressureCause::Debt);
        self.compaction_is_behind
            .store(is_behind, Ordering::Relaxed);
        let is_full = fraction >= 1.0 && !self.disk_is_low();
        self.engine_is_full.store(is_full, Ordering::Relaxed);
    }

    pub(crate) fn set_disk(&self, disk: DiskState) {
        *self.disk.lock() = disk;
        let queued_bytes = self.log_queue_bytes() as u64;
        self.intake.lock().on_check(disk, queued_bytes);
        if self.disk_is_low.swap(disk.is_low, Ordering::Relaxed) != disk.is_low {
            if disk.is_low {
                tracing::warn!("the disk is nearly full: writes are refused")
            } else {
                tracing::info!("the disk has space again")
            }
        }
    }

    /// Returns the result of the latest check of the disk.
    pub(crate) fn disk(&self) -> DiskState {
        *self.disk.lock()
    }

    /// Records that a write hit a full disk or quota, regardless of the reported free space.
    pub(crate) fn on_no_space(&self) {
        self.no_space_errors.fetch_add(1, Ordering::Relaxed);
    }

    /// Returns the number of writes that have failed for lack of space.
    pub(crate) fn no_space_errors(&self) -> u64 {
        self.no_space_errors.load(Ordering::Relaxed)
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
    fn commands_are_refused_while_the_engine_or_the_log_queue_is_full() {
        let throttle = Throttle::new(100);
        assert_eq!(throttle.busy_reason(), None);
        let set_pressure = |fraction, cause| throttle.set_pressure(Pressure { fraction, cause }, 0);
        set_pressure(0.5, PressureCause::Memtables);
        assert_eq!(throttle.busy_reason(), None);
        set_pressure(1.0, PressureCause::Debt);
        assert_eq!(throttle.busy_reason(), Some(BusyReason::WriteStall));
        assert!(throttle.accepts_entries());
        set_pressure(1.0, PressureCause::Memtables);
        assert!(!throttle.accepts_entries());
        set_pressure(0.0, PressureCause::None);
        throttle.log_queue_grew(100);
        assert!(!throttle.accepts_entries());
        assert_eq!(throttle.busy_reason(), Some(BusyReason::WriteStall));
        throttle.log_queue_shrank(1);
        assert_eq!(throttle.busy_reason(), None);
    }

    #[test]
    fn commands_and_entries_are_refused_while_the_log_waits_for_space() {
        let throttle = Throttle::new(100);
        throttle.set_log_is_stuck(true);
        assert!(!throttle.accepts_entries());
        assert_eq!(throttle.busy_reason(), Some(BusyReason::WriteStall));
        throttle.set_log_is_stuck(false);
        assert!(throttle.accepts_entries());
    }

    #[test]
    fn a_full_disk_refuses_commands_only_for_its_memtables_or_a_stuck_log() {
        let throttle = Throttle::new(100);
        throttle.set_disk(DiskState {
            is_low: true,
            ..DiskState::default()
        });
        let level_zero_is_full = Pressure {
            fraction: 1.0,
            cause: PressureCause::LevelZero,
        };
        throttle.set_pressure(level_zero_is_full, WAITING_PORTIONS_MAX);
        assert!(!throttle.accepts_entries());
        assert_eq!(throttle.busy_reason(), None);
        throttle.set_pressure(level_zero_is_full, WAITING_PORTIONS_MAX - 1);
        assert!(throttle.accepts_entries());
        throttle.set_log_is_stuck(true);
        assert_eq!(throttle.busy_reason(), Some(BusyReason::DiskFull));
    }
}
