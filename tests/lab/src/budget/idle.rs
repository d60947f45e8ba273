//! Measures a playground that serves no calls.

use std::io;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde::Deserialize;
use tinykv_harness::cost::{Threads, anonymous_bytes, proportional_bytes};
use tinykv_harness::free_ports;
use tokio::time::sleep;

use super::report::Report;
use super::{Outcome, Settings};
use crate::child::Server;

/// The port of a playground's first store, without an offset.
const STORE_PORT: u16 = 20_160;
/// Idle time before the measurement: longer than the default of `--hibernate-after-s`.
const HIBERNATION: Duration = Duration::from_secs(45);
/// Minimum duration of the measurement in seconds, so that it includes periodic tasks.
const SECONDS_MIN: u64 = 5;

/// The output of a playground that is ready.
#[derive(Deserialize)]
struct PlaygroundInfo {
    placements: Vec<Role>,
    stores: Vec<Role>,
}

#[derive(Deserialize)]
struct Role {
    process: u32,
}

/// Measures placement and the three stores, without the process that supervises them.
pub(super) async fn measure(settings: &Settings, report: &mut Report) -> Outcome<()> {
    let offset = free_ports(3)?[0] - STORE_PORT;
    let mut command = Command::new(&settings.binary);
    command.args(["-o", "json", "playground", "--port-offset"]);
    command.arg(offset.to_string()).stderr(Stdio::null());
    let (_playground, ready): (_, PlaygroundInfo) = Server::start(&mut command)?;
    let roles = ready.placements.iter().chain(&ready.stores);
    let processes: Vec<u32> = roles.map(|role| role.process).collect();
    sleep(HIBERNATION).await;
    let before = Threads::read(&processes)?;
    sleep(Duration::from_secs(settings.seconds.max(SECONDS_MIN))).await;
    let cores = Threads::read(&processes)?.since(&before).cores();
    let mebibytes = |size_of: fn(u32) -> io::Result<u64>| {
        let total: io::Result<u64> = processes.iter().copied().map(size_of).sum();
        total.map(|bytes| bytes as f64 / f64::from(1 << 20))
    };
    let (anonymous, proportional) = (mebibytes(anonymous_bytes)?, mebibytes(proportional_bytes)?);
    report.record_limit(
        "idle playground: anonymous memory, MiB",
        Some(anonymous),
        40.0,
    );
    report.record_target("idle playground: % of a core", 100.0 * cores, 1.0);
    report.record_target("idle playground: proportional set, MiB", proportional, 70.0);
    Ok(())
}
