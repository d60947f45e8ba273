//! Backups: their files, the place where they are kept, and the coordination of backup and restore.
//!
//! Data moves between stores and the [`Place`] alone. A coordinator only tells leaders which range or file is next:
//! a store for [`Job`], `tinykv-ctl` for [`Restore`]. The stores' half is `store/server/src/service/backup`.
//!
//! # Format 1
//!
//! | name | contents |
//! | --- | --- |
//! | `TINYKV` | the id of the cluster whose backups these are |
//! | `data/SHA256` | `Blocks` of `proto/tinykv/backup.proto`; named by its contents |
//! | `backups/ID` | the line `tinykv backup FORMAT SHA256`, then a `Manifest` |
//! | `unfinished` | the same for the parts that an interrupted backup has done |
//! | `verified/ID` | empty; the backup was restored and compared |
//! | `damaged/SHA256` | empty; the file of that name was found damaged, unless it was written again since |
//! | `locks/…` | empty; a backup, a restore or a removal is under way |
//!
//! Files hold users' keys and values and nothing of the engine, so its formats can change freely.
//!
//! # What holds
//!
//! * A manifest is written last, after all its files were seen in the place (B1).
//! * Files are removed only while no backup or restore runs, and only if all manifests can be read.
//! * Transactional keys are as of one timestamp, raw keys as of one snapshot for each region (B2).
//!
//! # Left out
//!
//! Old versions, users, grants and settings; encryption, which is up to the storage.

mod error;
pub mod file;
pub mod manifest;

#[cfg(feature = "cloud")]
mod cloud;
mod damage;
mod lock;
mod place;
mod prune;

mod cluster;
mod job;
mod moment;
mod restore;

#[cfg(test)]
mod tests;

pub use cluster::Cluster;
pub use error::Error;
pub use job::Job;
pub use moment::Moment;
pub use place::Place;
pub use prune::{Pruned, Removal};
pub use restore::{Pass, Restore, add, contains};

/// A number that no other process draws. Never 0.
pub fn random_id() -> u64 {
    let drawn = ring::rand::generate(&ring::rand::SystemRandom::new());
    u64::from_le_bytes(drawn.expect("the system has randomness").expose()).max(1)
}
