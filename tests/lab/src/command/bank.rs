//! The bug bank: `bank` enables each mutant in turn, and prints which check detected it and after
//! how many seeds. Exits with 0 if all mutants were detected.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Mutex;

use clap::Parser;
use tinykv_mutants::Mutant;

use crate::bank::{self, Detection, MutantRun, Summary};
use crate::ledger;

/// Injects bugs into the production code, one at a time, to verify that the simulator detects them.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Test only these mutants
    #[arg(long, value_name = "NAME", value_parser = mutant, value_delimiter = ',')]
    only: Vec<Mutant>,
    /// Allow these mutants to go undetected without failing the run
    #[arg(long, value_name = "NAME", value_parser = mutant, value_delimiter = ',')]
    may_survive: Vec<Mutant>,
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
    /// Skip the initial control run without a mutant
    #[arg(long)]
    no_control: bool,
    /// Run as the child process for this mutant, or for `none`
    #[arg(long, hide = true)]
    child: Option<String>,
}

pub(crate) fn main(args: Args) -> ExitCode {
    if args.list {
        for mutant in Mutant::ALL {
            println!("{mutant:?}: {}", mutant.breaks());
        }
        return ExitCode::SUCCESS;
    }
    let done = match &args.child {
        Some(name) => run_child(name, args.seeds),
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

fn run_child(name: &str, seeds: u64) -> Result<(), String> {
    let planted = match name {
        "none" => None,
        name => Some(mutant(name)?),
    };
    bank::run_child(planted, seeds).map_err(|error| error.to_string())
}

fn run(args: &Args) -> Result<(), String> {
    if !args.no_control {
        let control = MutantRun {
            mutant: None,
            seeds: args.seeds,
        };
        if let Some(found) = control.run(&program()?)? {
            let Detection {
                seeds, violation, ..
            } = found;
            return Err(format!(
                "without any mutant {seeds} seeds end with: {violation}"
            ));
        }
    }
    let results = test_mutants(args)?;
    let figures = Summary::new(&results, args.seeds);
    print!("{}", bank::markdown(&results, args.seeds));
    println!("\n{} of {} found", figures.found, figures.mutants);
    if let Some(path) = &args.ledger {
        ledger::append(path, "bank", &figures).map_err(|e| format!("{}: {e}", path.display()))?;
    }
    let survivors: Vec<Mutant> = results
        .iter()
        .filter(|(mutant, found)| found.is_none() && !args.may_survive.contains(mutant))
        .map(|(mutant, _)| *mutant)
        .collect();
    match survivors.is_empty() {
        true => Ok(()),
        false => Err(format!("survived: {survivors:?}")),
    }
}

/// Tests the selected mutants in parallel and returns the results in mutant order.
fn test_mutants(args: &Args) -> Result<Vec<(Mutant, Option<Detection>)>, String> {
    let program = program()?;
    let is_wanted = |mutant: &&Mutant| args.only.is_empty() || args.only.contains(mutant);
    let wanted: Vec<Mutant> = Mutant::ALL.iter().filter(is_wanted).copied().collect();
    let waiting = Mutex::new(wanted.clone().into_iter().rev().collect::<Vec<_>>());
    let results = Mutex::new(Vec::new());
    let next = || waiting.lock().map_or(None, |mut waiting| waiting.pop());
    std::thread::scope(|scope| {
        for _ in 0..args.jobs {
            scope.spawn(|| {
                while let Some(mutant) = next() {
                    let hunt = MutantRun {
                        mutant: Some(mutant),
                        seeds: args.seeds,
                    };
                    let result = hunt.run(&program);
                    let seen = result.as_ref().map(|found| found.as_ref());
                    let seen = seen.map(|found| found.map(|it| (it.seeds, it.violation.as_str())));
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
