//! Prints what a call costs the stores, and checks the limits on those costs.

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, ValueEnum};

use crate::budget::{self, Row, Settings};
use crate::program;

/// Measures the CPU time, context switches, system calls, Raft messages, syncs and allocations of
/// a call. Exits with 1 if a limit is missed.
///
/// Counting system calls needs root and a mounted tracefs.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Measure only these rows, separated by commas
    #[arg(long, value_name = "NAME,…", value_enum, value_delimiter = ',')]
    only: Vec<Row>,
    /// Measured duration of each load, in seconds; system calls are counted in three more seconds
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Unmeasured duration of each load, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 1,
          value_parser = clap::value_parser!(u64).range(1..))]
    warm_up: u64,
    /// The `tinykv-ctl` to measure, which also generates the load [default: the one beside `lab`]
    #[arg(long, value_name = "FILE")]
    ctl: Option<PathBuf>,
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::run(async {
        let settings = Settings {
            binary: program::ctl_or(args.ctl.as_deref())?,
            rows: if args.only.is_empty() {
                Row::value_variants().to_vec()
            } else {
                args.only
            },
            seconds: args.seconds,
            warm_up_seconds: args.warm_up,
        };
        let report = Box::pin(budget::measure(&settings)).await;
        report.map_err(|error| error.to_string())?.finish()
    })
}
