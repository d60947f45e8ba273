//! The `tinykv-store` binary.

use std::process::ExitCode;

fn main() -> ExitCode {
    tinykv_store::main(std::env::args_os().collect())
}
