//! A node runs replicas on real threads, sockets and files, for `tinykv-store` and `tinykv-placement`.
//!
//! The crates below this one are pure or do I/O through `tinykv-env`. A process opens its [`storage`]
//! and starts a [`node`], which runs the `threads` and the [`transport`] to other nodes. Services use
//! the node through its [`handle`], read the state of its [`regions`], and block on its [`pool`]. The
//! process learns of events through [`hooks`], and exports the [`metrics`] with [`scrape`]. Settings,
//! ports and security are in `tinykv-process`.
//!
//! # Threads of a node
//!
//! * **Shard threads** own the Raft groups. Each drains a bounded inbox, runs the pure
//!   [`tinykv_replica::Shard`] and executes its effects in order. They never wait for the disk or
//!   for a lock that is held across I/O.
//! * **The log thread** owns the log's writer. It does one write and one sync for the records of
//!   all shards, sends the messages that depend on them, then notifies the shards.
//! * **Maintenance threads** run the engine's flushes and compactions and report what is durable.
//! * **The pool** reads from disk for parked groups and for services, and installs snapshots.
//! * **tokio tasks** handle the connections.
//!
//! # Invariants
//!
//! * A message that promises durability is never sent before the sync it depends on (D1). Such
//!   messages travel to the log thread together with their records.
//! * A failed sync leaves a marker for the next start and terminates the process with exit code 74
//!   (D4).
//! * Every request is answered exactly once, even during shutdown.
//! * A lease is revoked before anything that depends on its absence is sent (C2).
//! * A peer's cluster, store, incarnation and start number are verified before its messages are
//!   processed (M12).

pub mod options;
pub mod regions;
pub mod storage;
mod threads;

pub mod convert;
pub mod handle;
pub mod hooks;
pub mod metrics;
pub mod node;
pub mod pool;
pub mod readiness;
pub mod resources;
pub mod scrape;
pub mod transport;

mod examine;
