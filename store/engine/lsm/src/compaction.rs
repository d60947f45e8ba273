//! Compaction: choosing the tables to merge ([`Picker`], which does no I/O) and merging them, in one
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
pub(crate) use pick::Picker;
pub(crate) use run::Compaction;
pub(crate) use targets::debt_bytes;
pub(crate) use task::{CompactionTask, Reservation};

#[cfg(test)]
mod tests;
