//! Compares TinyKV's puts with the least that a replicated, synced write can cost.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tinykv_harness::Cluster;

use crate::budget::{self, KEYS, Outcome};
use crate::floor::{self, Speed};
use crate::program;

/// Alternates between puts to one region of three stores and the floor: three processes that
/// replicate and sync 128 bytes, and do nothing else.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Measured duration of each load, in seconds
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of rounds; the medians are reported
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u8).range(1..))]
    rounds: u8,
    /// The `tinykv-ctl` to measure, which also generates its load [default: the one beside `lab`]
    #[arg(long, value_name = "FILE")]
    ctl: Option<PathBuf>,
}

/// Runs one process of the floor, and prints its port.
#[derive(Debug, Parser)]
pub(crate) struct ReplicaArgs {
    /// The followers' ports on 127.0.0.1; without any, this process is a follower
    followers: Vec<u16>,
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::run(async {
        let binary = program::ctl_or(args.ctl.as_deref())?;
        let compared = Box::pin(compare(&binary, &args)).await;
        compared.map_err(|error| error.to_string())
    })
}

pub(crate) fn replica(args: ReplicaArgs) -> ExitCode {
    program::exit_code(floor::serve(&args.followers).map_err(|error| error.to_string()))
}

async fn compare(binary: &Path, args: &Args) -> Outcome<()> {
    let (cluster, _) = budget::start(Cluster::new(binary, 1, 3)?).await?;
    println!("| put | TinyKV | floor | TinyKV / floor |\n| --- | ---: | ---: | ---: |");
    for (callers, name) in [(1, "1 caller"), (64, "64 callers")] {
        let mut rounds = Vec::new();
        for _ in 0..args.rounds {
            let floor = floor::measure(callers, Duration::from_secs(args.seconds))?;
            rounds.push([puts(&cluster, callers, args.seconds)?, floor]);
        }
        print(&format!("{name}: median latency, µs"), &rounds, |speed| {
            speed.median_us
        });
        print(&format!("{name}: calls a second"), &rounds, |speed| {
            speed.calls_per_second
        });
    }
    Ok(())
}

fn puts(cluster: &Cluster, callers: usize, seconds: u64) -> Outcome<Speed> {
    let report = cluster.json(&format!(
        "bench put --keep --keys {KEYS} --callers {callers} --warm-up 1 --duration {seconds}"
    ));
    let has_errors = report["errors"].as_array().is_none_or(|it| !it.is_empty());
    let median_us = report["latencies"][0]["p50_us"].as_f64();
    match (report["calls_per_second"].as_f64(), median_us) {
        (Some(calls_per_second), Some(median_us)) if !has_errors => Ok(Speed {
            calls_per_second,
            median_us,
        }),
        _ => Err(format!("puts failed: {report}").into()),
    }
}

/// Prints the medians of a figure for both systems, and their ratio.
fn print(name: &str, rounds: &[[Speed; 2]], figure: fn(&Speed) -> f64) {
    let [tinykv, floor] = [0, 1].map(|system| {
        let mut figures: Vec<f64> = rounds.iter().map(|round| figure(&round[system])).collect();
        figures.sort_by(f64::total_cmp);
        figures[figures.len() / 2]
    });
    let ratio = tinykv / floor;
    println!("| {name} | {tinykv:.0} | {floor:.0} | {ratio:.2} |");
}
