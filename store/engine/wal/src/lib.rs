//! The write-ahead log: the durable log of all Raft groups of a process, in one file sequence.
//!
//! Each write is appended and fsynced once, together with the concurrent writes of other groups.
//! The LSM tree has no log of its own; after a crash it replays this log from the applied indexes
//! that it has flushed. Records of many groups ([`Record`]) are collected in [`Batch`]es, batches
//! are written as frames, and frames are stored in segments. Segment files are zero-filled once and
//! then reused, so that `fdatasync` has no metadata to commit.
//!
//! [`Wal`] is the writer and has a single owner. [`WalReader`]s read entries concurrently.
//! [`Wal::open`] recovers the hard states, truncation points, births, snapshot installations and
//! tombstones of all groups, and the position of each entry.
//!
//! # Crash recovery
//!
//! A crash preserves a prefix of the appended records that includes everything synced. A record
//! survives only if its frame is complete, is numbered without a gap, and was not discarded by an
//! earlier recovery (`scan`).
//!
//! Every frame carries `durable_upto`, the end of the last frame known to be fsynced when it was
//! written. The highest value found is the watermark. A frame missing at or above the watermark was
//! never acknowledged, and is a torn tail. A frame missing below it is damage: every group that
//! existed is marked [`RecoveredGroup::damaged`], and the mark survives segment recycling. To find
//! the watermark, recovery reads past bad frames to the end of every segment. An idle log soon
//! writes an empty frame to advance the watermark.
//!
//! No frame covers the last sync, so three more safeguards protect the end of the log. The owner
//! records each sync in a file beside the log (`watermark`). A file that is shorter than it was made is
//! damage (`scan`). A single flipped bit is corrected (`flip`). Other damage to the last sync looks
//! like a torn tail only if a power cut has also taken the recorded watermark.
//!
//! A failed fsync is fatal. The writer rejects all later calls, and leaves a marker file that makes
//! the next recovery treat every group as damaged.
//!
//! No other error is fatal. Running out of file descriptors, memory or space, in a write or in a
//! sync, does not affect acknowledged data. The batch is either rejected or kept in memory until a
//! later sync writes it (`tail`). A spare segment holds only zeros, so a failed sync of one is
//! simply retried.
//!
//! # Invariants
//!
//! Sharing one log requires nine invariants. Those that this crate enforces are tested by crashing
//! at every I/O operation in every mode of `SimEnv` (`tests/wal/crash.rs`). The others are tested
//! in the same way on the log and tree together (`store/engine/tests/engine/groups.rs`, called
//! *groups* here) and on a whole cluster (the simulator in `tests`).
//!
//! 1. **Every batch that applies entries advances that group's applied index in the same memtable;
//!    nothing else writes region data.** `Engine::write` asserts this. After every crash, *groups*
//!    compares the data at each group's flushed index with a model.
//! 2. **A batch goes into one memtable, and memtables are flushed in order, so the durable tree is
//!    a prefix of the apply order across all groups.** Tested by `check_prefix` in *groups*. (An
//!    ingest is durable immediately, and may overtake memtables that do not overlap its range.)
//! 3. **The log is truncated only up to the flushed applied index; a slow or idle group forces a
//!    flush instead of growing the log without bound.** `Engine::maintain` enforces this. Tested by
//!    *groups*, whose replay would otherwise miss entries, and by
//!    `limits::an_idle_group_does_not_pin_old_segments`.
//! 4. **The creation and destruction of groups are records in this log, synced before any message
//!    or response that reveals them.** `crash` tests that the records survive. The simulator checks
//!    that a replica releases its effects only after the sync.
//! 5. **Snapshot installation is ordered with writes: sync `Installing`, drop and ingest in one
//!    version edit, then append `Installed`. A crash in between repeats the installation.**
//!    `Engine::install` asserts that the record exists, and *groups* crashes during installations.
//! 6. **A memtable is flushed only when the local log is durable past every entry in it.**
//!    `Engine::write` and `Job::run` assert this. `Engine::open` reports a tree that is ahead of
//!    its log as damage, and no crash in *groups* may cause that.
//! 7. **During replay a child waits for its parent's split, and a merge target waits for its
//!    source. A source's log is retained until the merge is flushed.** `tinykv-replica` enforces
//!    and tests this, using the births recorded here.
//! 8. **Dropping or ingesting a range first flushes every memtable that overlaps it, and a range is
//!    reused only after its drop is durable.** `Lsm::ingest` enforces this. *groups* destroys
//!    groups and reuses their ranges, crashing in between.
//! 9. **Before a segment is recycled, its live records are copied forward and synced.** `maintain`
//!    enforces the order. `crash` tests it with segments small enough that most traces recycle
//!    some.
//!
//! # Not supported
//!
//! Frames are neither compressed nor encrypted. A log cannot be shared between processes or read as
//! a stream (change feeds read entries by group).

mod check;
mod codec;
mod encoding;
mod error;
mod flip;
mod frame;
mod index;
mod maintain;
mod options;
mod parts;
mod position;
mod reader;
mod record;
mod recover;
mod recovered;
mod runs;
mod scan;
mod segment;
mod size;
mod spill;
mod stored;
mod tail;
mod verify;
mod watermark;
mod writer;

#[cfg(any(test, feature = "fuzzing"))]
pub mod fuzzing;
#[cfg(test)]
mod tests;

pub use encoding::BatchEncoding;
pub use error::{ReadError, WalError};
pub use options::WalOptions;
pub use position::Position;
pub use reader::{Extent, WalReader};
pub use record::{Batch, Record};
pub use recovered::{Damage, Recovered, RecoveredGroup};
pub use segment::SpareFile;
pub use spill::Spill;
pub use verify::VerifiedSegment;
pub use writer::{DetachedSync, Maintenance, Wal, WalStatus};
