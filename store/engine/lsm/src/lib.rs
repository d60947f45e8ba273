//! The LSM tree, which holds all of a store's data on disk in key order.
//!
//! Writes go to a memtable. Full memtables are flushed in order to sorted tables (SSTs), and tables
//! are compacted level by level. The tree has **no write-ahead log**. The caller replays unflushed
//! writes from its own log (`tinykv-wal`), starting for each origin (Raft group) after the applied
//! index that [`Lsm::flushed`] returns.
//!
//! # Invariants
//!
//! * A [`WriteBatch`] goes into one memtable together with the applied indexes that it advances,
//!   and memtables are flushed in order. The durable state is therefore a prefix of all writes,
//!   across all origins (invariants 1 and 2 of `tinykv-wal`).
//! * Batches become visible in the order of their sequence numbers, though several threads insert
//!   them at once. A memtable is sealed only when all its batches are complete.
//! * [`Lsm::flushed`] advances only when the version edit that carries it is synced (invariant 3).
//! * A flush may run only when the caller's log is durable past everything in it. The caller passes
//!   [`Lsm::write`] only entries that its log has synced, and may check [`Job::flushes`] (invariant
//!   6).
//! * [`Lsm::ingest`] first flushes every memtable that overlaps its ranges, and returns when the
//!   edit that drops ranges and adds tables is durable (invariant 8).
//! * A snapshot retains the memtables and tables that it was taken from. Their contents never
//!   change, so a compaction may always drop all but the newest version of a key.
//! * A file is deleted only when the last version that references it is dropped.
//! * Every block read is verified against its checksum, which covers the file's salt and the
//!   block's offset.
//! * Unreadable data is dropped only after the caller has abandoned it ([`DamagedTable`]).
//!
//! # Threads
//!
//! This crate starts no threads. [`Lsm::plan`] returns [`Job`]s that any thread can run: a flush,
//! compactions of disjoint inputs, and parts of a large compaction that several threads share. It
//! never sleeps either: [`Job::run_paced`] reports how long to pause, so that jobs write no faster
//! than the backlog requires. Workers wait for the next job with [`Lsm::changes`].

mod batch;
mod error;
mod open;
mod options;
mod tree;

mod damage;
mod iter;
mod salvage;
mod snapshot;
mod verification;

mod cache;
mod memtable;
mod skiplist;
mod sweep;
mod table;
mod tombstone;
mod values;
mod version;

mod build;
mod checkpoint;
mod compaction;
mod flush;
mod flushed;
mod garbage;
mod ingest;
mod job;
mod reclaim;
mod space;
mod sst_writer;
mod table_image;

mod changes;
mod extent;
mod pace;
mod pressure;
mod statistics;

mod codec;
mod key;
mod prefetch;
mod prefix;
mod range;
mod removal;

#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;

pub use batch::{AppliedChange, Operation, OriginId, WriteBatch};
pub use build::Boundaries;
pub use changes::Changes;
pub use compaction::{CompactionFilter, DeadlineState};
pub use damage::DamagedTable;
pub use error::LsmError;
pub use extent::Contents;
pub use flushed::FlushCursor;
pub use garbage::{DueGarbage, DueSpan};
pub use ingest::Ingest;
pub use iter::Iter;
pub use job::{Job, JobKind, JobReport};
pub use key::Sequence;
pub use options::{Compression, FilterKind, LsmOptions};
pub use prefix::PrefixRule;
pub use pressure::{Pressure, PressureCause};
pub use salvage::{Loss, Losses};
pub use snapshot::{Cached, Export, ExportedChange, ExportedTable, Snapshot};
pub use sst_writer::{SstSummary, SstWriter};
pub use statistics::{LevelStatistics, Statistics};
pub use table_image::TableImage;
pub use tree::Lsm;
pub use verification::VerificationCursor;
