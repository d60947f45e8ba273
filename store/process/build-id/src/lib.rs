//! The commit that a program is built from.
//!
//! Every commit recompiles this crate and all that depend on it, so only programs do. They pass
//! [`VERSION`] down at startup.

/// The commit that this program was built from. A development build has the suffix `-dev` and may
/// contain later changes.
pub const COMMIT: &str = env!("TINYKV_COMMIT");

/// Version and commit, as `--version` prints them.
pub const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("TINYKV_COMMIT"), ")");
