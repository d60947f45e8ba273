//! `arc_swap::ArcSwap`, implemented on a shuttle mutex that is held only to copy or replace the
//! pointer.

use std::fmt;
use std::sync::Arc;

use crate::Mutex;

/// A replacement for `arc_swap::ArcSwap`. Each load and each store is one step.
pub struct ArcSwap<T>(Mutex<Arc<T>>);

impl<T> ArcSwap<T> {
    /// Creates a cell that holds `value`.
    pub fn from_pointee(value: T) -> ArcSwap<T> {
        ArcSwap(Mutex::new(Arc::new(value)))
    }

    /// Returns the current value.
    pub fn load(&self) -> Arc<T> {
        self.load_full()
    }

    /// Returns the current value.
    pub fn load_full(&self) -> Arc<T> {
        self.0.lock().clone()
    }

    /// Replaces the current value.
    pub fn store(&self, value: Arc<T>) {
        let before = std::mem::replace(&mut *self.0.lock(), value);
        // Drop the old value outside the lock, because its destructor may contain scheduling
        // points.
        drop(before);
    }
}

impl<T> fmt::Debug for ArcSwap<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ArcSwap").finish_non_exhaustive()
    }
}
