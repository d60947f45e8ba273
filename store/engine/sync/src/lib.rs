//! Re-exports the locks, atomics and threads that the LSM tree and the engine use, so that the same
//! source can be compiled against other implementations.
//!
//! Production builds use this crate. The packages under `tests/interleavings` compile the sources
//! of `tinykv-lsm` and `tinykv-engine` again against `tinykv-sync-shuttle`, whose items have the
//! same names but run under a test-controlled scheduler. Only a package's `Cargo.toml` selects the
//! implementation, so no build feature can change what production code runs on
//! (`.ci/check_workspace.py` enforces this).
//!
//! The following do not go through this crate:
//!
//! - The standard library's `Arc`, `Weak` and `OnceLock`, whose use here does not depend on thread
//!   order (every `OnceLock` is set from a value that is already computed).
//! - Statistics counters.
//! - The atomics of the memtable's skip list, which is TinyKV's own. Its locks do come from this
//!   crate, and its writers call [`may_switch`] where they race.
//! - The internal locks of the third-party cache, `quick_cache`.

pub use arc_swap::ArcSwap;
pub use parking_lot::{Condvar, Mutex, MutexGuard};
pub use std::sync::atomic;
pub use std::thread;

/// Number of times that a thread checks for the end of a brief wait before it sleeps.
pub const SPINS_MAX: usize = 256;

/// Marks a point between two atomic operations that do not go through this crate, at which a test's
/// scheduler may switch threads. It does nothing in production.
#[inline]
pub fn may_switch() {}
