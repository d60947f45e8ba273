//! Measures the calls that a cluster completes when it is offered more than it can serve.

use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use tinykv_harness::scenario::{CallKind, OverloadReport, overload};

use crate::program;

/// The share of the peak that must complete at any load.
const COMPLETED_SHARE_MIN: f64 = 0.5;

/// The time within which service must be normal after the load.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(5);

/// Offers each kind of call at one and at ten times what three stores can serve. Fails if less than half of
/// the peak completes, or if service is not normal within 5 s after the load.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// The kinds of call [default: all]
    kinds: Vec<CallKind>,
    /// Maximum number of calls in flight
    #[arg(long, default_value_t = 4_000)]
    clients: usize,
    /// Duration of each of the two loads. The second half is measured
    #[arg(long, default_value_t = 24)]
    seconds: u64,
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::run(run(args))
}

async fn run(args: Args) -> Result<(), String> {
    let kinds = if args.kinds.is_empty() {
        CallKind::value_variants()
    } else {
        &args.kinds
    };
    println!(
        "call                peak/s  at 1 ×  at 10 ×  failed/s  recovery s  light p99 ms: idle, 1 ×, 10 ×"
    );
    let mut missed = Vec::new();
    let report = |report: OverloadReport| {
        let OverloadReport {
            kind,
            peak,
            at_peak,
            overloaded,
            recovery,
            idle_p99_us,
        } = report;
        let [once, tenfold] = [at_peak, overloaded].map(|it| it.completed / peak);
        let light = [idle_p99_us, at_peak.light_p99_us, overloaded.light_p99_us]
            .map(|it| f64::from(it) / 1e3);
        let (name, failed, seconds) = (
            format!("{kind:?}"),
            overloaded.failed,
            recovery.as_secs_f64(),
        );
        println!(
            "{name:18}{peak:8.0}{once:8.2}{tenfold:9.2}{failed:10.0}{seconds:12.1}  {light:.1?}"
        );
        if once.min(tenfold) <= COMPLETED_SHARE_MIN || recovery > RECOVERY_TIME_MAX {
            missed.push(name);
        }
    };
    overload(
        &program::ctl()?,
        kinds,
        args.clients,
        Duration::from_secs(args.seconds),
        report,
    )
    .await?;
    if missed.is_empty() {
        Ok(())
    } else {
        Err(format!("outside the bounds: {}", missed.join(", ")))
    }
}
