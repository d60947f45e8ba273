//! Sorted tables (SSTs).
//!
//! ```text
//! partition 0   data block … data block, filter block, index block
//! partition 1   …
//! top index     one entry a partition: its last key, where its index and filter are
//! tombstones    range tombstones, if any
//! properties    counts and bounds
//! footer        handles of those three, the file's salt, format version, checksum, magic
//! ```
//!
//! The index and the filter are split into partitions that are read through the block cache, and only the top
//! index stays in memory. Every block is followed by a
//! codec byte and a checksum. The checksum covers the file's salt, the block's offset, its bytes
//! and the codec byte, so a block that was moved or belongs to another file fails verification.
//!
//! In a table with [references](crate::values), index entries also have the size of the values
//! before and after their block. Estimates use *positions*: offsets as if those values were inline.

mod block;
mod compress;
mod counts;
mod damage;
mod filter;
mod format;
mod get;
mod iter;
mod key_span;
mod medium;
mod open_files;
mod read_ahead;
mod reader;
mod sample;
mod top_index;
mod writer;

#[cfg(any(test, feature = "fuzzing"))]
pub(crate) mod fuzz;

pub(crate) use block::Block;
pub(crate) use damage::{Findings, Gap};
pub(crate) use filter::Filter;
pub(crate) use format::Properties;
pub(crate) use get::PointReader;
pub(crate) use iter::TableIter;
pub(crate) use key_span::KeySpan;
pub(crate) use medium::TableStorage;
pub(crate) use open_files::OpenFiles;
pub(crate) use reader::{Lookup, ReadPolicy, Table, TableSource};
pub(crate) use writer::{TableSettings, TableSummary, TableWriter};

#[cfg(test)]
mod tests;
