//! Conversions between wire messages and core types. No other module knows both.
//!
//! This module does no I/O. Together with `retry::Failure`, it decides what a store's response
//! proves about a write ([`verdict()`], [`failure`]), both on real sockets and in the simulator.

mod ask;
mod convert;
mod transactional;
mod verdict;

pub use ask::Ask;
pub use convert::{context, failure, route};
pub use transactional::decode_bounds;
pub(crate) use transactional::{LOCK_LOST, TOO_OLD, decode_error};
pub(crate) use verdict::check_response;
pub use verdict::verdict;
