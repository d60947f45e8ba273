//! Repeatedly kills the leader of three placement members under load.
//!
//! No client call may fail, because clients with cached routes do not need placement. Ids and
//! timestamps are allocated throughout: ids must be unique and timestamps must increase. Splits
//! must work again soon after each kill.

use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use crate::Cluster;
use crate::draw::{AllocationLoad, AllocationStats};
use crate::exact::{ExactLoad, ExactStats, KEYS, key};
use crate::health::leading_member;
use crate::load::client;
use crate::operator::split;

use super::{start, wait};

/// Timeout of one call.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The results of the placement scenario.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PlacementReport {
    /// Number of leaders killed.
    pub kills: u64,
    /// Time from each kill until a region was split, in milliseconds, sorted.
    pub split_after_ms: Vec<u64>,
    /// Statistics of the allocated ids and timestamps.
    pub drawn: AllocationStats,
    /// Statistics of the workload.
    pub load: ExactStats,
}

/// Kills the placement leader `kills` times, at intervals of `pause`. After each kill, a region
/// must be split within `split_limit`.
///
/// # Errors
/// A call failed, an id or timestamp was repeated, or a split did not complete in time.
pub async fn placement(
    binary: &Path,
    kills: u64,
    pause: Duration,
    split_limit: Duration,
    workers: usize,
) -> Result<PlacementReport, String> {
    let planned = Cluster::new(binary, 3, 3).map_err(|error| error.to_string())?;
    let mut cluster = start(planned).await?;
    let done = run(&mut cluster, kills, pause, split_limit, workers).await;
    done.map_err(|problem| format!("{problem}\n{}", cluster.logs()))
}

async fn run(
    cluster: &mut Cluster,
    kills: u64,
    pause: Duration,
    split_limit: Duration,
    workers: usize,
) -> Result<PlacementReport, String> {
    let placements = cluster.placements();
    let writing = client(&placements, CALL_TIMEOUT).await?;
    let reading = client(&placements, CALL_TIMEOUT).await?;
    let drawing = AllocationLoad::start(&placements, Duration::ZERO);
    let load = ExactLoad::start(&writing, &reading, workers).await?;
    let mut report = PlacementReport::default();
    for number in 0..kills {
        let next = Instant::now() + pause;
        let whole = wait(cluster).await?;
        let leader = leading_member(cluster, &whole).ok_or("no member leads")?;
        let kill = Instant::now();
        cluster.kill(leader).map_err(|error| error.to_string())?;
        report.kills += 1;
        let at = (number as usize * 11 + 5) % KEYS;
        split(&placements, &[&key(at)], split_limit).await?;
        report
            .split_after_ms
            .push(kill.elapsed().as_millis() as u64);
        cluster.start(leader).map_err(|error| error.to_string())?;
        sleep_until(next).await;
    }
    report.split_after_ms.sort_unstable();
    report.load = load.stop().await?;
    report.drawn = drawing.stop().await?;
    Ok(report)
}
