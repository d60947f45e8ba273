//! Runs unmodified Sentinel and cluster-mode clients while the store that they use fails.
//!
//! Each application adds numbered jobs until it is killed. It prints `added N MS` when a job is
//! acknowledged and `completed N MS` when it has run, with the time in milliseconds.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde::Serialize;
use tempfile::NamedTempFile;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep};

use super::{JobQueue, start, stop};
use crate::health::wait_until_healthy;
use crate::resp::{Answer, Connection};
use crate::{Cluster, Node, free_ports};

const STEP_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Number of new jobs that show that an application works.
const PROOF_JOBS: usize = 10;

/// An application and its way to find a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Application {
    /// BullMQ with Sentinel
    Bullmq,
    /// Celery with Sentinel
    Celery,
    /// Writes and reads of ioredis in cluster mode
    Ioredis,
    /// Writes and reads of redis-py in cluster mode
    RedisPy,
    /// Writes and reads of phpredis in cluster mode
    Php,
    /// Writes and reads of redis-rb with Sentinel
    Ruby,
    /// Writes and reads of redis-rb in cluster mode
    RubyCluster,
}

/// A failure of the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Outage {
    /// SIGTERM.
    Stop,
    /// SIGKILL.
    Kill,
    /// SIGSTOP, which leaves the connections open.
    Silence,
}

/// The effect of one outage on one application.
#[derive(Debug, Serialize)]
pub struct ReconnectReport {
    /// The application.
    pub application: Application,
    /// The failure of its store.
    pub outage: Outage,
    /// The longest time without a completed job.
    pub pause_ms: u64,
}

impl Application {
    /// Returns whether the client leaves a store that accepts connections and does not answer.
    fn leaves_silent_store(self) -> bool {
        !matches!(self, Application::Php | Application::RubyCluster)
    }
}

/// A running application. Dropping it kills the program.
struct Program {
    application: Application,
    output: NamedTempFile,
    _child: Child,
}

/// Applies each outage to the primary, which returns only after all applications work again.
///
/// # Errors
/// An application does not recover, or a planned stop loses a job.
pub async fn reconnect(
    binary: &Path,
    applications: &[Application],
    outages: &[Outage],
) -> Result<Vec<ReconnectReport>, String> {
    let (mut cluster, _) = start_with_discovery(binary, &["--resp-cluster=on"]).await?;
    let timeout_s = if outages.contains(&Outage::Silence) {
        3
    } else {
        60
    };
    let programs = applications
        .iter()
        .map(|it| Program::start(*it, cluster.resp(), timeout_s));
    let programs: std::io::Result<Vec<_>> = programs.collect();
    let (programs, mut reports) = (programs.map_err(|error| error.to_string())?, Vec::new());
    for outage in outages {
        let round = Box::pin(run_round(&mut cluster, &programs, *outage)).await;
        reports.extend(round.map_err(|it| format!("{outage:?}: {it}\n{}", cluster.logs()))?);
    }
    Ok(reports)
}

/// Starts three stores with discovery ports and these arguments. Returns the ports once each store knows the others.
///
/// # Errors
/// The cluster does not start.
pub async fn start_with_discovery(
    binary: &Path,
    arguments: &[&str],
) -> Result<(Cluster, Vec<u16>), String> {
    let mut planned = Cluster::new(binary, 1, 3).map_err(|error| error.to_string())?;
    let ports = free_ports(3).map_err(|error| error.to_string())?;
    for (store, port) in ports.iter().enumerate() {
        planned.add_arguments(
            Node::Store(store),
            &[&format!("--resp-discovery-port={port}")],
        );
    }
    let cluster = start(planned.with_store_arguments(arguments)).await?;
    for address in cluster.resp() {
        let ask = || Connection::open(address)?.call(&["SENTINEL", "sentinels", "mymaster"]);
        let knows_all =
            || matches!(ask(), Ok(Answer::Array(others)) if others.len() == 2).then_some(());
        poll(knows_all)
            .await
            .ok_or_else(|| format!("{address} does not list the other stores"))?;
    }
    agreed_primary(cluster.resp()).await?;
    Ok((cluster, ports))
}

/// Waits until the Redis ports all name the same one of them, and returns its index.
///
/// # Errors
/// The wait times out.
pub async fn agreed_primary(ports: &[String]) -> Result<usize, String> {
    let ask = |port: &String| {
        let question = ["SENTINEL", "get-master-addr-by-name", "mymaster"];
        let answer = Connection::open(port).ok()?.call(&question).ok()?;
        let words = |it: &String| Answer::Array(it.split(':').map(Answer::bulk).collect());
        ports.iter().position(|it| words(it) == answer)
    };
    let agreed = poll(|| ports.iter().map(ask).reduce(|a, b| a.filter(|_| a == b))?).await;
    agreed.ok_or_else(|| format!("{ports:?} do not agree on one of them"))
}

async fn run_round(
    cluster: &mut Cluster,
    programs: &[Program],
    outage: Outage,
) -> Result<Vec<ReconnectReport>, String> {
    for store in cluster.stores() {
        wait_until_healthy(&store, STEP_TIMEOUT).await?;
    }
    for program in programs {
        program.until_working().await?;
    }
    let node = Node::Store(agreed_primary(cluster.resp()).await?);
    let marks = Vec::from_iter(programs.iter().map(|it| it.events("completed").len() - 1));
    let describe = |error: std::io::Error| error.to_string();
    match outage {
        Outage::Stop => stop(cluster, node).await?,
        Outage::Kill => cluster.kill(node).map_err(describe)?,
        Outage::Silence => cluster.signal(node, Signal::SIGSTOP).map_err(describe)?,
    }
    let mut reports = Vec::new();
    for (program, mark) in programs.iter().zip(marks) {
        if outage == Outage::Silence && !program.application.leaves_silent_store() {
            continue;
        }
        program.until_working().await?;
        let completed = program.events("completed").split_off(mark);
        if outage == Outage::Stop {
            program.until_completed_from(completed[0].0).await?;
        }
        let pauses = completed
            .windows(2)
            .map(|it| it[1].1.saturating_sub(it[0].1));
        reports.push(ReconnectReport {
            application: program.application,
            outage,
            pause_ms: pauses.max().unwrap_or(0),
        });
    }
    match outage {
        Outage::Stop | Outage::Kill => cluster.start(node).map_err(describe)?,
        Outage::Silence => cluster.signal(node, Signal::SIGCONT).map_err(describe)?,
    }
    Ok(reports)
}

impl Program {
    fn start(
        application: Application,
        ports: &[String],
        timeout_s: u32,
    ) -> std::io::Result<Program> {
        let mut command = match application {
            Application::Bullmq | Application::Ioredis => {
                JobQueue::Bullmq.interpreter(include_str!("reconnect/applications.cjs"))
            }
            Application::Celery | Application::RedisPy => {
                JobQueue::Celery.interpreter(include_str!("reconnect/applications.py"))
            }
            Application::Php => {
                let mut php = Command::new("php");
                php.args([
                    "-r",
                    include_str!("reconnect/application.php").trim_start_matches("<?php"),
                ]);
                php
            }
            Application::Ruby | Application::RubyCluster => {
                let mut ruby = Command::new("ruby");
                ruby.args(["-e", include_str!("reconnect/applications.rb")]);
                ruby
            }
        };
        let output = tempfile::Builder::new().append(true).tempfile()?;
        let child = command
            .args([
                format!("{application:?}"),
                ports.join(","),
                timeout_s.to_string(),
            ])
            .stdin(Stdio::null())
            .stdout(output.as_file().try_clone()?)
            .stderr(output.as_file().try_clone()?)
            .kill_on_drop(true)
            .spawn()?;
        Ok(Program {
            application,
            output,
            _child: child,
        })
    }

    /// Waits until jobs that are added from now on complete.
    async fn until_working(&self) -> Result<(), String> {
        let next = self.jobs("added").last().map_or(0, |last| last + 1);
        let works = || (self.jobs("completed").range(next..).count() >= PROOF_JOBS).then_some(());
        poll(works)
            .await
            .ok_or_else(|| self.failure("completes no jobs"))
    }

    /// Waits until the acknowledged jobs from `first` on have completed.
    async fn until_completed_from(&self, first: u64) -> Result<(), String> {
        let added = self.jobs("added").split_off(&first);
        let done = poll(|| added.is_subset(&self.jobs("completed")).then_some(())).await;
        done.ok_or_else(|| {
            self.failure(&format!(
                "has not run {:?}",
                &added - &self.jobs("completed")
            ))
        })
    }

    fn jobs(&self, kind: &str) -> BTreeSet<u64> {
        self.events(kind).into_iter().map(|(job, _)| job).collect()
    }

    /// Returns the job and the time of each event of a kind.
    fn events(&self, kind: &str) -> Vec<(u64, u64)> {
        let parse = |line: &str| {
            let (job, ms) = line.strip_prefix(kind)?.trim().split_once(' ')?;
            Some((job.parse().ok()?, ms.parse().ok()?))
        };
        self.text().lines().filter_map(parse).collect()
    }

    fn text(&self) -> String {
        std::fs::read_to_string(self.output.path()).unwrap_or_default()
    }

    fn failure(&self, problem: &str) -> String {
        let text = self.text();
        let is_error = |it: &&str| !it.starts_with("added") && !it.starts_with("completed");
        let errors = Vec::from_iter(text.lines().filter(is_error));
        let last = errors[errors.len().saturating_sub(60)..].join("\n");
        format!("{:?} {problem}\n{last}", self.application)
    }
}

async fn poll<T>(attempt: impl Fn() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    loop {
        match attempt() {
            None if Instant::now() < deadline => sleep(POLL_INTERVAL).await,
            result => return result,
        }
    }
}
