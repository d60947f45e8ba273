//! Runs the simulator: `sim --seed N` replays one seed, `sim --seeds A..B,C` a batch.
//!
//! `sim --seed N --minimize` reduces a failing seed to a minimal setup that still fails.
//!
//! The exit code is 0 if every seed passes, every required probe was hit, and the batch did real
//! work. Otherwise it is 1, and the command that replays the failure is printed.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::io::Write;
use std::ops::Range;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use nix::time::ClockId;
use tinykv_sim::{self as sim, Profile, Report, Setup};

use crate::ledger;

/// Number of seeds whose CPU time a batch prints. An outlier can show a busy loop in the product.
const COSTLIEST_SEEDS: usize = 5;

/// Simulates whole clusters in virtual time, running production code under faults generated from a
/// seed.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Replay one seed
    #[arg(long, conflicts_with = "seeds", required_unless_present = "seeds")]
    seed: Option<u64>,
    /// Run the seeds from A (inclusive) to B (exclusive); commas add further ranges or single seeds
    #[arg(long, value_name = "A..B", value_parser = range, value_delimiter = ',')]
    seeds: Vec<Range<u64>>,
    /// Amount of work per seed
    #[arg(long, value_enum, default_value_t)]
    profile: Profile,
    /// Disable a kind of fault (may be repeated)
    #[arg(long, value_name = "KIND", value_parser = kind)]
    without: Vec<&'static str>,
    /// Inject only the first N faults
    #[arg(long, value_name = "N")]
    faults: Option<u64>,
    /// Maximum number of clients
    #[arg(long, value_name = "N")]
    clients: Option<u64>,
    /// Duration of the fault phase, in milliseconds
    #[arg(long, value_name = "MS")]
    phase_ms: Option<u64>,
    /// Reduce a failing seed to a minimal setup that still fails
    #[arg(long, requires = "seed")]
    minimize: bool,
    /// Run each seed twice and compare the traces
    #[arg(long)]
    twice: bool,
    /// Write the trace of a seed to a file
    #[arg(long, value_name = "FILE", requires = "seed")]
    trace: Option<PathBuf>,
    /// Append the results to this ledger file
    #[arg(long, value_name = "FILE")]
    ledger: Option<PathBuf>,
}

pub(crate) fn main(args: Args) -> ExitCode {
    let outcome = match (args.minimize, args.seed) {
        (true, Some(seed)) => minimize(&args.setup(), seed),
        _ => run(&args),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(problem) => {
            println!("{problem}");
            ExitCode::FAILURE
        }
    }
}

impl Args {
    /// Returns the seeds to run, each once even if the ranges overlap.
    fn seeds(&self) -> impl Iterator<Item = u64> {
        let batch = self.seeds.iter().enumerate().flat_map(|(index, range)| {
            let earlier = &self.seeds[..index];
            let is_new = |seed: &u64| !earlier.iter().any(|it| it.contains(seed));
            range.clone().filter(is_new)
        });
        batch.chain(self.seed)
    }

    fn setup(&self) -> Setup {
        Setup {
            profile: self.profile,
            without: self.without.iter().copied().collect::<BTreeSet<_>>(),
            faults: self.faults,
            clients: self.clients,
            phase_ms: self.phase_ms,
        }
    }
}

/// Returns the command that replays a seed.
fn replay_command(seed: u64, setup: &Setup) -> String {
    let arguments = setup.arguments();
    format!("cargo run -p tinykv-lab -- sim --seed {seed} {arguments}")
}

fn describe_failure(seed: u64, setup: &Setup, violation: &str) -> String {
    let replay = replay_command(seed, setup);
    format!("seed {seed} FAILED: {violation}\nreplay: {replay}\nminimize: {replay} --minimize")
}

fn minimize(setup: &Setup, seed: u64) -> Result<(), String> {
    if cfg!(panic = "abort") {
        let replay = replay_command(seed, setup);
        return Err(format!(
            "a release ends at the first failed assertion; run `{replay} --minimize`"
        ));
    }
    // Silence panic messages, because hundreds of the runs may fail by panicking.
    std::panic::set_hook(Box::new(|_| {}));
    let mut progress = |arguments: &str| println!("still fails: {arguments}");
    let smallest = sim::minimize(seed, setup, &mut progress)
        .ok_or_else(|| format!("seed {seed} does not fail, so there is nothing to minimize"))?;
    println!(
        "seed {seed} after {} runs: {}\nreplay: {}",
        smallest.runs,
        smallest.violation,
        replay_command(seed, &smallest.setup)
    );
    Ok(())
}

fn run(args: &Args) -> Result<(), String> {
    let begin = cpu_time();
    let setup = args.setup();
    let mut total = Report::default();
    let mut costliest = Vec::new();
    for seed in args.seeds() {
        let replayed = setup.clone();
        sim::on_fatal_violation(move |it| println!("{}", describe_failure(seed, &replayed, it)));
        let seed_begin = cpu_time();
        let outcome = sim::run_with(seed, &setup, args.trace.is_some());
        costliest.push((Reverse(cpu_time().saturating_sub(seed_begin)), seed));
        costliest.sort_unstable();
        costliest.truncate(COSTLIEST_SEEDS);
        if let (Some(path), Some(trace)) = (&args.trace, &outcome.trace) {
            std::fs::write(path, trace).map_err(|error| format!("{}: {error}", path.display()))?;
        }
        if let Some(violation) = outcome.violation {
            println!("{}", outcome.report);
            return Err(describe_failure(seed, &setup, &violation));
        }
        if args.twice {
            let again = sim::run_with(seed, &setup, false);
            if again.report != outcome.report {
                let replay = replay_command(seed, &setup);
                return Err(format!(
                    "seed {seed} gave two traces: not deterministic\n{replay} --twice"
                ));
            }
        }
        total.add(&outcome.report);
        if total.seeds.is_multiple_of(100) {
            println!("{} seeds clean", total.seeds);
            // A failure to flush a progress line does not stop the run.
            let _ = std::io::stdout().flush();
        }
    }
    print_stats(args, &total, cpu_time().saturating_sub(begin));
    if total.seeds > 1 {
        println!("the costliest seeds:");
        for (Reverse(cpu), seed) in costliest {
            println!("  {seed}: {:.1} CPU seconds", cpu.as_secs_f64());
        }
    }
    // Coverage requirements apply only to a large enough batch with the full setup.
    if total.seeds >= sim::BATCH_MIN && setup == Setup::new(setup.profile) {
        sim::check_coverage(&total, setup.profile)?;
    }
    if let Some(path) = &args.ledger {
        ledger::append(path, "sim", &total).map_err(|e| format!("{}: {e}", path.display()))?;
    }
    Ok(())
}

fn print_stats(args: &Args, total: &Report, cpu: Duration) {
    if let Some(seed) = args.seed {
        println!("seed {seed}");
    }
    println!("{total}");
    let runs = total.seeds.max(1) as f64 * if args.twice { 2.0 } else { 1.0 };
    let simulated = total.simulated.as_secs_f64();
    println!(
        "{:.1} CPU seconds: {:.3} a seed, {:.0} simulated seconds per CPU second, {:.0} operations \
         per simulated second",
        cpu.as_secs_f64(),
        cpu.as_secs_f64() / runs,
        simulated * runs / total.seeds.max(1) as f64 / cpu.as_secs_f64(),
        total.operations as f64 / simulated.max(1.0)
    );
}

fn kind(text: &str) -> Result<&'static str, String> {
    Setup::kinds().find(|kind| *kind == text).ok_or_else(|| {
        let kinds: Vec<&str> = Setup::kinds().collect();
        format!("it is none of {}", kinds.join(", "))
    })
}

fn range(text: &str) -> Result<Range<u64>, String> {
    let wrong = || "give ranges or seeds, like 0..300,1143".to_owned();
    let parse = |text: &str| text.parse::<u64>().map_err(|_| wrong());
    let range = match text.split_once("..") {
        Some((from, to)) => parse(from)?..parse(to)?,
        None => parse(text).map(|seed| seed..seed.saturating_add(1))?,
    };
    if range.is_empty() {
        Err(wrong())
    } else {
        Ok(range)
    }
}

/// Returns the CPU time of this process.
fn cpu_time() -> Duration {
    let time = ClockId::CLOCK_PROCESS_CPUTIME_ID.now();
    time.expect("every supported Linux has this clock").into()
}
