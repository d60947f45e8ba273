//! The store of TinyKV: keeps replicas of regions, answers TiKV's calls and its own, does what
//! the placement driver orders.
//!
//! # From the core outwards
//!
//! * [`space`], and the crate [`command`] with its [`value`]s: keys, values and commands as bytes. Keys
//!   and bounds are encoded and compared by `tinykv-keys` alone.
//! * [`machine`]: what commands do. Pure; runs under the driver of `tinykv-replica`.
//! * [`limits`], [`checks`], [`outcome`]: what is refused, and what an asker is told then. Pure.
//! * [`raw`]: requests become commands, snapshots become answers. [`versions`]: the same answers for
//!   transactions, which `tinykv-transaction` decides about.
//! * [`admission`], [`service`]: the calls of clients. Messages of the wire stop here.
//! * `raw_locks`: transactions on raw keys of several regions.
//! * `own_regions`: what the server for Redis's clients, `tinykv-redis`, is told by its own store.
//! * `activity`: latencies, the slow log and traces of calls. `watchers`: streams of the writes to a range.
//! * `backups`, `cloning`: the coordination of backups and their schedule; the directories of clones.
//! * [`check`]: whether all replicas of a region hold the same.
//! * [`expiry`]: expired values leave the disk.
//! * [`splitting`], [`load_split`]: regions led here are cut, when asked to, when they are large, or
//!   when they are busy.
//! * [`bootstrap`], [`placement`], [`reporting`]: the link to the placement driver, both ways.
//! * [`platform`]: what service, reporting and splitting run on, in a process or in the simulator.
//! * [`offline`]: reading the data directory of a store that does not run.
//! * [`config`] and [`main()`]: a process of it.
//!
//! # What holds
//!
//! * A write is decided when it is applied, from what all replicas share: never from a clock, a
//!   setting or a read at propose.
//! * A value is gone once the region's replicated time has reached its expiry, and for nobody
//!   earlier: a reader whose own clock is ahead moves the region's time first.
//! * A read is served from a snapshot: taken before the lease is checked that it rests on, or after
//!   a confirmed index is applied. Epoch and range are checked after the snapshot either way.
//! * What is refused was not applied and never will be; what may have been applied is told as
//!   undetermined, and nothing is proposed after the asker's deadline.
//! * Limits: bytes of commands under way ([`tinykv_node::memory::Shares`]), of keys, values,
//!   commands and answers ([`limits`]); above, requests wait shortly and are then refused.

pub use tinykv_command::{self as command, value};

pub mod limits;
pub mod space;

pub mod machine;

pub mod admission;
pub mod checks;
pub mod clock;
pub mod collect;
pub mod commits;
pub mod deadlocks;
pub mod lock_waits;
pub mod long_reads;
pub mod outcome;
pub mod raw;
mod raw_locks;
pub mod service;
pub mod timestamps;
pub mod versions;

mod own_regions;

pub mod load_split;
pub mod splitting;

pub mod bootstrap;
pub mod placement;
pub mod platform;
pub mod reporting;

mod activity;
mod backups;
pub mod check;
mod cloning;
pub mod expiry;
pub mod probe;
mod watchers;

pub mod offline;

pub mod config;
mod run;

pub use run::{main, run};
pub use tinykv_node::memory::{BUDGET_MIN as MEMORY_MIN, system_budget};
pub use tinykv_node::settings::VERSION;
