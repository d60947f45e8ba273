//! Raw calls, independent of the wire format: turns write requests into commands and serves reads
//! from snapshots.

pub mod plan;
pub mod ranges;
pub mod read;
pub mod stamps;
