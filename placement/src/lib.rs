//! The placement driver: it knows every store and region, hands out ids and timestamps, and has
//! every region brought to its replica count.
//!
//! # Map
//!
//! Pure, without clock or I/O: [`state`] (what the group replicates), [`view`] (what its leader
//! hears), [`schedule`] (what it decides), [`coordinator`] (what it makes of heartbeats, operators by hand and
//! time), [`timestamps`] and [`ids`] (what it hands out), [`deadlocks`] (which transactions wait for each other), [`readiness`] (who knows a newer cluster
//! version), [`convert`] (all that as messages), [`problems`] (what is wrong), `monitor` (the last hour).
//!
//! A member is the [`core`]: `leader_loop` begins and ends leaderships, plans, and hands things out;
//! `registration`, `known_members` and `member_clients` are how members know each other, `membership` and
//! `joining` how they come and go; `service` answers calls. All of it runs on a `platform`.
//!
//! Around it: [`machine`] puts the state under the replication driver; `pages` is HTTP with the dashboard; [`config`] and
//! [`process`] make a process of it.
//!
//! # Invariants
//!
//! * Nothing is answered from the view, and no timestamp is served, unless the lease of the same
//!   term holds at that moment (M9).
//! * Ids are never reused and rise in the order in which they are handed out, from leader to leader
//!   (M7, M9).
//! * A route is shown only once the entry that brought it is applied; an older epoch or a deposed
//!   leader never takes the place of a newer one (M1, M8).
//! * No order takes away a voter that is needed (M10).
//! * A store is who it registered as, or refused; a member of the group itself likewise, and it
//!   takes part only once it knows all the others (D9).

pub mod config;
pub mod convert;
pub mod coordinator;
pub mod core;
pub mod deadlocks;
pub mod ids;
pub mod machine;
pub mod membership;
pub mod problems;
pub mod process;
pub mod readiness;
pub mod schedule;
pub mod state;
pub mod timestamps;
pub mod view;

mod cloning;
mod group;
mod joining;
mod known_members;
mod leader_loop;
mod leadership;
mod member_clients;
mod monitor;
mod pages;
mod platform;
mod registration;
mod resolver;
mod service;

use std::ffi::OsString;
use std::process::ExitCode;

/// Runs the process: settings from `arguments` (program name first), environment and file; serves
/// until SIGTERM or SIGINT.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    tinykv_node::process::run::<config::Args, _>(arguments, |args| &args.common, process::run)
}
