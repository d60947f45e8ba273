//! Compaction: choosing the tables to merge ([`pick()`], a pure function) and merging them, in one
//! part or in several concurrent parts.

mod filter;
mod pick;
mod run;

pub use filter::CompactionFilter;
pub(crate) use pick::{Busy, Choice, debt_bytes, pick, pick_small, pick_wanted};
pub(crate) use run::Compaction;

#[cfg(test)]
mod tests;
