//! The life of the regions on a store: heartbeats, orders, splits and consistency checks.

pub(crate) mod changed;
pub mod consistency;
pub mod load_split;
pub mod reporting;
pub(crate) mod split_call;
pub mod splitting;
