//! `playground`: runs a complete cluster on this machine with one command.
//!
//! Each role runs as a separate child process of this binary, under a hidden subcommand, so that a
//! user can `kill -9` one and watch the effect. The playground prints each process's address, waits
//! until every region has its replicas, and prints example commands. It then reports processes that
//! exit, and stops all of them on a signal. Data is kept with `--tag` or `--data-dir` and deleted
//! otherwise. A test takes free [`ports`], and controls the processes with [`commands`].

pub(crate) mod banner;
mod certificates;
mod commands;
mod directory;
mod layout;
mod ports;
mod process;
mod replicas;
mod temporary;

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures::future::{OptionFuture, join_all};
use serde::Serialize;
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_console::output;
use tinykv_console::signals::Signals;
use tinykv_process::memory::{BUDGET_MIN, system_budget};
use tokio::time::{Instant, MissedTickBehavior, interval, timeout_at};

use crate::build_profile::warn_if_unoptimised;
use crate::probes::overview_with_probes;
use crate::status::Overview;
use certificates::Certificates;
use commands::Commands;
use directory::Directory;
use layout::{ProcessConfig, Role};
use ports::Ports;
use process::Process;

pub(crate) use temporary::with_temporary_cluster;

/// Polling interval for child processes and for cluster readiness.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout for every region to have all its replicas.
const READY_TIMEOUT: Duration = Duration::from_mins(1);
/// Timeout of one status request.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Flags of `playground`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PlaygroundArgs {
    /// Number of stores; with fewer than 3, regions have one replica
    #[arg(long, value_name = "N", default_value_t = 3)]
    pub(crate) stores: u16,
    /// Number of placement members: 1 or 3
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) placements: u16,
    /// Keep the data in ~/.tinykv/NAME for the next start
    #[arg(long, value_name = "NAME", conflicts_with = "data_dir")]
    pub(crate) tag: Option<String>,
    /// Keep the data in DIR for the next start
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Offset to add to every port
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub(crate) port_offset: u16,
    /// Use ports that no other program has; `-o json` prints the addresses as one line
    #[arg(long, conflicts_with_all = ["port_offset", "tag", "data_dir"])]
    pub(crate) free_ports: bool,
    /// Execute `kill NAME` and `start NAME` from standard input, each with a line of JSON as its reply,
    /// and stop at the end of the input
    #[arg(long)]
    pub(crate) stdin_commands: bool,
    /// Require TLS, using certificates generated in the data directory
    #[arg(long)]
    pub(crate) tls: bool,
}

/// The format in which the playground reports its processes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReportFormat {
    /// Human-readable lines.
    Text,
    /// One line of JSON once the cluster is ready. All other output goes to standard error.
    Json,
}

impl ReportFormat {
    fn print(self, text: &str) {
        match self {
            ReportFormat::Text => output::print_best_effort(text),
            ReportFormat::Json => output::print_note(text),
        }
    }
}

/// The JSON description of a cluster that is ready.
#[derive(Debug, Serialize)]
struct ClusterInfo<'a> {
    placements: Vec<ProcessInfo<'a>>,
    stores: Vec<ProcessInfo<'a>>,
    /// The directory of the certificates, if TLS is enabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    certificates: Option<String>,
}

#[derive(Debug, Serialize)]
struct ProcessInfo<'a> {
    name: &'a str,
    process: u32,
    address: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    redis: Option<&'a str>,
}

impl<'a> ClusterInfo<'a> {
    fn new(processes: &'a [Process], certificates: Option<&Certificates>) -> ClusterInfo<'a> {
        let of_role = |role| {
            let found = processes.iter().filter(|it| it.config.role == role);
            found.map(ProcessInfo::new).collect()
        };
        ClusterInfo {
            placements: of_role(Role::Placement),
            stores: of_role(Role::Store),
            certificates: certificates.map(|it| it.dir.display().to_string()),
        }
    }
}

impl<'a> ProcessInfo<'a> {
    fn new(process: &'a Process) -> ProcessInfo<'a> {
        ProcessInfo {
            name: &process.config.name,
            process: process.id,
            address: &process.config.address,
            redis: process.config.resp_address.as_deref(),
        }
    }
}

/// Runs a cluster until a signal stops it.
pub(crate) async fn run(args: PlaygroundArgs, report: ReportFormat) -> Result<(), Failure> {
    let mut signals = Signals::listen()?;
    let directory = Directory::from_args(&args).map_err(Failure::Refused)?;
    let mut ports = if args.free_ports {
        Ports::Free(Vec::new())
    } else {
        Ports::Fixed(args.port_offset)
    };
    let mut planned =
        layout::plan(&args, directory.path(), &mut ports).map_err(Failure::Refused)?;
    check_addresses(&planned).map_err(Failure::Refused)?;
    let certificates = args
        .tls
        .then(|| Certificates::issue_for(directory.path(), &mut planned))
        .transpose()?;
    report.print(&format!(
        "data: {}{}",
        directory.path().display(),
        if directory.is_kept() {
            " (kept)"
        } else {
            " (removed at the end; keep it with --tag NAME or --data-dir DIR)"
        }
    ));
    warn_if_unoptimised();
    let mut processes = Vec::new();
    let result = {
        let commands = args.stdin_commands.then(Commands::listen).transpose();
        let commands = commands.map_err(|it| Failure::Refused(format!("standard input: {it}")))?;
        let closed = OptionFuture::from(commands.as_ref().map(Commands::closed));
        let certificates = certificates.as_ref();
        tokio::select! {
            failed = supervise(report, directory.path(), &planned, certificates, &mut processes, commands) => {
                failed.map(|never| match never {})
            }
            () = signals.next() => Ok(()),
            Some(()) = closed => Ok(()),
        }
    };
    // A test should not wait for an orderly stop of data that is then deleted.
    if args.stdin_commands && !directory.is_kept() {
        join_all(processes.iter_mut().map(Process::kill)).await;
    }
    stop(report, &mut processes).await;
    if result.is_err() && !directory.is_kept() {
        show_logs(&processes);
    }
    result
}

/// Starts the processes, announces the cluster, and then reports exits and executes commands.
async fn supervise(
    report: ReportFormat,
    dir: &Path,
    planned: &[ProcessConfig],
    certificates: Option<&Certificates>,
    processes: &mut Vec<Process>,
    mut commands: Option<Commands>,
) -> Result<!, Failure> {
    // Divide the memory budget, because the processes share one machine or container.
    let memory = system_budget() / planned.len() as u64;
    let memory = memory.max(BUDGET_MIN);
    for planned in planned {
        let process = Process::start(planned.clone(), memory, process::Inherited::Settings)
            .map_err(Failure::Refused)?;
        let resp = match &planned.resp_address {
            Some(address) => format!(", redis-cli at {address}"),
            None => String::new(),
        };
        report.print(&format!(
            "{:<12} process {:<8} {}{resp}",
            planned.name, process.id, planned.address
        ));
        processes.push(process);
    }
    let members: Vec<String> = planned
        .iter()
        .filter(|planned| planned.role == Role::Placement)
        .map(|planned| planned.address.clone())
        .collect();
    let credentials = certificates
        .map(|it| it.process.clone())
        .unwrap_or_default();
    let link = Link::new_with(&members, STATUS_TIMEOUT, credentials.clone());
    let stores = planned.len() - members.len();
    tokio::select! {
        ready = prepare(report, &link, stores, dir) => ready?,
        ended = first_exit(processes) => return Err(ended),
    }
    match report {
        ReportFormat::Text => {
            let banner = banner::banner(planned, processes, certificates);
            report.print(banner.trim_end_matches('\n'));
        }
        ReportFormat::Json => {
            let info = serde_json::to_string(&ClusterInfo::new(processes, certificates));
            output::print_best_effort(&info.expect("it has only strings and numbers"));
        }
    }
    let mut watch = interval(POLL_INTERVAL);
    watch.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        tokio::select! {
            _ = watch.tick() => report_exits(report, processes),
            Some(line) = OptionFuture::from(commands.as_mut().map(Commands::next)) => {
                commands::execute(&line, processes, &credentials).await;
            }
        }
        if commands.is_none() && !processes.iter().any(Process::is_running) {
            return Err(Failure::Refused("every process has ended".to_owned()));
        }
    }
}

/// Checks that all addresses are free before any process starts, so that no partial cluster is left
/// behind.
fn check_addresses(planned: &[ProcessConfig]) -> Result<(), String> {
    for planned in planned {
        for address in std::iter::once(&planned.address)
            .chain(&planned.resp_address)
            .chain(&planned.discovery_address)
        {
            TcpListener::bind(address).map_err(|error| {
                format!(
                    "{address}: {error} for {}; give --port-offset N to move every port, or --free-ports",
                    planned.name
                )
            })?;
        }
    }
    Ok(())
}

/// Waits for the stores, and then for the number of replicas that suits them.
async fn prepare(
    report: ReportFormat,
    link: &Link,
    stores: usize,
    dir: &Path,
) -> Result<(), Failure> {
    let overview = wait_until_ready(link, stores).await?;
    match replicas::maybe_fit(link, &overview, dir).await {
        Ok(None) => {}
        Ok(Some(count)) => {
            report.print(&format!(
                "replica_count is now {count}, to suit the number of stores"
            ));
            wait_until_ready(link, stores).await?;
        }
        // The cluster serves with its former count, and its user needs it running to remove the cause.
        Err(failure) => report.print(&format!(
            "replica_count does not suit the number of stores: {failure}"
        )),
    }
    Ok(())
}

async fn wait_until_ready(link: &Link, stores: usize) -> Result<Overview, Failure> {
    let deadline = Instant::now() + READY_TIMEOUT;
    let mut watch = interval(POLL_INTERVAL);
    let mut last = String::from("no placement member answered");
    loop {
        if timeout_at(deadline, watch.tick()).await.is_err() {
            return Err(Failure::Unreachable(format!(
                "the cluster was not ready within {} s: {last}",
                READY_TIMEOUT.as_secs()
            )));
        }
        match timeout_at(deadline, overview_with_probes(link)).await {
            Ok(Ok(overview)) if is_ready(&overview, stores) => return Ok(overview),
            Ok(Ok(overview)) => last = overview.one_line(),
            Ok(Err(failure)) => last = failure.to_string(),
            Err(_) => {}
        }
    }
}

fn is_ready(overview: &Overview, stores: usize) -> bool {
    overview.stores_up() >= stores && overview.is_started
}

async fn first_exit(processes: &mut [Process]) -> Failure {
    let mut watch = interval(POLL_INTERVAL);
    loop {
        watch.tick().await;
        for process in processes.iter_mut() {
            if let Some(status) = process.poll_exit() {
                return Failure::Refused(format!(
                    "{} {}; its log ends with:\n{}",
                    process.config.name,
                    process::describe(status),
                    last_lines(process)
                ));
            }
        }
    }
}

fn report_exits(report: ReportFormat, processes: &mut [Process]) {
    for process in processes {
        if let Some(status) = process.poll_exit() {
            report.print(&format!(
                "{} (process {}) {}; {}",
                process.config.name,
                process.id,
                process::describe(status),
                process::exit_advice(status, &banner::command_line(&process.config))
            ));
        }
    }
}

/// Stops the stores first, while the placement driver is still running, and then the placement
/// members.
async fn stop(report: ReportFormat, processes: &mut [Process]) {
    for role in [Role::Store, Role::Placement] {
        let mut of_role: Vec<_> = processes
            .iter_mut()
            .filter(|process| process.config.role == role)
            .collect();
        for process in &of_role {
            process.terminate();
        }
        for process in &mut of_role {
            if !process.wait_for_exit().await {
                report.print(&format!(
                    "{} did not stop in time and was killed",
                    process.config.name
                ));
            }
        }
    }
}

fn show_logs(processes: &[Process]) {
    for process in processes {
        output::print_note(&format!(
            "--- the log of {} ends with:\n{}",
            process.config.name,
            last_lines(process)
        ));
    }
}

fn last_lines(process: &Process) -> String {
    let log = std::fs::read_to_string(&process.config.log).unwrap_or_default();
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(5)..].join("\n")
}
