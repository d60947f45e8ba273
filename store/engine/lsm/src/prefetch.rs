//! Prefetches memory into the CPU cache, because lookups mostly wait for memory.

/// Size of a CPU cache line, in bytes.
const CACHE_LINE_BYTES: usize = 64;

/// Prefetches `bytes` bytes starting at `address`. Any address is safe.
pub(crate) fn prefetch<T>(address: *const T, bytes: usize) {
    for offset in (0..bytes).step_by(CACHE_LINE_BYTES) {
        let _line = address.wrapping_byte_add(offset);
        #[cfg(target_arch = "x86_64")]
        // SAFETY: a prefetch reads nothing that the program can observe, and every x86-64 CPU
        // supports it.
        unsafe {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            _mm_prefetch::<_MM_HINT_T0>(_line.cast());
        }
    }
}
