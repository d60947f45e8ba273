//! Fault and load scenarios that run against a cluster of real processes.

mod connections;
mod container;
mod descriptors;
mod difference;
mod drain;
mod failover;
mod growth;
mod idle;
mod jobs;
mod moves;
mod overload;
mod packages;
mod placement;
mod power;
mod reconnect;
mod restarts;
mod rolling;
mod slow_readers;
mod transactions;
mod upgrade;

pub use connections::{ConnectionsReport, connections};
pub use container::{ContainerReport, container};
pub use descriptors::{Descriptors, DescriptorsReport, descriptors};
pub use difference::{DifferenceReport, difference, insert_stray_key};
pub use drain::{DrainReport, drain};
pub use failover::{Distribution, failover, silent_failover};
pub use growth::{GrowthReport, growth};
pub use idle::{IdleReport, idle};
pub use jobs::{JobQueue, JobsReport, jobs};
pub use moves::{MovesReport, moves};
pub use overload::{CallKind, OverloadReport, Rates, overload};
pub use packages::{PackagesReport, packages};
pub use placement::{PlacementReport, placement};
pub use power::{PowerReport, power};
pub use reconnect::{
    Application, Outage, ReconnectReport, agreed_primary, reconnect, start_with_discovery,
};
pub use restarts::{RestartsReport, restart_with_new_ip, restarts};
pub use rolling::{RollingReport, rolling};
pub use slow_readers::{SlowReadersReport, slow_readers};
pub use transactions::{TransactionsReport, transactions};
pub use upgrade::{UpgradeReport, upgrade};

use std::path::Path;
use std::time::Duration;

use nix::sys::signal::Signal;

use super::health::wait_until_replicated;
use super::{Cluster, Node};

/// Timeout for a cluster to become fully replicated.
const REPLICATION_TIMEOUT: Duration = Duration::from_mins(1);

/// Timeout for a process to stop.
const STOP_TIMEOUT: Duration = Duration::from_mins(1);

/// Starts one placement member and three stores, and waits until the cluster is fully replicated.
async fn replicated_cluster(binary: &Path) -> Result<Cluster, String> {
    start(Cluster::new(binary, 1, 3).map_err(|error| error.to_string())?).await
}

/// Starts a cluster and waits until it is fully replicated.
///
/// # Errors
/// A process cannot be started, or the wait times out. The timeout message includes the cluster's
/// state and logs.
pub async fn start(mut cluster: Cluster) -> Result<Cluster, String> {
    cluster.start_all().map_err(|error| error.to_string())?;
    wait(&mut cluster).await?;
    Ok(cluster)
}

/// Waits until all stores are up and every region has a leader and all its replicas.
///
/// # Errors
/// The wait times out. The message includes the cluster's state and logs.
pub async fn wait(
    cluster: &mut Cluster,
) -> Result<tinykv_proto::placement::OverviewResponse, String> {
    let (placements, stores) = (cluster.placements(), cluster.stores().len());
    let whole = wait_until_replicated(&placements, stores, REPLICATION_TIMEOUT).await;
    whole.map_err(|problem| {
        let ended: Vec<String> = cluster
            .nodes()
            .into_iter()
            .filter_map(|node| match cluster.poll_exit(node) {
                Ok(Some(status)) => Some(format!("{node:?} ended: {status}")),
                _ => None,
            })
            .collect();
        format!("{problem}\n{}\n{}", ended.join("\n"), cluster.logs())
    })
}

/// Stops a process with SIGTERM and waits for it to exit successfully.
///
/// # Errors
/// The process fails or does not exit.
pub async fn stop(cluster: &mut Cluster, node: Node) -> Result<(), String> {
    let stop = cluster.signal(node, Signal::SIGTERM);
    stop.map_err(|error| error.to_string())?;
    let ended = tokio::time::timeout(STOP_TIMEOUT, cluster.wait_for_exit(node)).await;
    let ended = ended.map_err(|_| format!("it did not stop within {STOP_TIMEOUT:?}"))?;
    let status = ended.map_err(|error| error.to_string())?;
    if status.success() {
        Ok(())
    } else {
        Err(format!("it ended with {status}"))
    }
}
