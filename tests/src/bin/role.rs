//! The program that the tests spawn. It runs any role of a cluster, and the command-line tool.

use std::process::ExitCode;

// Only tests use it, but a development dependency cannot be optional.
#[cfg(feature = "cluster")]
use tikv_client as _;

fn main() -> ExitCode {
    tinykv_ctl::main(std::env::args_os().collect())
}
