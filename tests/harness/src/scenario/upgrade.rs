//! Performs a rolling upgrade from the last release to this one, under a workload in which no call
//! may fail. A rolling downgrade must work until the cluster version is raised. After that, the
//! older program must refuse to start, and change feeds must work.
//!
//! On a network, the cluster listens beyond loopback without TLS. The processes of both releases then have
//! `TINYKV_INSECURE`, as the changelog advises.

mod feeds;

use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tinykv_process::version::CLUSTER_VERSION_MAX;
use tokio::process::Command;
use tokio::time::{Instant, interval};

use super::{STOP_TIMEOUT, start, stop, wait};
use crate::exact::{ExactLoad, ExactStats};
use crate::load::client;
use crate::network::{Host, Network};
use crate::{Cluster, Node};

/// Timeout of one call. A stopping store transfers its leaderships first.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The timeout and the retry interval for raising the cluster version, respectively.
const RAISE_LIMIT: Duration = Duration::from_secs(10);
const RAISE_INTERVAL: Duration = Duration::from_millis(200);

/// The exit code of a program that rejects its data directory.
const REFUSED_EXIT_CODE: i32 = 3;

/// The results of the upgrade scenario.
#[derive(Clone, Debug, Default, Serialize)]
pub struct UpgradeReport {
    /// Whether each process had a host of its own, and listened beyond loopback.
    pub is_on_hosts: bool,
    /// Number of times that a process was restarted with the other release.
    pub replaced: u64,
    /// The longest time from a stop request until the cluster was fully replicated again, in
    /// milliseconds.
    pub slowest_ms: u64,
    /// Number of processes of the older release that refused to start after the cluster version was
    /// raised.
    pub refused: u64,
    /// Statistics of the workload.
    pub load: ExactStats,
}

/// Starts `members` placement members and three stores with the `old` program. Then restarts each
/// process with `new`, with `old`, and with `new` again. If `new` supports a higher cluster
/// version, raises the version and verifies that `old` refuses to start. Both programs must support
/// every role. Without a network, the cluster runs on loopback.
///
/// # Errors
/// A call failed, a read was stale, the cluster did not recover, or the `old` program still started
/// after the version was raised.
pub async fn upgrade(
    old: &Path,
    new: &Path,
    members: usize,
    workers: usize,
    network: Option<&mut Network>,
) -> Result<UpgradeReport, String> {
    let is_on_hosts = network.is_some();
    let planned = match network {
        Some(network) => network.cluster(old, Host::Own, members, 3),
        None => Cluster::new(old, members, 3),
    };
    let mut cluster = start(planned.map_err(|error| error.to_string())?).await?;
    let done = run(&mut cluster, new, old, workers).await;
    let done = done.map(|report| UpgradeReport {
        is_on_hosts,
        ..report
    });
    done.map_err(|problem| format!("{problem}\n{}", cluster.logs()))
}

async fn run(
    cluster: &mut Cluster,
    new: &Path,
    old: &Path,
    workers: usize,
) -> Result<UpgradeReport, String> {
    let placements = cluster.placements();
    let writing = client(&placements, CALL_TIMEOUT).await?;
    let reading = client(&placements, CALL_TIMEOUT).await?;
    let load = ExactLoad::start(&writing, &reading, workers).await?;
    let mut report = UpgradeReport::default();
    for program in [new, old, new] {
        for node in cluster.nodes() {
            let begin = Instant::now();
            let replaced = replace(cluster, node, program).await;
            replaced.map_err(|problem| format!("{node:?} to {}: {problem}", program.display()))?;
            report.replaced += 1;
            let took = begin.elapsed().as_millis() as u64;
            report.slowest_ms = report.slowest_ms.max(took);
        }
    }
    let version = wait(cluster).await?.cluster_version;
    if version < CLUSTER_VERSION_MAX {
        raise_version(cluster).await?;
        let served = Box::pin(feeds::check(&writing)).await;
        served.map_err(|error| format!("feeds just after the version is raised: {error}"))?;
        for node in [Node::Placement(0), Node::Store(0)] {
            check_downgrade_refused(cluster, node, old)
                .await
                .map_err(|problem| format!("{node:?} to {}: {problem}", old.display()))?;
            report.refused += 1;
        }
    }
    let served = Box::pin(feeds::check(&writing)).await;
    served.map_err(|error| format!("feeds after the upgrade: {error}"))?;
    report.load = load.stop().await?;
    match report.load.writes {
        0 => Err("nothing was written during the upgrade".to_owned()),
        _ => Ok(report),
    }
}

/// Raises the cluster version, which rules out a downgrade. Retries, because placement rejects the
/// request until every process has reported its new version.
async fn raise_version(cluster: &Cluster) -> Result<(), String> {
    let version = CLUSTER_VERSION_MAX.to_string();
    let begin = Instant::now();
    let mut tries = interval(RAISE_INTERVAL);
    loop {
        tries.tick().await;
        let raised = ctl(cluster, &["config", "set", "cluster_version", &version]).await;
        if raised.is_ok() || begin.elapsed() > RAISE_LIMIT {
            return raised;
        }
    }
}

/// Runs a command of `tinykv-ctl` that must succeed.
async fn ctl(cluster: &Cluster, arguments: &[&str]) -> Result<(), String> {
    let output = Command::new(cluster.program(Node::Store(0)))
        .args(["-u", &cluster.placements().join(","), "--timeout", "30"])
        .args(arguments)
        .output()
        .await
        .map_err(|error| error.to_string())?;
    if output.status.success() {
        Ok(())
    } else {
        Err(format!("{arguments:?}: {output:?}"))
    }
}

/// Verifies that the `old` program rejects a process's data, then restarts the process with its
/// previous program.
async fn check_downgrade_refused(
    cluster: &mut Cluster,
    node: Node,
    old: &Path,
) -> Result<(), String> {
    let right = cluster.program(node).to_owned();
    stop(cluster, node).await?;
    cluster.set_program(node, old);
    cluster.start(node).map_err(|error| error.to_string())?;
    let ended = tokio::time::timeout(STOP_TIMEOUT, cluster.wait_for_exit(node)).await;
    let ended = ended.map_err(|_| "it is let in".to_owned())?;
    let status = ended.map_err(|error| error.to_string())?;
    if status.code() != Some(REFUSED_EXIT_CODE) {
        return Err(format!(
            "it ended with {status}, not with {REFUSED_EXIT_CODE}"
        ));
    }
    cluster.set_program(node, &right);
    cluster.start(node).map_err(|error| error.to_string())?;
    wait(cluster).await.map(|_| ())
}

/// Stops a process gracefully and starts `program` on its data.
async fn replace(cluster: &mut Cluster, node: Node, program: &Path) -> Result<(), String> {
    stop(cluster, node).await?;
    cluster.set_program(node, program);
    cluster.start(node).map_err(|error| error.to_string())?;
    wait(cluster).await.map(|_| ())
}
