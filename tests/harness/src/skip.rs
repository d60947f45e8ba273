//! Reports the tests that the host cannot run.

use std::io::Write;

/// If this variable is set, a skip fails the test. `.ci/run` and `.ci/long` set it.
const NO_SKIPS: &str = "TINYKV_TEST_NO_SKIPS";

/// Reports that `what` cannot be tested on this host, in a line that begins with `SKIPPED`.
///
/// The line goes straight to standard error, because the test harness hides the output of
/// `println!` and `eprintln!` in tests that pass.
///
/// # Panics
/// `TINYKV_TEST_NO_SKIPS` is set.
pub fn skip(what: &str, why: &str) {
    assert!(
        std::env::var_os(NO_SKIPS).is_none(),
        "{NO_SKIPS} is set, but {what} cannot be tested: {why}"
    );
    // The harness may be in the middle of a line.
    let line = format!("\nSKIPPED: {what}: {why}\n");
    let written = std::io::stderr().write_all(line.as_bytes());
    written.expect("a skip must be visible");
}
