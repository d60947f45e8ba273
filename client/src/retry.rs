//! The retry loop of all calls to regions. Calls to placement have their own
//! ([`crate::placement::repeat`]). Transactions send new calls after they meet a lock.
//!
//! A [`Call`] is one request to one region, from its first lookup to its last attempt. It does no
//! I/O: [`Call::next`] returns a [`Step`], which the driver executes and reports back on. A failed
//! attempt yields a [`Failure`], and one table (`table.rs`) maps each failure to a reaction.
//!
//! This module enforces two rules of the contract. First, a read is retried freely, but a write
//! only if it provably was not and will not be applied ([`Failure::proves_not_applied`]); any other
//! failure immediately ends the write as undetermined (K1, K2). Second, the deadline bounds all
//! lookups, waits and attempts (K5).

mod backoff;
mod call;
mod failure;
mod table;

pub use backoff::{BACKOFF_FIRST, BACKOFF_MAX, Backoff, Random};
pub use call::{Access, Call, LOOKUP_TIMEOUT_MAX, READ_TIMEOUT_FIRST, Step, Target};
pub use failure::{Failure, LookupFailure, Misrouted};

#[cfg(test)]
mod tests;
