//! Runs a subcommand's work and reports its result.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use serde::Serialize;

use crate::ledger;

/// Returns the path of the `tinykv-ctl` next to this program, which runs every role of a cluster.
///
/// # Errors
/// `tinykv-ctl` has not been built.
pub(crate) fn ctl() -> Result<PathBuf, String> {
    let lab = std::env::current_exe().map_err(|error| error.to_string())?;
    let ctl = lab.with_file_name("tinykv-ctl");
    if ctl.exists() {
        Ok(ctl)
    } else {
        Err(format!(
            "{} is missing; build both programs with `-p tinykv-ctl -p tinykv-lab`",
            ctl.display()
        ))
    }
}

/// Returns `given` as an absolute path, or by default the `tinykv-ctl` next to this program.
///
/// # Errors
/// The file does not exist.
pub(crate) fn ctl_or(given: Option<&Path>) -> Result<PathBuf, String> {
    given.map_or_else(ctl, |path| {
        let absolute = path.canonicalize();
        absolute.map_err(|error| format!("{}: {error}", path.display()))
    })
}

/// Runs a subcommand's future to completion, prints any error, and returns the exit code.
pub(crate) fn run(work: impl Future<Output = Result<(), String>>) -> ExitCode {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    exit_code(match runtime {
        Ok(runtime) => runtime.block_on(work),
        Err(error) => Err(error.to_string()),
    })
}

/// Converts a result to an exit code, and prints the error if there is one.
pub(crate) fn exit_code(result: Result<(), String>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            println!("FAILED: {problem}");
            ExitCode::FAILURE
        }
    }
}

/// Prints the results of a run, and appends them to `ledger` if it is given.
///
/// # Errors
/// The ledger cannot be written.
pub(crate) fn report_results<T: Serialize>(
    kind: &str,
    report: &T,
    ledger: Option<&Path>,
) -> Result<(), String> {
    let figures = serde_json::to_value(report).map_err(|error| error.to_string())?;
    println!("{kind}: {figures:#}");
    match ledger {
        Some(path) => ledger::append(path, kind, &figures).map_err(|error| error.to_string()),
        None => Ok(()),
    }
}

/// Checks a bound on a latency or a rate. Such bounds are checked here and not in tests, because they
/// hold only on a machine without other load.
///
/// # Errors
/// The bound does not hold.
pub(crate) fn require(holds: bool, bound: &str) -> Result<(), String> {
    if holds {
        Ok(())
    } else {
        Err(format!("this bound was missed: {bound}"))
    }
}
