//! The pause between two polls of a condition.

use std::time::Duration;

/// Blocks the thread briefly. A poll without a pause takes a processor from the processes that it awaits.
#[expect(
    clippy::disallowed_methods,
    reason = "the caller waits for a condition"
)]
pub fn pause_between_polls() {
    std::thread::sleep(Duration::from_millis(100));
}
