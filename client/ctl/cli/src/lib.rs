//! The commands of `tinykv-ctl`, the tool for operators. They take the form noun, then verb. Keys
//! are printed in readable form, and output is a table on a terminal or JSON in a pipe. The exit
//! code is 0 on success, 1 for a refusal, a missing item or wrong usage, and 2 if the cluster is
//! unreachable.
//!
//! The commands are thin wrappers. Data goes through `tinykv-client` and its single retry loop.
//! Cluster state comes from the placement driver's status service in one response (`status`).
//! Region changes, such as `region split` and `region move`, are submitted once to the placement
//! leader, and `--wait` follows them to completion. `playground` starts each role as a child
//! process of this binary.

mod authority;
mod bench;
mod build_profile;
mod command;
mod playground;
mod probes;
mod processes;
mod protection;
mod region_ref;
mod status;
mod store_ref;

use std::ffi::OsString;
use std::process::ExitCode;

use tinykv_console::{failure, output};

use command::keys::lock::guard;

/// Runs the command line and returns the exit code of the process.
pub fn main(arguments: Vec<OsString>) -> ExitCode {
    exit_on_panic();
    if arguments.get(1).is_some_and(|it| it == guard::SUBCOMMAND) {
        return guard::main();
    }
    let cli = match command::Cli::read(&arguments) {
        Ok(cli) => cli,
        Err(error) => {
            // `--help` and `--version` exit with 0. A failure to print cannot be reported.
            match command::hint(&error) {
                Some(hint) => output::print_note(&hint),
                None => drop(error.print()),
            }
            return ExitCode::from(u8::from(error.use_stderr()));
        }
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    let result = match runtime {
        Ok(runtime) => {
            let result = runtime.block_on(cli.run());
            // A request to a lost file server never ends.
            runtime.shutdown_timeout(std::time::Duration::from_secs(1));
            result
        }
        Err(error) => Err(failure::Failure::Refused(format!("cannot start: {error}"))),
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !matches!(failure, failure::Failure::Quiet | failure::Failure::Exit(_)) {
                output::print_note(&format!("tinykv-ctl: {failure}"));
            }
            ExitCode::from(failure.exit_code())
        }
    }
}

/// Gives a panic Rust's usual exit code. A release would otherwise abort, and could leave secrets in a core
/// dump.
fn exit_on_panic() {
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        print(panic);
        std::process::exit(101);
    }));
}
