//! The version of the running program, which its `main` provides.

use std::sync::OnceLock;

static VERSION: OnceLock<&str> = OnceLock::new();

/// Sets the text that `--version` prints. Only the first call has an effect.
pub fn set_version(version: &'static str) {
    VERSION.get_or_init(|| version);
}

/// Returns the program's version and commit, or only the version in a test.
pub fn version() -> &'static str {
    VERSION.get().unwrap_or(&env!("CARGO_PKG_VERSION"))
}
