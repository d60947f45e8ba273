//! Users, roles and grants: who may do what. Pure: no I/O, clock or randomness.
//!
//! The [`Policy`] is part of placement's replicated state and is altered by a [`Change`]. Every process keeps a
//! copy and asks it for the [`Rights`] of a user at each request.
//!
//! # Invariants
//!
//! * Nothing is allowed without a grant, and a range only if all of it is granted (P1).
//! * While authentication is enabled, at least one user administers the cluster (P2).
//! * Grants on prefixes and grants on keyspaces never reach each other's keys.
//! * A password is kept only as its Argon2id hash ([`Secret`]).

mod change;
mod grant;
mod login;
mod policy;
mod throttle;

pub use change::{Change, Holder, Refusal};
pub use grant::{Family, Grant, Level, Scope};
pub use login::{Login, SECRET_BYTES_MAX, Secret};
pub use policy::{Policy, Rights, User};
pub use throttle::Throttle;

#[cfg(test)]
mod tests;
