//! Real processes under one nemesis after the other, with figures.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use serde::Serialize;
use tinykv_cluster::chaos::{self, End, Nemesis, Options, Report};
use tinykv_cluster::skip;

use crate::{ledger, program};

/// Strikes a cluster of three placement members and five stores, in network namespaces of their
/// own, while clients work, and checks what the clients saw. Needs root.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// What strikes: a name, several, or `all`
    #[arg(long, value_delimiter = ',', value_parser = which, required = true)]
    nemesis: Vec<Vec<Nemesis>>,
    /// How long it strikes, in all
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Everything that is drawn is drawn from this number
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Append the figures to the ledger
    #[arg(long, value_name = "FILE")]
    ledger: Option<PathBuf>,
    /// Keep histories and logs here
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
}

/// After the last strike every region must take a write within this time.
const RECOVERY_LIMIT: Duration = Duration::from_secs(20);

/// A nemesis that the machine does not allow.
#[derive(Serialize)]
struct Skipped {
    nemesis: String,
    skipped: String,
}

fn which(name: &str) -> Result<Vec<Nemesis>, String> {
    match name {
        "all" => Ok(Nemesis::value_variants().to_vec()),
        name => Nemesis::from_str(name, false)
            .map(|nemesis| vec![nemesis])
            .map_err(|_| {
                let known: Vec<String> = Nemesis::value_variants()
                    .iter()
                    .map(|known| known.name())
                    .collect();
                format!("give `all` or one of {}", known.join(", "))
            }),
    }
}

pub(crate) fn main(args: Args) -> ExitCode {
    match run(&args) {
        Ok(code) => code,
        Err(problem) => {
            println!("FAILED: {problem}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<ExitCode, String> {
    let binary = program::ctl()?;
    let options = Options {
        nemeses: args.nemesis.concat(),
        time: Duration::from_secs(args.seconds),
        seed: args.seed,
        keep: args.keep.clone(),
        recovery_limit: RECOVERY_LIMIT,
        patience: Duration::MAX,
        limit: Duration::from_secs(10 * args.seconds + 3_600),
    };
    let survived = |report: &Report| {
        println!("{report}");
        record(args, report)?;
        let rate = chaos::SUCCEEDED_PER_SECOND_MIN;
        let holds = report.succeeded >= report.seconds * rate;
        program::require(holds, &format!("{rate} operations succeed each second"))
    };
    match chaos::run(&binary, &options, survived)? {
        End::Interrupted => {
            println!("interrupted; nothing is left behind");
            Ok(ExitCode::FAILURE)
        }
        End::Skipped(reason) => {
            skip("chaos", &reason);
            Ok(ExitCode::SUCCESS)
        }
        End::Done(reports, skipped) => {
            for (nemesis, reason) in &skipped {
                skip(&nemesis.name(), reason);
                let skipped = Skipped {
                    nemesis: nemesis.name(),
                    skipped: reason.clone(),
                };
                record(args, &skipped)?;
            }
            println!(
                "{} nemeses survived in {} s, {} skipped; {} operations succeeded",
                reports.len(),
                reports.iter().map(|report| report.seconds).sum::<u64>(),
                skipped.len(),
                reports.iter().map(|report| report.succeeded).sum::<u64>()
            );
            Ok(ExitCode::SUCCESS)
        }
    }
}

fn record(args: &Args, figures: &impl Serialize) -> Result<(), String> {
    match &args.ledger {
        Some(path) => ledger::append(path, "chaos", figures).map_err(|error| error.to_string()),
        None => Ok(()),
    }
}
