//! Stores in containers with little memory, while clients bring more than fits.

use std::process::ExitCode;

use clap::Parser;
use tinykv_cluster::scenario::{ContainerReport, container};

use crate::program;

/// Puts three stores into control groups with little memory, and writes and scans large values beside small
/// ones. No store may be killed. Needs root.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Memory of each store, in MiB
    #[arg(long, default_value_t = 128)]
    memory: u64,
    /// Small records to write
    #[arg(long, default_value_t = 4_000)]
    records: u64,
    /// Clients that write them
    #[arg(long, default_value_t = 16)]
    writers: usize,
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::ended(run(&args).map(|report| println!("{report:?}")))
}

fn run(args: &Args) -> Result<ContainerReport, String> {
    let binary = program::ctl()?;
    let runtime = tokio::runtime::Runtime::new().map_err(|error| error.to_string())?;
    let done = container(&binary, args.memory << 20, args.records, args.writers);
    runtime
        .block_on(done)
        .map_err(|error| format!("no control group with a limit of memory: {error}"))?
}
