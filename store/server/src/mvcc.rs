//! MVCC transactions.

pub(crate) mod calls;
pub(crate) mod commands;
pub mod commits;
pub mod deadlocks;
pub(crate) mod errors;
pub mod gc;
pub(crate) mod ordering;
pub(crate) mod pessimistic;
pub(crate) mod resolve;
pub mod timestamps;
