//! Measures change feeds on clusters of real processes, and checks their bounds.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, ValueEnum};

use crate::program::{self, require};
use crate::watch::{Failure, instructions, memory, space, speed};

/// Maximum memory that a store may spend on its watchers, in MiB.
const EXTRA_MIB_MAX: i64 = 100;
/// Maximum ratio of an unwatched put's instructions to those of the older build.
const INSTRUCTIONS_RATIO_MAX: f64 = 1.01;

/// Measures the memory, speed and disk space of change feeds.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// The parts to run
    #[arg(value_enum, default_values_t = [Part::Memory, Part::Speed, Part::Space])]
    parts: Vec<Part>,
    /// Number of regions among which `memory` divides its 10,000 watchers
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=memory::WATCHERS))]
    regions: u64,
    /// The etcd executable
    #[arg(long, value_name = "FILE", default_value = "etcd")]
    etcd: PathBuf,
    /// The tinykv-ctl to measure [default: the one beside this program]
    #[arg(long, value_name = "FILE")]
    ctl: Option<PathBuf>,
    /// The tinykv-ctl with which `instructions` compares, built with the same profile
    #[arg(long, value_name = "FILE", required_if_eq("parts", "instructions"))]
    old: Option<PathBuf>,
    /// Append the results to this ledger file
    #[arg(long, value_name = "FILE")]
    ledger: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Part {
    /// Serve 10,000 watchers from one store within 100 MiB, although one of them does not read
    Memory,
    /// Measure delivery, the rate of watched puts, and 1,000 watchers of one prefix, beside etcd
    Speed,
    /// End an unread journal within twice watch_keep_ms, and free its disk space
    Space,
    /// Keep the instructions of an unwatched put within 1% of those of --old; needs valgrind
    Instructions,
}

pub(crate) fn main(args: Args) -> ExitCode {
    let run_all = || -> Result<(), Failure> {
        let binary = program::ctl_or(args.ctl.as_deref())?;
        let runtime = tokio::runtime::Runtime::new()?;
        let mut parts = args.parts.iter();
        parts.try_for_each(|part| runtime.block_on(run(*part, &binary, &args)))
    };
    program::exit_code(run_all().map_err(|error| error.to_string()))
}

async fn run(part: Part, binary: &Path, args: &Args) -> Result<(), Failure> {
    let ledger = args.ledger.as_deref();
    match part {
        Part::Memory => {
            let report = Box::pin(memory::measure(binary, args.regions)).await?;
            program::report_results("watch_memory", &report, ledger)?;
            let extra = report
                .extra_mib
                .before_flood
                .max(report.extra_mib.after_flood);
            let bound = format!("the watchers take at most {EXTRA_MIB_MAX} MiB");
            require(extra <= EXTRA_MIB_MAX, &bound)?;
        }
        Part::Speed => {
            let report = Box::pin(speed::measure(binary, &args.etcd)).await?;
            program::report_results("watch_speed", &report, ledger)?;
            for (aim, is_met) in report.targets() {
                println!("{}: {aim}", if is_met { "met" } else { "missed" });
            }
        }
        Part::Space => {
            let report = Box::pin(space::measure(binary)).await?;
            program::report_results("watch_space", &report, ledger)?;
            let bound = "a journal ends within twice watch_keep_ms after the last read";
            require(report.ended_after_ms <= 2 * report.keep_ms, bound)?;
        }
        Part::Instructions => {
            let old = program::ctl_or(args.old.as_deref())?;
            let report = Box::pin(instructions::measure(&old, binary)).await?;
            program::report_results("watch_instructions", &report, ledger)?;
            let bound = "an unwatched put takes at most 1% more instructions";
            let ratio = report.shard.ratio.max(report.store.ratio);
            require(ratio <= INSTRUCTIONS_RATIO_MAX, bound)?;
        }
    }
    Ok(())
}
