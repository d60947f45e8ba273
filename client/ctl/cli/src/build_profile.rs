//! Warns of a build whose speed says nothing about a release.

use tinykv_console::output;

/// Prints a note if this is a development build.
pub(crate) fn warn_if_unoptimised() {
    if cfg!(debug_assertions) {
        output::print_note(
            "note: this build is not optimised, and is several times slower than one with --release",
        );
    }
}
