//! The shell of a TinyKV process: settings, logging, memory, identity, ports and security.
//!
//! A process reads its [`settings`], divides its [`memory`] and [`descriptors`], and opens its data
//! directory ([`identity`], [`version`]). The [`server`] serves its gRPC services and its [`pages`] on
//! one port, within the limits of [`connections`] and the grants of [`security`], until [`process`]
//! requests a stop. Every thread and task has an owner ([`spawn`]), and a [`failure`] ends the process
//! with one sentence and a documented exit code.
//!
//! The crate depends on neither Raft nor the storage engine, so a server for a further protocol needs
//! only this crate and `tinykv-client`.

pub mod accept;
mod cgroup;
pub mod clones;
pub mod connections;
pub mod cpu;
pub mod descriptors;
pub mod ending;
pub mod failure;
pub mod grpc_timeout;
pub mod huge_pages;
pub mod identity;
pub mod logging;
pub mod memory;
pub mod pages;
pub mod probes;
pub mod process;
pub mod program;
pub mod reachable;
pub mod resources;
pub mod security;
pub mod server;
pub mod settings;
pub mod spawn;
pub mod version;

#[cfg(test)]
use tinykv_test_environment as _;
