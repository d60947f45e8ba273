//! The `tinykv-placement` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    tinykv_process::program::set_version(tinykv_build_id::VERSION);
    tinykv_placement::main(std::env::args_os().collect())
}
