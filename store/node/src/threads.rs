//! The threads of a node, and the queues between them.
//!
//! A `shard_thread` owns Raft groups and receives their events through its `inbox`; `shards` and
//! `shard_map` route an event to the right one, and its `balancer` passes groups to other shards. It
//! passes log records through the `wal_queue` to the `wal_thread`, and disk reads as `jobs` to the
//! pool. `maintenance` flushes and compacts. The `throttle` rejects work while the log or the engine
//! is behind.

pub(crate) mod balancer;
pub(crate) mod inbox;
pub(crate) mod jobs;
pub(crate) mod maintenance;
pub(crate) mod replies;
pub(crate) mod shard_health;
pub(crate) mod shard_map;
pub(crate) mod shard_thread;
pub(crate) mod shards;
pub(crate) mod throttle;
pub(crate) mod waiters;
pub(crate) mod wal_queue;
pub(crate) mod wal_thread;
