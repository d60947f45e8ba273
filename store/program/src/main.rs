//! The `tinykv-store` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    tinykv_process::program::set_version(tinykv_build_id::VERSION);
    tinykv_store::main(std::env::args_os().collect())
}
