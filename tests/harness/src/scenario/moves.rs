//! Repeatedly splits regions, moves peers and transfers leadership, under a workload in which no
//! call may fail.

use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

use crate::Cluster;
use crate::Placements;
use crate::exact::{ExactLoad, ExactStats, KEYS, key};
use crate::health::overview;
use crate::load::client;
use crate::operator::split;
use crate::relocation::{move_to_free_store, transfer_to_follower};

use super::start;

/// Number of stores: one more than the replica count, so that a peer can always move.
const STORES: usize = 4;

/// Timeout of one split, move or leader transfer.
const REQUEST_TIMEOUT: Duration = Duration::from_mins(1);

/// Timeout of one client call, far longer than a move takes.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// The results of the moves scenario.
#[derive(Clone, Debug, Default, Serialize)]
pub struct MovesReport {
    /// Number of splits.
    pub splits: u64,
    /// Number of peers moved to another store.
    pub moves: u64,
    /// Number of leader transfers.
    pub transfers: u64,
    /// Durations of the slowest split, leader transfer and move, in that order, in milliseconds.
    pub slowest_ms: [u64; 3],
    /// Number of regions at the end.
    pub regions: u64,
    /// Statistics of the workload.
    pub load: ExactStats,
}

/// Performs splits, leader transfers and moves for at least `rounds` rounds and at least `time`.
///
/// # Errors
/// A call failed, a read was stale, or a request did not complete in time.
pub async fn moves(
    binary: &Path,
    rounds: u64,
    time: Duration,
    workers: usize,
) -> Result<MovesReport, String> {
    let planned = Cluster::new(binary, 1, STORES).map_err(|error| error.to_string())?;
    let cluster = start(planned).await?;
    let done = run(&cluster, rounds, time, workers).await;
    done.map_err(|problem| format!("{problem}\n{}", cluster.logs()))
}

async fn run(
    cluster: &Cluster,
    rounds: u64,
    time: Duration,
    workers: usize,
) -> Result<MovesReport, String> {
    let placements = cluster.placements();
    let writing = client(&placements, CALL_TIMEOUT).await?;
    let reading = client(&placements, CALL_TIMEOUT).await?;
    let load = ExactLoad::start(&writing, &reading, workers).await?;
    let (begin, mut report) = (Instant::now(), MovesReport::default());
    let mut round = 0;
    while round < rounds || begin.elapsed() < time {
        let number = (round as usize * 7 + 3) % KEYS;
        one_round(&placements, &key(number), &mut report).await?;
        round += 1;
    }
    report.load = load.stop().await?;
    let whole = overview(&placements).await;
    report.regions = whole.map_or(0, |whole| whole.regions_total);
    Ok(report)
}

/// Splits at a key, then transfers the leadership and moves a peer of the region that starts there.
async fn one_round(
    placements: &Placements,
    at: &str,
    report: &mut MovesReport,
) -> Result<(), String> {
    let begin = Instant::now();
    split(placements, &[at], REQUEST_TIMEOUT).await?;
    report.splits += 1;
    update_slowest(&mut report.slowest_ms[0], begin);

    let begin = Instant::now();
    let leader = transfer_to_follower(placements, at, REQUEST_TIMEOUT).await?;
    report.transfers += 1;
    update_slowest(&mut report.slowest_ms[1], begin);

    // Move the previous leader's peer.
    let begin = Instant::now();
    move_to_free_store(placements, at, Some(leader), REQUEST_TIMEOUT).await?;
    report.moves += 1;
    update_slowest(&mut report.slowest_ms[2], begin);
    Ok(())
}

fn update_slowest(slowest: &mut u64, begin: Instant) {
    *slowest = (*slowest).max(begin.elapsed().as_millis() as u64);
}
