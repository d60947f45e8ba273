//! Counts the costs that could grow with a store instead of with a request.

mod compare;
mod life;
mod rows;
mod scale;
mod stores;

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand, ValueEnum};

use crate::program;

type Outcome<T = ()> = Result<T, Box<dyn Error + Send + Sync>>;

/// Count the costs of stores with more data than memory.
#[derive(Debug, Parser)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    /// The measurements [default: all]
    #[arg(value_enum)]
    rows: Vec<Row>,
    /// Measure another build of tinykv-ctl
    #[arg(long, value_name = "FILE")]
    ctl: Option<PathBuf>,
    #[command(subcommand)]
    other: Option<Other>,
}

#[derive(Debug, Subcommand)]
enum Other {
    Compare(compare::Args),
    Life(life::Args),
    #[command(hide = true)]
    Engine(compare::EngineArgs),
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Row {
    /// One of three stores misses 300 MiB of 700
    Outage,
    /// It misses 2 GiB of 4; needs 25 GiB of disk
    LongOutage,
    /// 20,000 tables and 10,000 regions, against a hundredth of that
    Scale,
    /// A second store receives regions under light writes
    Move,
    /// Gets with a cache of 4 MiB, and cached scans
    Reads,
    /// 1,000 memtables of values of 1 KiB
    Overwrite,
    /// 1 GiB of values of 16 KiB
    LargeValues,
    /// A million sorted records as puts, as a file and from a backup
    Import,
}

/// Prints figures, and collects those above their limits.
#[derive(Default)]
struct Report {
    missed: Vec<String>,
}

impl Report {
    fn limit(&mut self, name: &str, value: f64, max: f64) {
        let holds = value <= max;
        println!(
            "  {name}: {value:.2} (limit {max}){}",
            if holds { "" } else { " MISSED" }
        );
        self.missed.extend((!holds).then(|| name.to_owned()));
    }
}

pub(crate) fn main(args: Args) -> ExitCode {
    match &args.other {
        Some(Other::Compare(args)) => {
            program::exit_code(compare::run(args).map_err(|it| it.to_string()))
        }
        Some(Other::Engine(args)) => {
            program::exit_code(compare::run_engine(args).map_err(|it| it.to_string()))
        }
        Some(Other::Life(args)) => {
            program::run(async { Box::pin(life::run(args)).await.map_err(|it| it.to_string()) })
        }
        None => program::run(async {
            let (ctl, mut report) = (program::ctl_or(args.ctl.as_deref())?, Report::default());
            for row in if args.rows.is_empty() {
                Row::value_variants()
            } else {
                &args.rows
            } {
                println!("{row:?}:");
                Box::pin(measure(*row, &ctl, &mut report))
                    .await
                    .map_err(|it| it.to_string())?;
            }
            program::require(report.missed.is_empty(), &report.missed.join("; "))
        }),
    }
}

async fn measure(row: Row, ctl: &Path, report: &mut Report) -> Outcome {
    match row {
        Row::Outage => rows::outage(ctl, 300, 700, "16MiB", report).await,
        Row::LongOutage => rows::outage(ctl, 2_048, 4_096, "96MiB", report).await,
        Row::Scale => scale::run(ctl, report).await,
        Row::Move => rows::moves(ctl, report).await,
        Row::Reads => rows::reads(ctl, report).await,
        Row::Overwrite => rows::overwrite(ctl, "96MiB", 3_840, 1_024, 0.2).await,
        Row::LargeValues => rows::overwrite(ctl, "256MiB", 1_024, 16_384, 1.0).await,
        Row::Import => rows::import(ctl).await,
    }
}
