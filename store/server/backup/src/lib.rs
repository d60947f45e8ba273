//! Backups: the file format, the storage location, and the coordination of backup and restore.
//!
//! Data moves only between the stores and the [`Location`]. A coordinator only assigns the next range
//! or file to each leader. For a [`Job`] the coordinator is a store, and for a [`Restore`] it is
//! `tinykv-ctl`. Both act only through a [`Host`], so the simulator runs them too. The store side is in `store/server/src/backup`.
//!
//! # Format
//!
//! | name | contents |
//! | --- | --- |
//! | `TINYKV` | the id of the cluster that owns these backups, and whether they are encrypted |
//! | `data/SHA256` | `Blocks` of `proto/tinykv/backup.proto`; named by the hash of its contents |
//! | `backups/ID` | the line `tinykv backup FORMAT SHA256`, then a `Manifest` |
//! | `unfinished` | the same format, for the completed parts of an interrupted backup |
//! | `verified/ID` | empty; the backup was restored and compared |
//! | `damaged/SHA256` | empty; the file of that name was found damaged, unless it has been rewritten since |
//! | `locks/…` | empty; a backup, a restore or a removal is in progress |
//!
//! Files contain only users' keys and values and no engine structures, so the engine's formats can
//! change freely. A backup with collections has format 2, a partial one 3, an
//! encrypted one 4, and any other 1. Hashes are those of the stored bytes, after encryption.
//!
//! # Invariants
//!
//! * A manifest is written last, after all its files are confirmed to exist at the location (B1).
//! * Files are removed only while no backup or restore is running, and only if all manifests can be
//!   read.
//! * Transactional keys are read at one timestamp, and raw keys at one moment (B2, B3). Only on request
//!   does each region have its own moment.
//!
//! # Not included
//!
//! Backups omit old versions.

mod encryption;
mod error;
pub mod file;
pub mod manifest;

#[cfg(feature = "cloud")]
mod cloud;
mod damage;
mod location;
mod lock;
mod prune;

mod cluster;
mod cluster_snapshot;
pub mod export;
mod host;
mod job;
mod loss;
mod restore;
mod retry;

#[cfg(test)]
mod tests;

pub use cluster::Cluster;
pub use cluster_snapshot::ClusterSnapshot;
pub use encryption::{KEY_FILE_VAR, Keys};
pub use error::Error;
pub use host::{Host, HostFuture, Region, Runtime, SystemRuntime};
pub use job::Job;
pub use location::{FILE_BYTES_MAX, Location, Restriction};
pub use prune::{Removal, RemovalPlan};
pub use restore::{Pass, Restore, add_tally, contains};

/// Returns a random, nonzero id that is unique across processes in practice.
pub fn random_id() -> u64 {
    let drawn = ring::rand::generate(&ring::rand::SystemRandom::new());
    u64::from_le_bytes(drawn.expect("the system has randomness").expose()).max(1)
}
