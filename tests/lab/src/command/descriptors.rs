//! Measures stores that have more clients than file descriptors.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tinykv_harness::scenario::{Descriptors, descriptors};

use crate::program;

/// Exhausts the connections of three stores limited to 256 open files each, while other clients
/// write. Then repeats the test with no free descriptor at all.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Number of records to write in each test
    #[arg(long, default_value_t = 100_000)]
    records: u64,
    /// Concurrent writers
    #[arg(long, default_value_t = 64)]
    writers: usize,
    /// Maximum time that the idle clients stay connected, in seconds
    #[arg(long, default_value_t = 60)]
    hold: u64,
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::run(run(args))
}

async fn run(args: Args) -> Result<(), String> {
    let binary = program::ctl()?;
    let hold = Duration::from_secs(args.hold);
    for which in [Descriptors::SoftLimit, Descriptors::UsedUp] {
        let report = descriptors(&binary, which, args.records, args.writers, hold).await?;
        program::report_results(&format!("{which:?}"), &report, None)?;
    }
    Ok(())
}
