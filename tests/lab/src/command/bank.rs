//! The bug bank: `bank` enables each mutant in turn, and prints which check detected it in which
//! seed. Exits with 0 if all mutants were detected.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;

use clap::Parser;
use tinykv_mutants::Mutant;

use crate::bank::{self, Detection, Summary};
use crate::ledger;

/// The table of the last results. `.ci/run` runs its seeds.
const TABLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../mutants/README.md");

/// Injects bugs into the production code, one at a time, to verify that the simulator detects them.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Test only these mutants
    #[arg(long, value_name = "NAME", value_parser = mutant, value_delimiter = ',')]
    only: Vec<Mutant>,
    /// Leave out the mutants that tests/mutants/README.md lists as undetected
    #[arg(long)]
    skip_survivors: bool,
    /// Record the seeds that detected mutants in tests/mutants/README.md
    #[arg(long)]
    renew: bool,
    /// Maximum number of seeds per mutant, starting from 0
    #[arg(long, default_value_t = 2_000)]
    seeds: u64,
    /// Number of mutants to test in parallel
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=64))]
    jobs: u64,
    /// Append the results to this ledger file
    #[arg(long, value_name = "FILE")]
    ledger: Option<PathBuf>,
    /// Print the names of all mutants
    #[arg(long)]
    list: bool,
    /// Run as the child process for this mutant, or for `none`
    #[arg(long, hide = true)]
    child: Option<String>,
    /// The seeds of the child process
    #[arg(hide = true, requires = "child")]
    child_seeds: Vec<u64>,
}

pub(crate) fn main(args: Args) -> ExitCode {
    if args.list {
        for mutant in Mutant::ALL {
            println!("{mutant:?}: {}", mutant.breaks());
        }
        return ExitCode::SUCCESS;
    }
    let done = match &args.child {
        Some(name) => run_child(name, &args.child_seeds),
        None => run(&args),
    };
    match done {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            println!("{problem}");
            ExitCode::FAILURE
        }
    }
}

fn run_child(name: &str, seeds: &[u64]) -> Result<(), String> {
    let planted = match name {
        "none" => None,
        name => Some(mutant(name)?),
    };
    bank::run_child(planted, seeds).map_err(|error| error.to_string())
}

fn run(args: &Args) -> Result<(), String> {
    let results = test_mutants(args)?;
    let figures = Summary::new(&results, args.seeds);
    print!("{}", bank::markdown(&results, args.seeds));
    println!("\n{} of {} found", figures.found, figures.mutants);
    if args.renew {
        renew_table(&results).map_err(|error| format!("{TABLE}: {error}"))?;
    }
    if let Some(path) = &args.ledger {
        ledger::append(path, "bank", &figures).map_err(|e| format!("{}: {e}", path.display()))?;
    }
    let survivors = figures.survived;
    match survivors.is_empty() {
        true => Ok(()),
        false => Err(format!("survived: {survivors:?}")),
    }
}

fn renew_table(results: &[(Mutant, Option<Detection>)]) -> std::io::Result<()> {
    let old = std::fs::read_to_string(TABLE)?;
    let new = bank::renew(&old, results);
    if new != old {
        std::fs::write(TABLE, new)?;
        println!("tests/mutants/README.md has new seeds: commit it, so that the gate runs them");
    }
    Ok(())
}

/// Tests the selected mutants in parallel and returns the results in mutant order.
fn test_mutants(args: &Args) -> Result<Vec<(Mutant, Option<Detection>)>, String> {
    let program = program()?;
    let is_wanted = |mutant: &&Mutant| args.only.is_empty() || args.only.contains(mutant);
    let mut wanted: Vec<Mutant> = Mutant::ALL.iter().filter(is_wanted).copied().collect();
    let table = std::fs::read_to_string(TABLE).map_err(|error| format!("{TABLE}: {error}"))?;
    let table = bank::parse(&table);
    if args.skip_survivors {
        for (survivor, _) in table.iter().filter(|(_, seed)| seed.is_none()) {
            println!("SKIPPED: {survivor:?}: a known survivor");
            wanted.retain(|it| it != survivor);
        }
    }
    let waiting = Mutex::new(wanted.clone().into_iter().rev().collect::<Vec<_>>());
    let results = Mutex::new(Vec::new());
    let next = || waiting.lock().map_or(None, |mut waiting| waiting.pop());
    std::thread::scope(|scope| {
        for _ in 0..args.jobs {
            scope.spawn(|| {
                while let Some(mutant) = next() {
                    let last = table.iter().find(|it| it.0 == mutant).and_then(|it| it.1);
                    let result = bank::search(&program, mutant, args.seeds, last);
                    let seen = result.as_ref().map(|found| found.as_ref());
                    let seen = seen.map(|found| found.map(|it| (it.seed, it.violation.as_str())));
                    eprintln!("{mutant:?}: {seen:?}");
                    if let Ok(mut results) = results.lock() {
                        results.push((mutant, result));
                    }
                }
            });
        }
    });
    let mut results = results.into_inner().map_err(|error| error.to_string())?;
    results.sort_by_key(|(mutant, _)| wanted.iter().position(|it| it == mutant));
    let each = results.into_iter();
    each.map(|(mutant, result)| Ok((mutant, result?))).collect()
}

fn program() -> Result<PathBuf, String> {
    std::env::current_exe().map_err(|error| format!("cannot find this program again: {error}"))
}

fn mutant(name: &str) -> Result<Mutant, String> {
    Mutant::named(name).ok_or_else(|| format!("there is no mutant {name}; --list names them"))
}
