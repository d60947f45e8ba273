//! The tests on real processes that plain `cargo test` runs: at least one for each feature that the README
//! lists. The program `cluster` has the others.

mod command_line;
mod jobs;
mod kill9;
mod operations;
mod protocols;
mod scaling;
mod standby;
mod tikv_python;
mod transactions;
mod typed;
mod watch_client;

use std::path::Path;

use tinykv_harness::fixtures::{TIME_LIMIT, within_limit};
use tinykv_test_environment as _;

/// Returns the program that runs every role and the command-line tool.
fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_role"))
}
