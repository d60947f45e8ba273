//! Access control: users, roles and grants. The crate is pure, with no I/O, clock or randomness.
//!
//! The [`Policy`] is part of the placement driver's replicated state and is modified by a
//! [`Change`]. Every process keeps a copy and looks up the user's [`Rights`] in it on each request.
//!
//! # Invariants
//!
//! * Nothing is allowed without a grant, and a range is allowed only if grants cover all of it
//!   (P1).
//! * While authentication is enabled, at least one user is a cluster administrator (P2).
//! * Grants on prefixes and grants on keyspaces never cover each other's keys.
//! * A password is stored only as its Argon2id hash ([`SecretHash`]).

mod change;
mod grant;
mod inheritance;
mod login;
mod policy;
mod throttle;

pub use change::{Change, Grantee, Refusal};
pub use grant::{Family, Grant, Level, Scope, display_key};
pub use inheritance::Inheritance;
pub use login::{Login, SECRET_BYTES_MAX, SecretHash};
pub use policy::{Policy, Rights, User};
pub use throttle::Throttle;

#[cfg(test)]
mod tests;
