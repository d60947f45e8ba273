//! Kills the store that leads the most regions, and measures the time until each region accepts
//! writes again.

use std::fmt;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use tinykv_client::RawClient;
use tinykv_keys::Bounds;
use tinykv_proto::placement::{OverviewResponse, RegionStatus};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::Cluster;
use crate::health::{store_at, wait_until_healthy};
use crate::load::{Load, client};
use crate::network::{Host, Network};
use crate::tally::percentile;

use super::{replicated_cluster, start, wait};

/// Number of acknowledged writes before the kill, so that the store is busy when it is killed.
const WARM_UP: u64 = 200;
/// The scenario fails if a region accepts no write within this time.
const LIMIT: Duration = Duration::from_mins(1);

/// The times until regions accepted writes again, in milliseconds, sorted.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Distribution {
    /// Number of kills.
    pub rounds: u64,
    /// Times of the regions whose leader was killed.
    pub lost_leader: Vec<u64>,
    /// Times of the regions whose leader was on another store.
    pub kept_leader: Vec<u64>,
    /// Number of acknowledged background writes, all of which were verified.
    pub acknowledged: u64,
    /// Number of background writes with an unknown outcome.
    pub undetermined: u64,
}

impl Distribution {
    /// Returns the `percent`-th percentile over all regions.
    pub fn percentile(&self, percent: usize) -> u64 {
        let mut all = [self.lost_leader.clone(), self.kept_leader.clone()].concat();
        all.sort_unstable();
        percentile(&all, percent)
    }
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let row = |f: &mut fmt::Formatter<'_>, name: &str, times: &[u64]| {
            writeln!(
                f,
                "{name}: {} regions, ms until writes succeed: median {}, p90 {}, p99 {}, worst {}",
                times.len(),
                percentile(times, 50),
                percentile(times, 90),
                percentile(times, 99),
                times.last().copied().unwrap_or(0)
            )
        };
        let mut all = [self.lost_leader.clone(), self.kept_leader.clone()].concat();
        all.sort_unstable();
        writeln!(
            f,
            "{} kills of the busiest leader store; {} writes acknowledged and read back, {} of \
             unknown fate",
            self.rounds, self.acknowledged, self.undetermined
        )?;
        row(f, "leader killed", &self.lost_leader)?;
        row(f, "leader elsewhere", &self.kept_leader)?;
        row(f, "all regions", &all)
    }
}

/// Kills the store that leads the most regions `rounds` times under load, and measures every
/// region's recovery time.
///
/// # Errors
/// The cluster does not recover, or a region has no writable key or accepts no write.
pub async fn failover(binary: &Path, rounds: u64, writers: usize) -> Result<Distribution, String> {
    measure(replicated_cluster(binary).await?, None, rounds, writers).await
}

/// Like [`failover`], but the store's host falls silent, so no connection is reset.
///
/// # Errors
/// As for [`failover`].
pub async fn silent_failover(
    binary: &Path,
    network: &mut Network,
    rounds: u64,
    writers: usize,
) -> Result<Distribution, String> {
    let planned = network
        .cluster(binary, Host::Own, 1, 3)
        .map_err(|error| error.to_string())?;
    measure(start(planned).await?, Some(network), rounds, writers).await
}

async fn measure(
    mut cluster: Cluster,
    mut network: Option<&mut Network>,
    rounds: u64,
    writers: usize,
) -> Result<Distribution, String> {
    let client = client(&cluster.placements(), LIMIT).await?;
    let mut result = Distribution::default();
    for round in 0..rounds {
        let before = wait(&mut cluster).await?;
        let load = Load::start(&client, writers, 50, false, round);
        // Warm up the routes and connections, to resemble an active client.
        for region in &before.regions {
            client
                .put(key_in(region)?, "warm")
                .await
                .map_err(|error| error.to_string())?;
        }
        load.wait_for_writes(WARM_UP, LIMIT).await?;
        let now = crate::health::overview(&cluster.placements())
            .await
            .unwrap_or(before);
        let (store_id, address) = busiest(&now).ok_or("no store leads anything")?;
        let node = store_at(&cluster, &address).ok_or("the busiest store is not ours")?;
        let kill = Instant::now();
        if let Some(network) = &mut network {
            network.unplug(Host::Own(node));
        }
        cluster.kill(node).map_err(|error| error.to_string())?;
        let mut writes = JoinSet::new();
        for region in &now.regions {
            let lost = region
                .leader
                .as_ref()
                .is_some_and(|leader| leader.store_id == store_id);
            writes.spawn(time_until_written(
                client.clone(),
                key_in(region)?,
                kill,
                lost,
            ));
        }
        while let Some(measured) = writes.join_next().await {
            let (time, lost) = measured.map_err(|error| error.to_string())??;
            let times = if lost {
                &mut result.lost_leader
            } else {
                &mut result.kept_leader
            };
            times.push(time.as_millis() as u64);
        }
        let ledger = load.stop().await;
        ledger
            .verify(&client)
            .await
            .map_err(|e| format!("{e}\n{}", cluster.logs()))?;
        result.acknowledged += ledger.acknowledged;
        result.undetermined += ledger.undetermined;
        if let Some(network) = &mut network {
            network
                .assign_new_ip(Host::Own(node))
                .map_err(|error| error.to_string())?;
        }
        cluster.start(node).map_err(|error| error.to_string())?;
        if network.is_some() {
            // Placement may not have noticed the absence.
            wait_until_healthy(&address, LIMIT).await?;
        }
        result.rounds += 1;
    }
    wait(&mut cluster).await?;
    result.lost_leader.sort_unstable();
    result.kept_leader.sort_unstable();
    Ok(result)
}

/// Measures the time from the kill to the first acknowledged write. Retries a write with an unknown
/// outcome, as an application would.
async fn time_until_written(
    client: RawClient,
    key: Bytes,
    kill: Instant,
    lost: bool,
) -> Result<(Duration, bool), String> {
    let mut number = 0u64;
    loop {
        number += 1;
        match client.put(key.clone(), format!("after-{number}")).await {
            Ok(()) => return Ok((kill.elapsed(), lost)),
            Err(error) if kill.elapsed() > LIMIT => {
                return Err(format!("{key:?} took no write within {LIMIT:?}: {error}"));
            }
            Err(_) => {}
        }
    }
}

/// Returns the id and address of the store that leads the most regions.
pub(super) fn busiest(overview: &OverviewResponse) -> Option<(u64, String)> {
    let leaders = |store: u64| {
        let leads = |region: &&RegionStatus| {
            region
                .leader
                .as_ref()
                .is_some_and(|leader| leader.store_id == store)
        };
        overview.regions.iter().filter(leads).count()
    };
    overview
        .stores
        .iter()
        .filter_map(|status| status.store.as_ref())
        .max_by_key(|store| leaders(store.id))
        .map(|store| (store.id, store.address.clone()))
}

/// Returns a raw key within the region.
fn key_in(status: &RegionStatus) -> Result<Bytes, String> {
    let region = status.region.clone().unwrap_or_default();
    let bounds = Bounds::new(&region.start_key, &region.end_key);
    let candidates = [b"\x01".as_slice(), b"\0\x01", b"\0", b"~"];
    candidates
        .iter()
        .map(|suffix| [region.start_key.as_ref(), suffix].concat())
        .find(|key| bounds.contains_raw(key))
        .map(Bytes::from)
        .ok_or_else(|| format!("region {} holds no raw key", region.id))
}
