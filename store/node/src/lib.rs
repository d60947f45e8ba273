//! The I/O shell of a process: threads, sockets, clocks and files, shared by `tinykv-store` and
//! `tinykv-placement`.
//!
//! The crates below this one are pure or do I/O through `tinykv-env`; this crate connects them to
//! the operating system. A process reads its [`settings`], opens its data directory ([`identity`])
//! and [`storage`], and starts a [`node`]. It adds its services to the node's own
//! ([`transport::PeerService`]) and to the [`pages`]. The [`server`] serves them all on one port
//! until [`process`] requests a stop.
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
pub mod storage;

pub mod checksum;
pub mod directory;
pub mod flushed;
pub mod handle;
pub mod hooks;
pub mod leader_priority;
pub mod lease;
pub mod metrics;
pub mod node;
pub mod pool;
pub mod scrape;
pub mod slowness;
pub mod timeline;
pub mod traffic;
pub mod transport;

mod examine;
pub mod fatal_errors;
mod inbox;
mod install;
mod jobs;
mod maintenance;
mod moment;

mod reserve;
mod shard_health;
mod shard_map;
mod shard_thread;
mod shards;
mod spare_segment;
mod throttle;
mod waiters;
mod wal_queue;
mod wal_thread;
