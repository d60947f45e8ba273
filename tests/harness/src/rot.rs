//! Damages the tables of running stores, and waits for the cluster to repair them.

use std::fs::OpenOptions;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::health::overview;
use crate::{Cluster, Node};

/// Timeout for a repair.
const REPAIR_TIMEOUT: Duration = Duration::from_mins(2);
/// Interval between polls of the cluster's state.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Inverts the byte at `percent` of a store's largest table, and returns the table. Returns `None`
/// if the store has no table, or removes it meanwhile.
pub fn damage_table(cluster: &Cluster, node: Node, percent: u64) -> Option<PathBuf> {
    let entries = cluster
        .data_dir(node)
        .join("engine/lsm")
        .read_dir()
        .ok()?
        .flatten();
    let tables = entries.filter(|it| it.path().extension().is_some_and(|it| it == "sst"));
    let (len, path) = tables
        .filter_map(|it| Some((it.metadata().ok()?.len(), it.path())))
        .max()?;
    let file = OpenOptions::new().read(true).write(true).open(&path).ok()?;
    let (mut byte, offset) = ([0], len * percent / 100);
    file.read_exact_at(&mut byte, offset).ok()?;
    file.write_all_at(&[!byte[0]], offset).ok()?;
    Some(path)
}

/// Waits until the table is gone, no store reports a damaged replica, and all regions are complete.
///
/// # Errors
/// The wait times out.
pub async fn wait_until_repaired(cluster: &Cluster, table: &Path) -> Result<(), String> {
    let deadline = Instant::now() + REPAIR_TIMEOUT;
    while Instant::now() < deadline {
        if !table.exists()
            && let Some(whole) = overview(&cluster.placements()).await
            && whole.regions_complete == whole.regions_total
            && whole
                .stores
                .iter()
                .all(|it| it.damaged_region_ids.is_empty())
        {
            return Ok(());
        }
        sleep(POLL_INTERVAL).await;
    }
    Err(format!(
        "{} was not repaired within {REPAIR_TIMEOUT:?}\n{}",
        table.display(),
        cluster.logs()
    ))
}
