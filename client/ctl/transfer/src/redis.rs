//! The client of a Redis server, for imports and exports.

pub(super) mod address;
pub(super) mod connection;
pub(super) mod report;
mod socket;
mod tls;
