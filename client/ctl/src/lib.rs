//! The program `tinykv-ctl`: the commands of [`tinykv_cli`], and the servers that a playground runs.
//!
//! A hidden subcommand selects a server before the command line is parsed, so that each role has its own
//! flags and help.

use std::ffi::OsString;
use std::process::ExitCode;

/// Runs the role or the command that `arguments` name, and returns the exit code of the process.
pub fn main(mut arguments: Vec<OsString>) -> ExitCode {
    tinykv_process::program::set_version(tinykv_build_id::VERSION);
    let (name, server): (_, fn(_) -> _) = match arguments.get(1).and_then(|it| it.to_str()) {
        Some("role-placement") => ("tinykv-placement", tinykv_placement::main),
        Some("role-store") => ("tinykv-store", tinykv_store::main),
        _ => return tinykv_cli::main(arguments),
    };
    arguments.splice(..2, [name.into()]);
    server(arguments)
}
