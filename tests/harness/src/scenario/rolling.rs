//! Writes records while the stores are killed and restarted one at a time.

use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use tinykv_client::RawClient;

use crate::health::{overview, store_of};
use crate::load::{Load, client};
use crate::{Cluster, Node};

use super::{replicated_cluster, wait};

/// Minimum downtime of a killed store.
const DOWNTIME: Duration = Duration::from_millis(700);

/// The results of the rolling scenario.
#[derive(Clone, Debug, Default, Serialize)]
pub struct RollingReport {
    /// Number of records read back and verified.
    pub records: usize,
    /// Number of acknowledged writes.
    pub acknowledged: u64,
    /// Number of writes with an unknown outcome.
    pub undetermined: u64,
    /// Number of stores killed.
    pub kills: u64,
    /// Number of kills that hit the leader of a region being written.
    pub leader_kills: u64,
    /// Time from the first write to the last restart.
    pub seconds: f64,
}

/// Writes `records` records from `writers` writers, in `kills` portions. Kills a store in the
/// middle of each portion.
///
/// # Errors
/// An acknowledged record is missing or wrong, or the cluster does not recover.
pub async fn rolling(
    binary: &Path,
    records: u64,
    writers: usize,
    kills: u64,
) -> Result<RollingReport, String> {
    let mut cluster = replicated_cluster(binary).await?;
    let client = client(&cluster.placements(), Duration::from_secs(10)).await?;
    let begin = Instant::now();
    let keys = records.div_ceil(kills.max(1) * writers as u64);
    let mut report = RollingReport::default();
    let mut ledgers = Vec::new();
    for kill in 0..kills {
        let node = Node::Store(kill as usize % cluster.stores().len());
        let load = Load::start(&client, writers, keys, true, kill);
        let mut acknowledged = load.acknowledged();
        let mut written = Box::pin(load.finish());
        let half = keys * writers as u64 / 2;
        let early = tokio::select! {
            ledger = &mut written => Some(ledger),
            _ = acknowledged.wait_for(|count| *count >= half) => None,
        };
        report.leader_kills += u64::from(leads(&cluster, &client, node).await);
        cluster.kill(node).map_err(|error| error.to_string())?;
        report.kills += 1;
        let restart_at = Instant::now() + DOWNTIME;
        let ledger = match early {
            Some(ledger) => ledger,
            None => written.await,
        };
        sleep_until(restart_at).await;
        cluster.start(node).map_err(|error| error.to_string())?;
        report.acknowledged += ledger.acknowledged;
        report.undetermined += ledger.undetermined;
        ledgers.push(ledger);
    }
    report.seconds = begin.elapsed().as_secs_f64();
    wait(&mut cluster).await?;
    for ledger in ledgers {
        let checked = ledger.verify(&client).await;
        report.records += checked.map_err(|e| format!("{e}\n{}", cluster.logs()))?;
    }
    Ok(report)
}

/// Returns whether the store leads the region that contains the writers' keys.
async fn leads(cluster: &Cluster, client: &RawClient, node: Node) -> bool {
    let Some(whole) = overview(&cluster.placements()).await else {
        return false;
    };
    let Ok(location) = client.locate("life0-").await else {
        return false;
    };
    let led_from = whole
        .regions
        .iter()
        .find(|status| {
            status
                .region
                .as_ref()
                .is_some_and(|r| r.id == location.route.region.0)
        })
        .and_then(|status| status.leader.as_ref());
    led_from.is_some_and(|leader| store_of(cluster, &whole, leader.store_id) == Some(node))
}
