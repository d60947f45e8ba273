//! Workloads and checkers for snapshot isolation, shared by the simulator and `chaos`. One checker
//! uses timestamps, the other only values.

pub mod history;
pub mod jobs;
mod lists;
