//! The Redis protocol server, for Redis client libraries, `redis-cli` and telnet.
//!
//! Any store serves any key. A command becomes a call to `tinykv-client`, which finds the leaders,
//! follows splits and moves, and reports the outcome accurately. Commands operate on raw keys
//! without a keyspace, so `tinykv-ctl get` and TiKV's raw clients can read the values that
//! `redis-cli` sets. A point read that this store can answer without waiting bypasses the client,
//! through [`LocalReads`].
//!
//! All other commands on keys, except a lone `GET` or `SET`, are [`units`], which the leaders execute.
//!
//! # Layers
//!
//! Each imports only from those before it, which `.ci/module_order.py` checks.
//!
//! 1. `limits`, and `protocol`, which parses bytes into commands.
//! 2. [`pubsub`] delivers messages to the subscribers of all stores.
//! 3. `cluster` sends units, and reads databases and stored scripts. `clients` knows this store's connections.
//!    [`discovery`] names a ready store to Sentinel and cluster-mode clients.
//! 4. `notifications` reports the changes and expiries of keys to this store's subscribers.
//! 5. `plan` turns a command's words into a reply or a call, without I/O.
//! 6. `execute` authorizes and executes calls.
//! 7. `connection` serves one socket, and orders its commands and replies.
//! 8. `server` accepts connections.
//!
//! The command table and the reply type are those of [`tinykv_types`].
//!
//! # Guarantees
//!
//! * Replies mean the same as in the other interfaces. Success means that the write is durable on a
//!   majority, and `-UNDETERMINED` that its outcome is unknown. `-PARTIAL` means that a command which is
//!   never atomic, such as an `EXEC` with a flush, has stopped halfway. Any other error means that nothing
//!   was changed. The connection stays usable after each of them. The server resends only units, which
//!   still run once.
//! * Commands, `EXEC` and scripts are atomic and linearizable. A write uses one log entry, or locks if its
//!   keys span several regions. A read of several regions is validated, and takes locks only after a
//!   conflict. Each `SCAN` reply is a snapshot, and every key that exists throughout the scan is returned
//!   exactly once.
//! * A connection's commands take effect in order, and their replies are sent in that order. They fail
//!   one by one.
//! * Memory is allocated only for bytes received, never for an announced length. See `limits` for
//!   the behavior at each limit.

mod limits;

mod protocol;

pub mod pubsub;

mod clients;
mod cluster;
pub mod discovery;

mod notifications;

mod plan;

mod execute;

mod connection;

mod server;

pub use cluster::clock::Clock;
pub use cluster::functions;
pub use cluster::units;
#[doc(hidden)]
pub use connection::simulated::SimulatedServer;
pub use execute::flush::FlushableDatabases;
pub use execute::local::{Freshness, LocalReads, RegionVersion, ReplicaPosition, WouldWait};
pub use execute::{ClusterSettings, ServerParts};
pub use server::{Listener, RespServer};
