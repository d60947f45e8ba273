//! Measures whether throughput grows with the number of stores.
//!
//! Each store gets the same small share of a core, so that one machine can simulate nine. The
//! load generator needs about as much CPU time for a get as a store, so its use is reported too.

use std::error::Error;
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use tinykv_harness::bench::{Bench, key};
use tinykv_harness::operator::region_of;
use tinykv_harness::{Cluster, ControlGroup, Node, Usage, health};
use tokio::time::Instant;

use crate::program;

type Outcome<T> = Result<T, Box<dyn Error>>;

const STORES_MIN: usize = 3;
const STORES_MAX: usize = 9;
const CALLERS_PER_STORE: usize = 64;
const KEYS: u64 = 100_000;

/// The length of a sample. The one that follows `SPREAD_SECONDS` of load is the result.
const SAMPLE_SECONDS: usize = 10;
const SPREAD_SECONDS: usize = 60;

/// The aim for the throughput of nine stores, as a multiple of that of three.
const SPEEDUP_AIM: f64 = 2.5;

/// Compares three stores with nine under uniform load, each with an equal share of a core. Fails
/// unless each of the nine does half of the mean work after a minute. Needs root.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Workloads to run
    #[arg(value_parser = ["get", "put"], default_values = ["get", "put"])]
    workloads: Vec<String>,
    /// Reach nine stores only in this way
    #[arg(long, value_enum)]
    only: Option<Way>,
    /// Each store's share of a core, in percent
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(5..=6_400))]
    share: u32,
    /// The tinykv-ctl to measure [default: the one next to this program]
    #[arg(long, value_name = "FILE")]
    ctl: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Way {
    /// Add six stores to the three under load
    Grown,
    /// Start a new cluster
    New,
}

pub(crate) fn main(args: Args) -> ExitCode {
    let group = |number| ControlGroup::with_cpu(&format!("tinykv-share-{number}"), args.share);
    match (0..STORES_MAX).map(group).collect::<io::Result<Vec<_>>>() {
        Ok(groups) => program::run(async {
            tokio::select! {
                done = Box::pin(run(&args, &groups)) => done.map_err(|error| error.to_string()),
                // Returning removes the groups.
                _ = tokio::signal::ctrl_c() => Err("interrupted".to_owned()),
            }
        }),
        Err(error) => {
            let why = format!("no control group with a limit of CPU time: {error}");
            tinykv_harness::skip("scale-out", &why);
            ExitCode::SUCCESS
        }
    }
}

async fn run(args: &Args, groups: &[ControlGroup]) -> Outcome<()> {
    let mut is_spread = true;
    for workload in &args.workloads {
        let mut cluster = start(args, groups, STORES_MIN).await?;
        let base = measure(&cluster, workload).await?;
        for way in [Way::Grown, Way::New] {
            match way {
                _ if args.only.is_some_and(|only| only != way) => continue,
                Way::Grown => cluster.start_all()?,
                Way::New => {
                    cluster.kill_all()?;
                    cluster = start(args, groups, STORES_MAX).await?;
                }
            }
            let sample = measure(&cluster, workload).await?;
            let mut least = least_of_mean(&sample.stores_cpu);
            // Small batches cost more per call, so CPU time overstates the work of a store with few gets.
            if workload == "get" {
                least = least.min(least_of_mean(&sample.keys_led));
            }
            println!(
                "{workload}, {way:?}: nine stores serve {:.2} times the calls of three (aim: {SPEEDUP_AIM}); \
                 the least loaded does {least:.2} of the mean work",
                sample.calls_per_second / base.calls_per_second
            );
            is_spread &= least >= 0.5;
        }
    }
    Ok(program::require(
        is_spread,
        "each store does half of the mean work",
    )?)
}

/// Plans a cluster with default settings and a store for each group, and starts the first `stores`.
async fn start(args: &Args, groups: &[ControlGroup], stores: usize) -> Outcome<Cluster> {
    let mut cluster = Cluster::new(&program::ctl_or(args.ctl.as_deref())?, 1, groups.len())?;
    for (number, group) in groups.iter().enumerate() {
        cluster.site(Node::Store(number)).control_group = Some(group.procs_file());
    }
    cluster.start(Node::Placement(0))?;
    (0..stores).try_for_each(|number| cluster.start(Node::Store(number)))?;
    health::wait_until_replicated(&cluster.placements(), stores, Duration::from_mins(1)).await?;
    Ok(cluster)
}

/// The throughput and the distribution of work during `SAMPLE_SECONDS`.
#[derive(Debug, Default)]
struct Sample {
    calls_per_second: f64,
    /// Each store's use of a core, in percent.
    stores_cpu: Vec<f64>,
    /// The percentage of the keys that each store leads at the end.
    keys_led: Vec<f64>,
}

/// Loads the running stores, prints every sample, and returns the last.
async fn measure(cluster: &Cluster, workload: &str) -> Outcome<Sample> {
    let running = (0..STORES_MAX).filter_map(|number| cluster.process_id(Node::Store(number)));
    let mut processes: Vec<u32> = running.collect();
    let (stores, callers) = (processes.len(), processes.len() * CALLERS_PER_STORE);
    let mut bench = Bench::start(
        cluster,
        &format!("{workload} --keys {KEYS} --callers {callers}"),
    )?;
    processes.push(bench.process_id().ok_or("`bench` has exited")?);
    let cpu_times = || -> io::Result<Vec<Duration>> {
        processes.iter().map(|id| Ok(Usage::of(*id)?.cpu)).collect()
    };
    bench.next_second().await?;
    println!("{workload} on {stores} stores:");
    let mut sample = Sample::default();
    for second in (0..=SPREAD_SECONDS).step_by(SAMPLE_SECONDS) {
        let (before, begun, mut calls, mut errors) = (cpu_times()?, Instant::now(), 0, 0);
        for _ in 0..SAMPLE_SECONDS {
            let progress = bench.next_second().await?;
            calls += progress.calls;
            errors += progress.errors;
        }
        let times = cpu_times()?.into_iter().zip(before);
        let percent = |time: Duration| 100.0 * time.div_duration_f64(begun.elapsed());
        let cpu =
            Vec::from_iter(times.map(|(after, before)| percent(after.saturating_sub(before))));
        let (regions, keys_led) = leadership(cluster, stores).await?;
        sample = Sample {
            calls_per_second: calls as f64 / SAMPLE_SECONDS as f64,
            stores_cpu: cpu[..stores].to_vec(),
            keys_led,
        };
        println!(
            "  from {second:2} s: {:6.0} calls/s, {errors} errors, {regions} regions; % of a core: \
             generator {:.0}, stores {:.1?}; % of keys led: {:.0?}",
            sample.calls_per_second, cpu[stores], sample.stores_cpu, sample.keys_led
        );
    }
    bench.stop().await?;
    Ok(sample)
}

/// Returns the number of regions, and the percentage of the keys that each store leads.
async fn leadership(cluster: &Cluster, stores: usize) -> Outcome<(usize, Vec<f64>)> {
    let overview = health::overview(&cluster.placements()).await;
    let overview = overview.ok_or("placement does not respond")?;
    let mut led = vec![0.0; stores];
    for permille in 0..1_000 {
        if let Some(region) = region_of(&overview, &key(KEYS * permille / 1_000))
            && let Some(leader) = &region.leader
            && let Some(Node::Store(number)) = health::store_of(cluster, &overview, leader.store_id)
        {
            led[number] += 0.1;
        }
    }
    Ok((overview.regions.len(), led))
}

/// Returns the smallest value as a share of the mean.
fn least_of_mean(values: &[f64]) -> f64 {
    let mean = values.iter().sum::<f64>() / values.len() as f64;
    values.iter().copied().fold(f64::INFINITY, f64::min) / mean
}
