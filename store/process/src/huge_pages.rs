//! Keeps transparent huge pages off until the process has grown.
//!
//! Huge pages save page faults and TLB misses on memtables and the cache. But their unused parts take tens
//! of MiB, which is several times the size of an idle process.

use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::prctl::{get_thp_disable, set_thp_disable};

/// The smallest budget that has room for huge pages.
const BUDGET_MIN: u64 = 1 << 30;

/// The resident size from which huge pages are used.
const RESIDENT_MIN: u64 = 16 << 20;

/// Whether this module has turned huge pages off. If the parent process did, they stay off.
static IS_SUSPENDED: AtomicBool = AtomicBool::new(false);

/// Turns huge pages off. Call this before the process starts its threads. Child processes inherit the
/// setting.
pub fn suspend() {
    if get_thp_disable() == Ok(false) && set_thp_disable(true).is_ok() {
        IS_SUSPENDED.store(true, Ordering::Relaxed);
    }
}

/// Reverses [`suspend`] if huge pages pay for a process of this size.
pub(crate) fn maybe_resume(resident: u64, budget: u64) {
    if budget >= BUDGET_MIN
        && resident >= RESIDENT_MIN
        && IS_SUSPENDED.swap(false, Ordering::Relaxed)
    {
        // If the kernel refuses, huge pages stay off, which costs only time.
        let _ = set_thp_disable(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn huge_pages_resume_only_in_a_grown_process_with_room_for_them() {
        let are_off = || get_thp_disable() != Ok(false);
        let were_off = are_off();
        suspend();
        maybe_resume(RESIDENT_MIN - 1, BUDGET_MIN);
        maybe_resume(RESIDENT_MIN, BUDGET_MIN - 1);
        assert!(are_off());
        maybe_resume(RESIDENT_MIN, BUDGET_MIN);
        assert_eq!(are_off(), were_off);
    }
}
