//! Runs chaos tests on real processes, one nemesis at a time, and reports the results.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use serde::Serialize;
use tinykv_harness::chaos::{self, Nemesis, Options, Report, Reports, RunOutcome};
use tinykv_harness::skip;

use crate::{ledger, program};

/// Injects faults into three placement members and five stores under load, and checks the clients'
/// history. Each process runs in its own network namespace. Needs root.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Faults to inject: comma-separated nemesis names, or `all`
    #[arg(long, value_delimiter = ',', value_parser = parse_nemeses, required = true)]
    nemesis: Vec<Vec<Nemesis>>,
    /// Total duration of fault injection, divided among the nemeses
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Instead run two sites with all features, an operator and mixed faults. They begin with this
    /// tinykv-ctl of release 0.1.5, and are upgraded
    #[arg(long, value_name = "FILE")]
    combined: Option<PathBuf>,
    /// Seed for all random choices
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Append the results to this ledger file
    #[arg(long, value_name = "FILE")]
    ledger: Option<PathBuf>,
    /// Keep histories and logs in this directory
    #[arg(long, value_name = "DIR")]
    keep: Option<PathBuf>,
}

/// Every region must accept a write within this time after the last fault.
const RECOVERY_LIMIT: Duration = Duration::from_secs(20);

/// The ledger entry for a nemesis that the host cannot support.
#[derive(Serialize)]
struct SkippedNemesis {
    nemesis: String,
    skipped: String,
}

fn parse_nemeses(name: &str) -> Result<Vec<Nemesis>, String> {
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
        fault_time_max: Duration::MAX,
        limit: Duration::from_secs(10 * args.seconds + 3_600),
    };
    if let Some(old) = &args.combined {
        let outcome = chaos::run_combined(&program::ctl_or(Some(old))?, &binary, &options)?;
        return conclude(outcome, |report| {
            println!("{report}");
            record(args, &report)
        });
    }
    let survived = |report: &Report| {
        println!("{report}");
        record(args, report)?;
        let rate = chaos::SUCCEEDED_PER_SECOND_MIN;
        let holds = report.succeeded >= report.seconds * rate;
        program::require(holds, &format!("{rate} operations succeed each second"))
    };
    let outcome = chaos::run(&binary, &options, survived)?;
    conclude(outcome, |reports| summarize(args, reports))
}

/// Passes the results of a finished run to `show`, or says why there are none.
fn conclude<T>(
    outcome: RunOutcome<T>,
    show: impl FnOnce(T) -> Result<(), String>,
) -> Result<ExitCode, String> {
    match outcome {
        RunOutcome::Interrupted => {
            println!("interrupted; nothing is left behind");
            return Ok(ExitCode::FAILURE);
        }
        RunOutcome::Skipped(reason) => skip("chaos", &reason),
        RunOutcome::Done(results) => show(results)?,
    }
    Ok(ExitCode::SUCCESS)
}

fn summarize(args: &Args, (reports, skipped): Reports) -> Result<(), String> {
    for (nemesis, reason) in &skipped {
        skip(&nemesis.name(), reason);
        let skipped = SkippedNemesis {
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
    let total = |count: fn(&Report) -> u64| reports.iter().map(count).sum::<u64>();
    println!(
        "feeds: {} raw changes through {} kills; {} transactional changes and {} resolved \
                 timestamps",
        total(|report| report.copy.changes),
        total(|report| report.copy.kills),
        total(|report| report.audit.changes),
        total(|report| report.audit.resolved)
    );
    Ok(())
}

fn record(args: &Args, figures: &impl Serialize) -> Result<(), String> {
    match &args.ledger {
        Some(path) => ledger::append(path, "chaos", figures).map_err(|error| error.to_string()),
        None => Ok(()),
    }
}
