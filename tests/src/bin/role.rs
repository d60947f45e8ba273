//! The program that the tests spawn. It runs any role of a cluster, and the command-line tool.

use std::process::ExitCode;

fn main() -> ExitCode {
    tinykv_ctl::main(std::env::args_os().collect())
}
