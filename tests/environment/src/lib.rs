//! Hides the user's settings and credentials from a test program, and from the processes that it starts.
//!
//! A test that inherited `TINYKV_PLACEMENT` or a saved profile could fail, or write to the user's cluster.
//! Linking this crate is enough: put `use tinykv_test_environment as _;` into the root of the tests. The gate
//! runs all tests with invalid settings, so it finds a program that lacks this line.

use std::env;

/// The prefixes of the variables that configure the product.
const HIDDEN: [&str; 5] = ["TINYKV_", "REDISCLI_", "AWS_", "AZURE_", "GOOGLE_"];

/// The prefixes of the variables that configure the tests themselves.
const KEPT: [&str; 6] = [
    "TINYKV_CTL",
    "TINYKV_MUTANT",
    "TINYKV_TEST_",
    "TINYKV_ORACLE_",
    "TINYKV_EXEC_COMMANDS",
    "TINYKV_JUICEFS_FILES",
];

/// A directory that has no profiles, and in which none can be saved.
const NO_CONFIGURATION: &str = "/proc/self/no-configuration";

// SAFETY: the C runtime calls the functions in this section before `main`, and this one needs only the C
// library.
#[unsafe(link_section = ".init_array")]
#[used]
static BEFORE_MAIN: extern "C" fn() = hide_settings;

extern "C" fn hide_settings() {
    for (name, _) in env::vars_os() {
        let has_prefix = |prefix: &&str| name.as_encoded_bytes().starts_with(prefix.as_bytes());
        if HIDDEN.iter().any(has_prefix) && !KEPT.iter().any(has_prefix) {
            // SAFETY: the process has only one thread before `main`.
            unsafe { env::remove_var(&name) };
        }
    }
    // SAFETY: as above.
    unsafe { env::set_var("XDG_CONFIG_HOME", NO_CONFIGURATION) };
}
