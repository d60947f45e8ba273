//! Continuous backups: the format of an archive, and the coordination of its writer and its standbys.
//!
//! Each region records its engine writes in a journal. Once a second, a short pause yields a *cut*: one
//! log position for each region. Every few seconds, the records up to the newest cut become a *batch*. A
//! *base* is a copy of all engine records, whose mixed ages the following batches repair. A standby
//! replays a base and the batches, and the usual recovery of locks finishes its transactions.
//!
//! Data moves only between the stores and the archive. The coordinator sends each step to all stores,
//! which execute it for the regions that they lead, until their responses cover all keys. The stores'
//! side is in `store/server/src/archive`.
//!
//! # Format
//!
//! | name | contents |
//! | --- | --- |
//! | `TINYKV` | the format, the cluster's id, and whether the archive is encrypted |
//! | `batches/N` | a `Batch` of `proto/tinykv/archive.proto` |
//! | `changes/N-SHA256` | the segments of batch N |
//! | `bases/AFTER-USABLE-TIMESTAMP-BYTES` | a `Base`; see [`BaseName`] |
//! | `data/SHA256` | the segments of bases, which share unchanged files |
//! | `unfinished` | the `Base` in progress |
//! | `gaps/NAME` | empty; the batch or base is damaged, or the batch begins a series |
//! | `fences/` | see [`Fence`] |
//! | `left/SERIES` | empty; the primary has stopped archiving after this series |
//! | `restores/ID/` | the temporary backup of a restore |
//! | `damaged/`, `locks/` | as for backups |
//!
//! Files are compressed with zstd, and then encrypted if there is a key. A message follows the SHA-256
//! of its stored bytes. Segments hold the state machine's records, which later releases must keep reading.
//!
//! # Invariants
//!
//! * A batch is created only if absent, from cuts taken after its predecessor was read. Two coordinators
//!   thus cannot fork an archive, and the batch of a promotion ends it (B10).
//! * A promotion claims to have stopped the old primary only after its acknowledgement, or its seal (B11).
//! * A batch names the last cut before it, and no cut counts a store that has gone back in time (B12).
//! * Records are trimmed only after their batch exists.
//! * A gap is marked before the batch that follows it exists (B8).
//! * A standby records the cut that it is heading for before any region moves (B7).

mod catalog;
mod fence;
mod files;
mod history;
mod offers;
pub mod periods;
pub mod ranges;
mod search;
mod segments;
mod verification;

mod coordinator;
mod cut;
mod host;
pub mod orders;
mod primary;
mod round;
mod standby;
mod sweep;

pub use catalog::{BaseName, Catalog, Window};
pub use coordinator::Coordinator;
pub use fence::Fence;
pub use files::Archive;
pub use history::Witnessed;
pub use host::{Host, Lock, Timing};
pub use offers::Offer;
pub use search::{Moment, RestorePoint};
pub use segments::SegmentWriter;
pub use verification::Findings;
