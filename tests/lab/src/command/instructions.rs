//! A performance regression check: compares the instruction counts of small workloads with the
//! baseline in `tests/instructions.json`.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::Parser;

use crate::instructions::{CountError, InstructionCounts, WORKLOADS, Workload, count};

/// Maximum allowed increase over the baseline, in percent.
const SLACK_PERCENT: u64 = 10;

/// Counts the instructions of puts, gets, Raft steps and message coding, and fails if a count
/// exceeds its baseline by more than 10%.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// File with the baseline counts
    #[arg(long, value_name = "FILE", default_value = "tests/instructions.json")]
    figures: PathBuf,
    /// Save this build's counts as the baseline instead of comparing them
    #[arg(long)]
    renew: bool,
    /// Run only this workload; used internally under callgrind
    #[arg(hide = true)]
    work: Option<String>,
}

pub(crate) fn main(args: Args) -> ExitCode {
    if let Some(name) = &args.work {
        let work = WORKLOADS.iter().find(|work| work.name == name);
        work.expect("one of the works").run();
        return ExitCode::SUCCESS;
    }
    match check_baseline(&args) {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            eprintln!("{problem}");
            ExitCode::FAILURE
        }
    }
}

fn check_baseline(args: &Args) -> Result<(), String> {
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let mut counted = InstructionCounts::new();
    for work in &WORKLOADS {
        match least_count(&program, work) {
            Ok(instructions) => counted.insert(work.name.to_owned(), instructions),
            Err(CountError::NoValgrind) => {
                tinykv_harness::skip("instruction counts", "valgrind cannot be run");
                return Ok(());
            }
            Err(CountError::Failed(told)) => return Err(format!("{}: {told}", work.name)),
        };
    }
    let failed = |error: std::io::Error| format!("{}: {error}", args.figures.display());
    if args.renew {
        let text = serde_json::to_string_pretty(&counted).map_err(|error| error.to_string())?;
        return std::fs::write(&args.figures, text + "\n").map_err(failed);
    }
    let stored = std::fs::read(&args.figures).map_err(failed)?;
    let stored: InstructionCounts =
        serde_json::from_slice(&stored).map_err(|error| failed(error.into()))?;
    compare(&counted, &stored)
}

/// Counts a client's workload twice, and keeps the lower count. It calls a real store, and a client
/// does further work while a busy machine delays the answers.
fn least_count(program: &Path, work: &Workload) -> Result<u64, CountError> {
    let first = count(program, work)?;
    if work.name.starts_with("client_") {
        Ok(first.min(count(program, work)?))
    } else {
        Ok(first)
    }
}

fn compare(counted: &InstructionCounts, stored: &InstructionCounts) -> Result<(), String> {
    let mut more = Vec::new();
    for (work, instructions) in counted {
        let before = stored.get(work).copied().unwrap_or_default();
        println!("{work}: {instructions} instructions, stored {before}");
        if *instructions * 100 > before * (100 + SLACK_PERCENT) {
            more.push(work.as_str());
        }
    }
    if more.is_empty() {
        Ok(())
    } else {
        Err(format!(
            "{} takes more than before. If that is meant: \
             cargo run -p tinykv-lab -- instructions --renew",
            more.join(", ")
        ))
    }
}
