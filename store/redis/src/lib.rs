//! The Redis protocol server, for Redis client libraries, `redis-cli` and telnet.
//!
//! Any store serves any key. A command becomes a call to `tinykv-client`, which finds the leaders,
//! follows splits and moves, and reports the outcome accurately. Commands operate on raw keys
//! without a keyspace, so `tinykv-ctl get` and TiKV's raw clients can read the values that
//! `redis-cli` sets. A point read that this store can answer without waiting bypasses the client,
//! through [`LocalReads`].
//!
//! All commands on keys but plain reads and puts are [`units`], which the leaders execute.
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
//!   majority, `-UNDETERMINED` that its outcome is unknown, and `-PARTIAL` that only some keys were
//!   written. Any other error means that nothing was changed. The connection stays usable after
//!   each of them. The server resends only units, which still run once.
//! * Single commands are linearizable. Unlike in Redis, `MSET`, `MGET`, `DEL` and `EXISTS` are
//!   by default atomic only within each region, and their error reports how much was applied. `EXEC`,
//!   scripts and other units are atomic: they use one log entry, or locks if the keys span
//!   several regions. Each `SCAN` reply is a snapshot, and every key that exists throughout the
//!   scan is returned exactly once.
//! * Replies are sent in command order, and each is the same as if the connection's commands had
//!   run sequentially. Pipelined plain reads and puts of different keys run concurrently, so another
//!   connection may observe the later one first. Nothing overtakes a unit or is overtaken by one.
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
