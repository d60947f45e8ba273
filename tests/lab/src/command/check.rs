//! `check FILE…` checks recorded histories, which hold one operation per line in the format of
//! `checker`.
//!
//! It prints one line per file. The exit code is 0 if all histories are linearizable, 1 if one is
//! not or cannot be decided, and 2 if a file cannot be read.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;
use tinykv_checker::{self as checker, CheckStats};

/// Checks recorded histories for linearizability.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// History files, in JSON Lines format
    #[arg(required = true)]
    files: Vec<PathBuf>,
}

pub(crate) fn main(args: Args) -> ExitCode {
    let verdicts = args.files.iter().map(|path| check(path)).max();
    ExitCode::from(verdicts.unwrap_or(0))
}

/// Prints the verdict on one file, and returns the exit code for it.
fn check(path: &Path) -> u8 {
    let name = path.display();
    let read = std::fs::read_to_string(path).map_err(|error| error.to_string());
    let history = match read.and_then(|text| checker::parse(&text)) {
        Ok(history) => history,
        Err(problem) => {
            println!("{name}: cannot be read: {problem}");
            return 2;
        }
    };
    match checker::check(&history) {
        Ok(CheckStats {
            keys,
            succeeded,
            unknown,
        }) => {
            println!(
                "{name}: linearizable: {keys} keys, {succeeded} operations answered, {unknown} of unknown fate"
            );
            0
        }
        Err(violation) => {
            println!("{name}: NOT accepted: {violation}");
            1
        }
    }
}
