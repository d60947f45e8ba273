//! Snapshot isolation, in the simulator and under chaos alike: the workloads, and the checkers by timestamps and by
//! values.

pub(crate) mod history;
pub(crate) mod jobs;
mod lists;
