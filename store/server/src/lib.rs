//! The TinyKV store. It holds region replicas, serves TiKV's API and TinyKV's own, and executes the
//! placement driver's orders.
//!
//! # Modules, from the core outwards
//!
//! * [`space`], and the crate [`command`] with its [`value`]s: the byte encodings of keys, values
//!   and commands. Only `tinykv-keys` encodes and compares keys and bounds.
//! * [`machine`]: applies commands. Pure; runs under the driver of `tinykv-replica`.
//! * [`limits`], [`checks`], [`outcome`]: request validation and the errors returned to clients.
//!   Pure.
//! * [`raw`]: turns raw requests into commands and snapshots into responses. [`versions`]: serves
//!   transactional reads, using the rules in `tinykv-transaction`.
//! * [`admission`], [`service`]: serve client calls. Wire messages go no further than this layer.
//! * `raw_locks`: cross-region transactions on raw keys.
//! * `own_regions`: gives the Redis server, `tinykv-redis`, access to its own store's regions.
//! * `activity`: latencies, the slow log and traces of calls. `watchers`: streams of the writes to
//!   a range.
//! * `backups`, `cloning`: coordinate and schedule backups; create the directories of clones.
//! * [`check`]: verifies that all replicas of a region hold the same data.
//! * [`expiry`]: removes expired values from disk.
//! * [`splitting`], [`load_split`]: split the regions that this store leads, on request, by size or
//!   by load.
//! * [`bootstrap`], [`placement`], [`reporting`]: communicate with the placement driver in both
//!   directions.
//! * [`platform`]: the runtime for the service, reporting and splitting, in a process or in the
//!   simulator.
//! * [`offline`]: reads a stopped store's data directory.
//! * [`config`] and [`main()`]: the store process.
//!
//! # Invariants
//!
//! * A write is decided at apply time from state that all replicas share, never from a clock, a
//!   setting or a read at proposal time.
//! * A value expires once the region's replicated time reaches its expiry, and no reader sees it
//!   expire earlier. A reader whose own clock is ahead first advances the region's time.
//! * A read is served from a snapshot, taken either before the lease is checked or after a
//!   confirmed read index is applied. In both cases, epoch and range are checked after the
//!   snapshot.
//! * A refused request was not applied and never will be. A request that may have been applied is
//!   reported as undetermined. Nothing is proposed after the client's deadline.
//! * The bytes of commands in flight ([`tinykv_process::memory::Shares`]) and the sizes of keys,
//!   values, commands and responses ([`limits`]) are limited. At a limit, requests wait briefly and
//!   are then refused.

mod backup;
pub mod context;
mod feed;
pub mod mvcc;
pub mod process;
pub mod raw;
pub mod regions;
pub mod serve;

pub use process::{main, run};
pub use tinykv_process::memory::{BUDGET_MIN as MEMORY_MIN, system_budget};
pub use tinykv_process::settings::VERSION;
