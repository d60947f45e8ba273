//! Records rare code paths that no message reveals, so that the simulator can check whether its
//! seeds cover them.

use std::cell::RefCell;

thread_local! {
    /// `None` on every thread but the simulator's.
    static HITS: RefCell<Option<Vec<&'static str>>> = const { RefCell::new(None) };
}

/// Records that a rare path was taken.
pub fn hit(name: &'static str) {
    HITS.with_borrow_mut(|hits| {
        if let Some(hits) = hits {
            hits.push(name);
        }
    });
}

/// Runs `work` and returns the rare paths that it took on this thread.
pub fn collect<T>(work: impl FnOnce() -> T) -> (T, Vec<&'static str>) {
    HITS.set(Some(Vec::new()));
    let outcome = work();
    (outcome, HITS.take().unwrap_or_default())
}
