//! Checks change feeds before and after the cluster version is raised.

use std::error::Error;
use std::time::Duration;

use tinykv_client::RawClient;
use tinykv_client::watch::{Change, ChangeKind, Watch, WatchError};
use tokio::time::{interval, timeout};

use super::ctl;
use crate::Cluster;

/// The first cluster version with change feeds.
pub(super) const SINCE_VERSION: u32 = 6;

const KEY: &str = "watched";
/// The timeout of a check, and the interval between its attempts.
const LIMIT: Duration = Duration::from_secs(60);
const INTERVAL: Duration = Duration::from_millis(50);

/// Checks that feeds are refused with the remedy, and that `tinykv-ctl watch` works without them.
pub(super) async fn check_before(
    cluster: &Cluster,
    client: &RawClient,
) -> Result<(), Box<dyn Error>> {
    match client.watch(Watch::key(KEY)).await.map(drop) {
        Err(error @ WatchError::NotUpgraded { .. })
            if error.to_string().contains("cluster_version") => {}
        other => return Err(format!("opening a feed returned {other:?}").into()),
    }
    // The tool prints only the writes that follow its start.
    let write = async {
        let mut pace = interval(INTERVAL);
        loop {
            pace.tick().await;
            if let Err(error) = client.put(KEY, "before").await {
                return error;
            }
        }
    };
    let printed = tokio::select! {
        printed = timeout(LIMIT, ctl(cluster, &["watch", KEY, "--limit", "1"])) => printed??,
        error = write => return Err(error.into()),
    };
    match String::from_utf8(printed)? {
        text if text == format!("PUT\n{KEY}\nbefore\n") => Ok(()),
        text => Err(format!("`watch` printed {text:?}").into()),
    }
}

/// Checks that a feed delivers a write to a region that the older release created.
pub(super) async fn check_after(client: &RawClient) -> Result<(), Box<dyn Error>> {
    let mut watcher = client.watch(Watch::key(KEY)).await?;
    client.put(KEY, "after").await?;
    let delivered = async {
        loop {
            match &watcher.next().await?.changes[..] {
                [] => {}
                [
                    Change {
                        kind: ChangeKind::Put { value, .. },
                        ..
                    },
                ] if value == "after" => return Ok(()),
                other => return Err(format!("the feed delivered {other:?}").into()),
            }
        }
    };
    timeout(LIMIT, delivered).await?
}
