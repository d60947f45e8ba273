//! A placement member over loopback: real port, real disk, real driver.

mod cluster;
mod copies;
mod drains;
mod failover;
mod hand;
mod heartbeats;
mod joining;
mod labels;
mod lookups;
mod members;
mod merges;
mod pd_api;
mod pins;
mod processes;
mod restart;
mod scatters;
mod splits;
mod timestamps;
mod versions;

// The crate that this file belongs to depends on this one.
#[path = "../../../../tests/harness/src/ports.rs"]
pub mod ports;

use tinykv_test_environment as _;
