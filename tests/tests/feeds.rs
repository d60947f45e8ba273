//! Change feeds through the Rust client, on clusters of real processes.

mod changes;
mod faults;
mod positions;
mod retention;

use std::error::Error;
use std::time::Duration;

use tinykv_client::watch::{Change, ChangeKind, WatchError, Watcher};
use tinykv_client::{Bytes, RawClient, Timestamp, TransactionClient, TransactionOptions};
use tinykv_harness::{Cluster, load, scenario};
use tokio::time::{Instant, timeout, timeout_at};

/// Timeout of one step.
const PATIENCE: Duration = Duration::from_secs(60);

type Checked<T = ()> = Result<T, Box<dyn Error>>;

/// A running cluster, with a client for each family of keys.
struct Site {
    cluster: Cluster,
    raw: RawClient,
    txn: TransactionClient,
}

impl Site {
    async fn start(stores: usize) -> Checked<Site> {
        let planned = Cluster::new(crate::binary(), 1, stores)?;
        let planned = planned.with_store_arguments(&["--hibernate-after-s=3"]);
        let cluster = scenario::start(planned).await?;
        let options = TransactionOptions::default().deadline(PATIENCE);
        Ok(Site {
            raw: load::client(&cluster.placements(), PATIENCE).await?,
            txn: TransactionClient::connect(&cluster.placements(), options).await?,
            cluster,
        })
    }
}

/// Runs `work` on a new cluster, and panics with the logs if it fails.
fn with_site(stores: usize, work: impl AsyncFnOnce(&mut Site) -> Checked) {
    crate::within_limit(async {
        let mut site = Site::start(stores).await.map_err(|it| it.to_string())?;
        let done = Box::pin(work(&mut site)).await;
        done.map_err(|error| format!("{error}\n{}", site.cluster.logs()))
    });
}

/// Writes one transactional key, and returns the commit timestamp.
async fn commit(
    client: &TransactionClient,
    key: &'static str,
    value: impl Into<Bytes>,
) -> Checked<Timestamp> {
    let transaction = client.begin().await?;
    transaction.put(key, value);
    Ok(Box::pin(transaction.commit()).await?)
}

/// Asserts that a watcher's next changes have these descriptions. They are sorted by key and
/// returned, because only the changes of one key have an order.
pub(crate) async fn receive(
    watcher: &mut Watcher,
    expected: &[impl AsRef<str>],
) -> Checked<Vec<Change>> {
    let expected: Vec<&str> = expected.iter().map(AsRef::as_ref).collect();
    let (mut changes, deadline) = (Vec::new(), Instant::now() + PATIENCE);
    while changes.len() < expected.len()
        && let Ok(batch) = timeout_at(deadline, watcher.next()).await
    {
        let batch = batch.map_err(|error| format!("instead of {expected:?}: {error}"))?;
        changes.extend(batch.changes);
    }
    changes.sort_by(|one, other| one.key.cmp(&other.key));
    let received: Vec<String> = changes.iter().map(describe).collect();
    assert_eq!(received, expected, "{:?}", watcher.last_failure());
    Ok(changes)
}

fn describe(change: &Change) -> String {
    let key = change.key.escape_ascii();
    match &change.kind {
        ChangeKind::Put { value, .. } if value.len() > 20 => format!("{key}={} bytes", value.len()),
        ChangeKind::Put { value, .. } => format!("{key}={}", value.escape_ascii()),
        ChangeKind::Collection { type_name, .. } => format!("{key} is a {type_name}"),
        ChangeKind::Delete => format!("{key} deleted"),
        ChangeKind::DeleteRange { end, .. } => format!("{key}..{} deleted", end.escape_ascii()),
        other => panic!("{other:?}"),
    }
}

/// Returns the error with which a watch is refused or ends. No change may precede it.
pub(crate) async fn ending(opened: Result<Watcher, WatchError>) -> WatchError {
    let follow = async {
        let mut watcher = opened?;
        loop {
            let changes = watcher.next().await?.changes;
            assert_eq!(changes.first().map(describe), None);
        }
    };
    let ended: Result<(), WatchError> = timeout(PATIENCE, follow).await.expect("the watch ends");
    ended.expect_err("only an error ends the loop")
}
