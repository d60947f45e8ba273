//! `lab`: TinyKV's benchmarks and long runs, one subcommand each. `cargo test` does not build it.
//!
//! Subcommands that start clusters run the `tinykv-ctl` beside this program, so they measure the
//! program that users run. Build both with `cargo build --release -p tinykv-ctl -p tinykv-lab`.

#[cfg(feature = "mutants")]
mod bank;
mod budget;
mod child;
mod command;
#[cfg(feature = "compare")]
mod compare;
mod etcd;
mod floor;
mod instructions;
pub mod ledger;
mod processes;
mod program;
mod scheduler;
mod sizes;
mod soak;
mod stalls;
mod watch;

use std::process::ExitCode;

use clap::Parser;
// Needed only for its features; see Cargo.toml.
use tinykv_ctl as _;

/// The commit recorded in the ledger. This program may be older than the checkout in which it runs.
const BUILT_FROM: Option<&str> = Some(tinykv_build_id::COMMIT);

fn main() -> ExitCode {
    command::Command::parse().run()
}
