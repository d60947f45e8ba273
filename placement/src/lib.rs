//! The placement driver. It tracks all stores and regions, allocates ids and timestamps, and keeps
//! every region at its replica count.
//!
//! # Map
//!
//! These modules are pure, without clock or I/O:
//!
//! * [`state`]: the replicated state.
//! * [`view`]: the leader's view of the cluster, built from heartbeats.
//! * [`schedule`]: scheduling decisions.
//! * [`coordinator`]: the handling of heartbeats, manual operators and timeouts.
//! * [`timestamps`] and [`ids`]: allocation.
//! * [`deadlocks`]: deadlock detection for transactions.
//! * [`readiness`]: the processes' support for newer cluster versions.
//! * `raise`: the automatic raise of a cluster that is too old for this program.
//! * [`convert`]: conversions to and from wire messages.
//! * [`problems`]: detection of cluster problems.
//! * [`feeds`]: the summary of change feeds.
//! * [`integrity`]: the summary of the searches for damage.
//! * [`rules`]: the summary of placement rules.
//! * [`key_spaces`]: the names of regions' bounds.
//! * `monitor`: samples of the last hour.
//!
//! [`core`] assembles a member. `leader_loop` starts and ends leaderships, plans, and allocates ids
//! and timestamps. `members` identifies members to each other, and [`membership`] adds and removes
//! them. `service` handles RPCs. All of these run on a `platform`.
//!
//! [`machine`] connects the state to the replication driver. `pages` serves HTTP, including the
//! dashboard. [`config`] and [`process`] run a member as a process.
//!
//! [`rebuild`] replaces a group that has lost its majority, and `succession` ends the members of an
//! old group or of an older copy.
//!
//! # Invariants
//!
//! * No request is answered from the view, and no timestamp is served, unless a majority has
//!   confirmed the leadership after the request arrived, or a lease that may be trusted is valid (M9).
//! * Ids are never reused and increase in allocation order, even across leader changes (M7, M9).
//! * A route is visible only after its entry is applied. An older epoch or a deposed leader never
//!   replaces a newer one (M1, M8).
//! * No order removes a voter that is needed (M10).
//! * A store or member is rejected unless its identity matches its registration. A member
//!   participates only once it knows all the others (D9).

pub mod config;
pub mod convert;
pub mod coordinator;
pub mod core;
pub mod deadlocks;
pub mod feeds;
pub mod ids;
pub mod integrity;
pub mod key_spaces;
pub mod machine;
mod members;
pub mod membership;
pub mod network;
pub mod problems;
pub mod process;
pub mod readiness;
pub mod rebuild;
pub mod rules;
pub mod schedule;
pub mod state;
pub mod timestamps;
pub mod view;

pub mod archive;
mod cloning;
mod collection;
mod group;
mod leader_loop;
mod leadership;
mod monitor;
mod pages;
mod platform;
mod raise;
mod service;
mod succession;

use std::ffi::OsString;
use std::process::ExitCode;

/// Runs the process until SIGTERM or SIGINT. Settings come from `arguments` (program name first),
/// the environment and the configuration file.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    tinykv_process::process::run::<config::Args, _>(arguments, |args| &args.common, process::run)
}
