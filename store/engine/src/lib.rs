//! The storage engine: a write-ahead log (`tinykv-wal`) and an LSM tree (`tinykv-lsm`) that are
//! opened and recovered together and kept consistent.
//!
//! The tree has no write-ahead log of its own. Entries that were applied but not flushed are
//! replayed from the log after a restart. `tinykv-wal` documents the nine invariants that this
//! requires. This crate enforces those that involve both the log and the tree:
//!
//! * Every batch written to the tree advances a group's applied index, and never beyond the durable
//!   end of the local log ([`Engine::write`], [`Job::run`]; invariants 1, 2 and 6).
//! * The log is truncated only up to the *flushed* applied index. When a slow or idle group pins
//!   the oldest segment, the engine requests a flush ([`Engine::maintain`]; invariant 3).
//! * A snapshot is ingested only after its `Installing` record is durable, and is ingested again
//!   after a crash that precedes `Installed` ([`Engine::install`]; invariants 5 and 8).
//!
//! The engine has two users. In a cluster store, replicas write the log and apply its entries. In
//! [`Standalone`], this crate's single-node store, the log holds one local group and there is no
//! consensus.
//!
//! # An embedded store
//!
//! ```
//! use tinykv_engine::{Direction, Durability, Standalone, StandaloneOptions, WriteBatch};
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let dir = tempfile::tempdir()?;
//! let store = Standalone::open_dir(dir.path(), StandaloneOptions::small())?;
//!
//! store.put("apple", "red", Durability::Synced)?;
//! store.put("banana", "yellow", Durability::Buffered)?;
//! let mut batch = WriteBatch::new();
//! batch.put("cherry", "dark red").delete("apple");
//! store.write(batch, Durability::Synced)?;
//!
//! assert_eq!(store.get(b"apple")?, None);
//! assert_eq!(store.get(b"banana")?.as_deref(), Some(&b"yellow"[..]));
//! let all: Vec<_> = store
//!     .scan(b"", b"", Direction::Forward)?
//!     .collect::<Result<_, _>>()?;
//! assert_eq!(all.len(), 2);
//! assert_eq!(&all[0].0[..], b"banana");
//!
//! store.close()?;
//! drop(store);
//! let store = Standalone::open_dir(dir.path(), StandaloneOptions::small())?;
//! assert_eq!(store.get(b"cherry")?.as_deref(), Some(&b"dark red"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! This crate re-exports the types that such a program needs from the lower crates, so it is the
//! only dependency required.

mod engine;
mod error;
mod job;
mod maintenance;
mod open;
mod options;
mod standalone;

pub use engine::Engine;
pub use error::{EngineError, ErrorKind};
pub use job::Job;
pub use maintenance::Maintenance;
pub use open::{GroupRecovery, Recovery};
pub use options::{EngineOptions, StandaloneOptions};
pub use standalone::{Direction, Durability, Scan, Standalone, StandaloneSnapshot};

pub use bytes::Bytes;
pub use tinykv_env::{Env, OsEnv};
pub use tinykv_lsm::{
    CompactionFilter, Compression, DeadlineState, LevelStatistics, LsmError, LsmOptions,
    Statistics, WriteBatch,
};
pub use tinykv_wal::{ReadError, WalError, WalOptions};
