//! The whole tree against a naive model: generated histories, crashes at every I/O, damage.
//!
//! `TINYKV_CASES` multiplies the number of generated cases; `TINYKV_LEDGER` (an absolute path) is
//! where a run appends its figures.

// The one writer of the ledger. The crate it belongs to depends on this one.
#[path = "../../../../../tests/lab/src/ledger.rs"]
pub mod ledger;
/// For the ledger: what is checked out.
pub const BUILT_FROM: Option<&str> = None;

mod support;

mod cache;
mod changes;
mod compaction_filter;
mod corruption;
mod costs;
mod counts;
mod crash;
mod export;
mod faults;
mod full_disk;
mod garbage;
mod large_values;
mod limits;
mod middle;
mod model;
mod narrow;
mod page_cache;
mod reclaim;
mod repair;
mod rewrites;
mod small_tables;
mod space;
mod stamps;
mod statistics;
mod sweeps;
mod threads;
mod writers;
