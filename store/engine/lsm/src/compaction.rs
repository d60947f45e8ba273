//! Compaction: choosing the tables to merge ([`pick()`], a pure function) and merging them, in one
//! part or in several concurrent parts.

mod estimates;
mod filter;
mod neighbours;
mod pick;
mod run;
mod steps;
mod targets;
mod task;

pub(crate) use estimates::prepare;
pub use filter::{CompactionFilter, DeadlineState};
pub(crate) use neighbours::pick_neighbours;
pub(crate) use pick::{pick, pick_garbage, pick_matching, pick_referring, pick_small};
pub(crate) use run::Compaction;
pub(crate) use targets::debt_bytes;
pub(crate) use task::{CompactionTask, Reservation};

#[cfg(test)]
mod tests;
