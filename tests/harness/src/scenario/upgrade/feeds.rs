//! Checks change feeds in an upgraded cluster.

use std::error::Error;
use std::time::Duration;

use tinykv_client::RawClient;
use tinykv_client::watch::{Change, ChangeKind, Watch};
use tokio::time::timeout;

const KEY: &str = "watched";
/// The timeout of the check.
const LIMIT: Duration = Duration::from_secs(60);

/// Checks that a feed delivers a write to a region that the older release created.
pub(super) async fn check(client: &RawClient) -> Result<(), Box<dyn Error>> {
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
