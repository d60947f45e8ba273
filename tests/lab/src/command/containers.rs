//! Runs stores in memory-limited containers while clients write more data than fits in memory.

use std::process::ExitCode;

use clap::Parser;
use tinykv_harness::scenario::{ContainerReport, container};

use crate::program;

/// Runs three stores in memory-limited control groups, with a mix of small writes and large writes
/// and scans, and then the loads of `overload` beside slow readers. Fails if a store is killed. Needs root.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Memory limit of each store, in MiB
    #[arg(long, default_value_t = 128)]
    memory: u64,
    /// Number of small records to write
    #[arg(long, default_value_t = 4_000)]
    records: u64,
    /// Number of concurrent writers of small records
    #[arg(long, default_value_t = 16)]
    writers: usize,
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::exit_code(run(&args).map(|report| println!("{report:?}")))
}

fn run(args: &Args) -> Result<ContainerReport, String> {
    let binary = program::ctl()?;
    let runtime = tokio::runtime::Runtime::new().map_err(|error| error.to_string())?;
    let done = container(&binary, args.memory << 20, args.records, args.writers);
    runtime
        .block_on(done)
        .map_err(|error| format!("no control group with a limit of memory: {error}"))?
}
