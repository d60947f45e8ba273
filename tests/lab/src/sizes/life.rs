//! Takes a cluster through the steps of its life at two sizes, one ten times the other, and compares their costs.
//!
//! Every process, `tinykv-ctl` included, is in a control group of 512 MiB, which also limits its page cache.

mod data;
mod meter;
mod steps;

use std::path::{Path, PathBuf};

use clap::Parser;
use tinykv_env::OsEnv;
use tokio::signal::unix::{SignalKind, signal};

use super::{Outcome, Report};
use crate::program;
use meter::Cost;
use steps::{Life, Step};

/// The limit of each control group, and the budget that a process derives from it.
const MEMORY_BYTES: u64 = 512 << 20;
const BUDGET_BYTES: u64 = MEMORY_BYTES / 8 * 7;

/// The ratio of the two sizes, and the limits on the ratios of their costs.
const GROWTH: u64 = 10;
const CPU_RATIO_MAX: f64 = 13.0;
const MEMORY_RATIO_MAX: f64 = 1.5;
const TIME_RATIO_MAX: f64 = 2.0;

/// A quick step may take this long at any size.
const QUICK_SECONDS: f64 = 1.0;

/// Smaller figures count as these, which samples can still resolve.
const CPU_SECONDS_MIN: f64 = 0.05;
const MEMORY_BYTES_MIN: u64 = 8 << 20;

/// The disk holds the data, a backup, and the copy that verifies it.
const DISK_PERCENT: u64 = 330;

const MIB: f64 = (1 << 20) as f64;
const GB: f64 = 1e9;

/// Measure each step in the life of three stores with single replicas, with a tenth of the data and with
/// all. Needs root.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Gigabytes of incompressible data; less if the disk lacks 3.3 times as much
    #[arg(long, default_value_t = 20.0)]
    gb: f64,
    /// Measure another build of tinykv-ctl
    #[arg(long, value_name = "FILE")]
    ctl: Option<PathBuf>,
}

pub(super) async fn run(args: &Args) -> Outcome {
    // Dropping the cluster removes its control groups and its many gigabytes.
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        done = Box::pin(compare_sizes(args)) => done,
        _ = tokio::signal::ctrl_c() => Err("interrupted".into()),
        _ = terminate.recv() => Err("interrupted".into()),
    }
}

async fn compare_sizes(args: &Args) -> Outcome {
    let ctl = program::ctl_or(args.ctl.as_deref())?;
    let free_bytes = OsEnv::shared().available_space(&std::env::temp_dir())?;
    let bytes = ((args.gb * GB) as u64).min(free_bytes / DISK_PERCENT * 100);
    let small = Box::pin(measure(&ctl, bytes / GROWTH)).await?;
    let large = Box::pin(measure(&ctl, bytes)).await?;

    let mut report = Report::default();
    for ((step, small), large) in Step::ALL.into_iter().zip(small).zip(large) {
        println!("{step:?}:");
        compare(step, &small, &large, &mut report);
    }
    Ok(program::require(
        report.missed.is_empty(),
        &report.missed.join("; "),
    )?)
}

/// Runs all steps on a new cluster, and prints their costs as a table.
async fn measure(ctl: &Path, bytes: u64) -> Outcome<Vec<Cost>> {
    let mut life = Life::start(ctl, bytes).await?;
    println!(
        "| {:.1} GB | s | CPU s | MiB: store, placement, ctl | GB: stores, all | longest wait, ms |",
        bytes as f64 / GB
    );
    let mut costs = Vec::new();
    for step in Step::ALL {
        let cost = Box::pin(life.measure(step)).await;
        let cost = cost.map_err(|error| format!("{step:?}: {error}\n{}", life.logs()))?;
        let [store, placement, tool] = cost.memory_bytes.map(|it| it as f64 / MIB);
        let [stores, all] = cost.disk_bytes.map(|it| it as f64 / GB);
        println!(
            "| {step:?} | {:.2} | {:.2} | {store:.0}, {placement:.0}, {tool:.0} | {stores:.1}, {all:.1} | {} |",
            cost.time.as_secs_f64(),
            cost.cpu.as_secs_f64(),
            cost.longest_wait.as_millis()
        );
        costs.push(cost);
    }
    Ok(costs)
}

fn compare(step: Step, small: &Cost, large: &Cost, report: &mut Report) {
    let [small_cpu, large_cpu] = [small, large].map(|it| it.cpu.as_secs_f64().max(CPU_SECONDS_MIN));
    let name = format!("{step:?}, CPU time");
    report.limit(&name, large_cpu / small_cpu, CPU_RATIO_MAX);

    for (at, role) in meter::ROLES.into_iter().enumerate() {
        let [small, large] = [small, large].map(|it| it.memory_bytes[at].max(MEMORY_BYTES_MIN));
        // Stores and members have a budget, which their caches may fill.
        if role != meter::TOOL && large <= BUDGET_BYTES {
            continue;
        }
        let name = format!("{step:?}, memory of {role}");
        report.limit(&name, large as f64 / small as f64, MEMORY_RATIO_MAX);
    }

    let [small_time, large_time] = [small, large].map(|it| it.time.as_secs_f64());
    if step.is_quick() && large_time >= QUICK_SECONDS {
        let name = format!("{step:?}, time");
        report.limit(&name, large_time / small_time, TIME_RATIO_MAX);
    }
}
