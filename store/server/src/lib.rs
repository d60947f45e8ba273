//! The TinyKV store. It holds region replicas, serves TiKV's API and TinyKV's own, and executes the
//! placement driver's orders.
//!
//! # Layers
//!
//! Each folder imports only from the rows below it, and `.ci/check_workspace.py` checks that. The
//! state machine is the crate `tinykv-machine`.
//!
//! | folder | contents |
//! | --- | --- |
//! | [`process`] | settings, startup and shutdown, the gRPC services, the list of background tasks |
//! | [`backup`], [`feed`] | backups, restores and clones; change feeds |
//! | [`archive`] | archives and standbys |
//! | [`units`] | Redis's commands, transactions and scripts |
//! | [`raw`], [`mvcc`] | raw keys, steps and raw transactions; MVCC transactions |
//! | [`regions`] | heartbeats, orders, splits and consistency checks |
//! | [`serve`] | the path of a call: grants, admission, routing, reads and writes |
//! | [`context`] | the platform, the link to placement, and the cluster's state |
//!
//! # Invariants
//!
//! * A write is decided at apply time from state that all replicas share, never from a clock, a
//!   setting or a read at proposal time. The effects of units carry their reads, which apply checks.
//! * A value expires once the region's replicated time reaches its expiry, and no reader sees it
//!   expire earlier. A reader whose own clock is ahead first advances the region's time.
//! * A read is served from a snapshot, taken either after a confirmed commit index is applied or
//!   before a trusted lease is checked. In both cases, epoch and range are checked after the
//!   snapshot.
//! * A refused request was not applied and never will be. A request that may have been applied is
//!   reported as undetermined. Nothing is proposed after the client's deadline.
//! * The bytes of commands in flight ([`tinykv_process::memory::Shares`]) and the sizes of keys,
//!   values, commands and responses ([`tinykv_machine::limits`]) are limited. At a limit, requests wait briefly and
//!   are then refused.

pub mod archive;
pub mod backup;
pub mod context;
pub mod feed;
pub mod mvcc;
pub mod process;
pub mod raw;
pub mod regions;
pub mod serve;
pub mod units;

pub use process::{main, run};
