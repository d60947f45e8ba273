//! A cluster whose regions stay as they are, and a flood of writes for it.

use std::path::Path;
use std::time::Duration;

use tinykv_client::watch::{ChangeKind, Watcher};
use tinykv_client::{Bytes, RawClient};
use tinykv_env::Prng;
use tinykv_harness::layout::NO_LOAD_SPLITS;
use tinykv_harness::{Cluster, load, scenario};
use tokio::time::timeout;

use super::Failure;

/// Timeout of one step.
pub(super) const LIMIT: Duration = Duration::from_mins(2);
/// Size of each value of a flood.
const FLOOD_VALUE_BYTES: u64 = 64 << 10;

/// Starts a cluster that does not split, merge or balance by itself, and connects to it.
pub(super) async fn start(
    binary: &Path,
    stores: usize,
    arguments: &[&str],
) -> Result<(Cluster, RawClient), Failure> {
    let planned = Cluster::new(binary, 1, stores)?
        .with_store_arguments(&NO_LOAD_SPLITS)
        .with_store_arguments(&["--region-split-size", "0"])
        .with_store_arguments(arguments);
    let cluster = scenario::start(planned).await?;
    cluster.ctl_ok(&["config", "set", "leader_settle_ms", "86400000"]);
    cluster.ctl_ok(&["config", "set", "merge_limit", "0"]);
    let client = load::client(&cluster.placements(), LIMIT).await?;
    Ok((cluster, client))
}

/// Returns `mib` MiB of incompressible values, the same ones in every call.
pub(super) fn flood(mib: u64) -> impl Iterator<Item = Bytes> {
    let mut random = Prng::new(1);
    (0..(mib << 20) / FLOOD_VALUE_BYTES).map(move |_| {
        let words = (0..FLOOD_VALUE_BYTES / 8).map(|_| random.next_u64());
        words.flat_map(u64::to_le_bytes).collect()
    })
}

/// Checks that a watcher's next changes are puts of exactly these values.
pub(super) async fn receive(
    watcher: &mut Watcher,
    values: impl IntoIterator<Item = Bytes>,
) -> Result<(), Failure> {
    let mut values = values.into_iter().peekable();
    let all = async {
        while values.peek().is_some() {
            for change in watcher.next().await?.changes {
                match (change.kind, values.next()) {
                    (ChangeKind::Put { value, .. }, Some(expected)) if value == expected => {}
                    _ => return Err(format!("an unexpected change of {:?}", change.key).into()),
                }
            }
        }
        Ok(())
    };
    let received = timeout(LIMIT, all).await;
    received.map_err(|_| format!("a watcher lacks changes after {LIMIT:?}"))?
}
