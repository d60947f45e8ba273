//! Stores with few file descriptors, and more clients than fit, with figures.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tinykv_cluster::scenario::{Descriptors, descriptors};

use crate::program;

/// Takes every connection of three stores that may open 256 files each, while others write; then the
/// same with no descriptor left at all.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Records to write each time
    #[arg(long, default_value_t = 100_000)]
    records: u64,
    /// Concurrent writers
    #[arg(long, default_value_t = 64)]
    writers: usize,
    /// The longest time that the clients stay, in seconds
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
        program::tell(&format!("{which:?}"), &report, None)?;
    }
    Ok(())
}
