//! Loads memory into the processor's cache ahead of its use. Lookups mostly wait for memory.

/// Bytes that a processor loads at once.
const LINE_BYTES: usize = 64;

/// Begins to load so many bytes from an address on. Any address is harmless.
pub(crate) fn prefetch<T>(address: *const T, bytes: usize) {
    for offset in (0..bytes).step_by(LINE_BYTES) {
        let _line = address.wrapping_byte_add(offset);
        #[cfg(target_arch = "x86_64")]
        // SAFETY: a prefetch reads nothing that the program sees, and every such processor has it.
        unsafe {
            use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};
            _mm_prefetch::<_MM_HINT_T0>(_line.cast());
        }
    }
}
