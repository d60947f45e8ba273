//! Long runs of the standalone store on a real disk. Each run prints its results and appends them
//! to the ledger in `TINYKV_LEDGER`. It fails if a result misses its target.

mod latency;
mod reopen;
mod steady;
mod volume;

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use serde_json::Value;

use crate::{ledger, program};

/// Runs the embedded engine for a long time on a real disk.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Directory for the temporary data, which is removed afterwards
    #[arg(long, default_value = ".", global = true)]
    dir: PathBuf,
    #[command(subcommand)]
    run: Run,
}

#[derive(Debug, Subcommand)]
enum Run {
    /// Write from several threads and measure latencies
    Steady(steady::Args),
    /// Measure the time to reopen the engine after kill -9
    Reopen(reopen::Args),
    /// Measure memory and amplification with many keys
    Volume(volume::Args),
    /// Run as the child process that `reopen` kills
    #[command(hide = true)]
    Fill(reopen::Args),
}

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// The results of a run.
struct Findings {
    measurements: Value,
    /// Descriptions of the targets that were missed.
    missed_targets: Vec<String>,
}

impl Findings {
    fn new(figures: Value) -> Findings {
        Findings {
            measurements: figures,
            missed_targets: Vec::new(),
        }
    }

    fn expect(mut self, kept: bool, promise: &str) -> Findings {
        if !kept {
            self.missed_targets.push(promise.to_owned());
        }
        self
    }
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::exit_code(run(&args).map_err(|error| error.to_string()))
}

fn run(args: &Args) -> Outcome<()> {
    let dir = || {
        tempfile::Builder::new()
            .prefix("soak-")
            .tempdir_in(&args.dir)
    };
    let (kind, findings) = match &args.run {
        Run::Steady(steady) => ("soak_steady", steady::run(dir()?.path(), steady)?),
        Run::Reopen(reopen) => ("soak_reopen", reopen::run(dir()?.path(), reopen)?),
        Run::Volume(volume) => ("soak_volume", volume::run(dir()?.path(), volume)?),
        Run::Fill(fill) => return reopen::fill(&args.dir, fill),
    };
    println!("{:#}", findings.measurements);
    ledger::append_if_asked(kind, &findings.measurements)?;
    if findings.missed_targets.is_empty() {
        Ok(())
    } else {
        Err(format!("not kept: {}", findings.missed_targets.join("; ")).into())
    }
}
