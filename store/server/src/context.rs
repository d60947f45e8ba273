//! The services and state that every feature of a store uses.

pub mod clock;
pub(crate) mod intervals;
pub mod long_reads;
pub mod placement;
pub mod platform;
