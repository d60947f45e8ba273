//! Workloads and checkers for transactions, shared by the simulator and `chaos`.
//!
//! [`jobs`] tests snapshot isolation, with one checker that uses timestamps and one that uses only values.
//! [`tables`] tests serializability, with a checker of dependency [`cycles`].

pub mod cycles;
pub mod history;
pub mod jobs;
mod lists;
pub mod tables;
