//! The allocator of every process: mimalloc, which is fast with many threads.

use std::ffi::c_long;

use libmimalloc_sys::{mi_option_set, mi_option_t};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The option for how long freed memory is kept, in milliseconds: `mi_option_purge_delay` in
/// `mimalloc.h`.
const PURGE_DELAY: mi_option_t = 15;

/// Bytes of budget needed per millisecond of purge delay. Freed memory accumulates during the delay
/// under load, and must fit alongside the memory in use.
const BYTES_PER_MILLISECOND: u64 = 12 << 20;

/// Sets the purge delay so that freed memory returns to the system soon enough for `budget`.
pub(super) fn fit_to(budget: u64) {
    let delay = (budget / BYTES_PER_MILLISECOND).min(1000);
    let delay = c_long::try_from(delay).expect("at most 1000");
    // SAFETY: only sets an integer option, which is allowed at any time.
    unsafe { mi_option_set(PURGE_DELAY, delay) };
}

#[cfg(test)]
mod tests {
    use libmimalloc_sys::mi_option_get;

    use super::*;

    #[test]
    fn the_option_is_the_one_that_is_meant() {
        // SAFETY: only reads an option.
        let delay = || unsafe { mi_option_get(PURGE_DELAY) };
        assert_eq!(delay(), 1000, "the default of mimalloc 3");
        fit_to(128 << 20);
        assert_eq!(delay(), 10);
    }
}
