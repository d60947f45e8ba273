//! The `tinykv-placement` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    tinykv_placement::main(std::env::args_os().collect())
}
