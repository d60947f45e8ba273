//! The Rust client's streams, caches, blocking watchers and examples, on a real cluster.

#[expect(dead_code, unreachable_pub, reason = "it is a program of its own")]
#[path = "../../../client/examples/watch.rs"]
mod watch_example;

use std::assert_matches;
use std::error::Error;
use std::time::Duration;

use futures::TryStreamExt;
use tinykv_client::watch::{Cache, CacheOptions, Change, ChangeKind, Watch, WatchError};
use tinykv_client::{
    Bytes, Options, RawClient, Scan, TransactionClient, TransactionOptions, blocking,
};
use tinykv_harness::operator::{merge, split};
use tinykv_harness::resp::Connection;
use tinykv_harness::{Cluster, scenario};
use tokio::time::{Instant, interval};

type Outcome = Result<(), Box<dyn Error>>;

/// The time limit of one call.
const PATIENCE: Duration = Duration::from_secs(60);

const INTERVAL: Duration = Duration::from_millis(20);

fn with_cluster(work: impl AsyncFnOnce(&Cluster, RawClient) -> Outcome) {
    crate::within_limit(async {
        let cluster = scenario::start(Cluster::new(crate::binary(), 1, 3).expect("a plan")).await?;
        let client = RawClient::new(&cluster.placements(), Options { deadline: PATIENCE });
        let outcome = Box::pin(work(&cluster, client)).await;
        outcome.map_err(|error| format!("{error}\n{}", cluster.logs()))
    });
}

async fn until(is_so: impl Fn() -> bool) {
    let mut ticks = interval(INTERVAL);
    while !is_so() {
        ticks.tick().await;
    }
}

/// Waits until the cache claims to reflect all earlier writes.
async fn until_current(cache: &Cache) {
    let now = Instant::now();
    until(|| now.elapsed() > cache.staleness() || cache.error().is_some()).await;
    assert!(cache.error().is_none(), "{cache:?}");
}

fn put(value: impl Into<Bytes>) -> ChangeKind {
    ChangeKind::Put {
        value: value.into(),
        expires_at: None,
    }
}

#[test]
fn a_cache_follows_writes_splits_merges_and_expiry() {
    with_cluster(async |cluster, client| {
        let placements = cluster.placements();
        split(&placements, &["flags/h"], PATIENCE).await?;
        for key in ["flags/a", "flags/g", "flags/i", "flags/z", "other"] {
            client.put(key, "off").await?;
        }
        let options = CacheOptions::default().confirmed_every(Some(INTERVAL));
        let cache = client.cache_with("flags/", options).await?;
        assert_eq!(cache.len(), 4);
        assert_ne!(cache.get("flags/search"), Some("on".into()));

        split(&placements, &["flags/p"], PATIENCE).await?;
        client.delete_range("flags/b", "flags/j").await?;
        merge(&placements, "flags/h", PATIENCE).await?;
        client.put("flags/search", "on").await?;
        client.delete("flags/z").await?;
        until_current(&cache).await;
        let scanned = client.scan(Scan::prefix("flags/")).collect().await?;
        assert_eq!(cache.entries(), scanned);
        assert_eq!(cache.get("flags/search"), Some("on".into()));

        let mut redis = Connection::open(&cluster.resp()[0])?;
        redis.call(&["SADD", "flags/set", "member"])?;
        redis.call(&["SUNIONSTORE", "flags/search", "flags/set"])?;
        until_current(&cache).await;
        assert_eq!(cache.entries(), [("flags/a".into(), "off".into())]);
        redis.call(&["PEXPIRE", "flags/a", "200"])?;
        until(|| cache.is_empty()).await;
        Ok(())
    });
}

#[test]
fn a_stream_in_a_keyspace_has_long_values_and_resolved_timestamps() {
    with_cluster(async |cluster, raw| {
        let options = TransactionOptions::default()
            .deadline(PATIENCE)
            .keyspace("DEFAULT");
        let client = TransactionClient::connect(&cluster.placements(), options).await?;
        let long = |key: &str| key.repeat(10_000);
        let write = async |key: &'static str| {
            let transaction = client.begin().await?;
            transaction.put(key, long(key));
            transaction.commit().await
        };
        write("a").await?;
        client.settle().await;
        let watch = Watch::prefix("").with_values().resolved_every(INTERVAL);
        let mut watcher = client.watch(watch).await?;
        let mut changes = Vec::new();
        for next_key in ["b", "c", "d"] {
            let (now, mut resolved) = (client.now().await?, None);
            while resolved < Some(now) {
                let batch = watcher.try_next().await?.expect("the stream continues");
                changes.extend(batch.changes.into_iter().map(|it| (it.key, it.kind)));
                resolved = batch.resolved;
            }
            write(next_key).await?;
        }
        assert_eq!(
            changes,
            ["a", "b", "c"].map(|key| (Bytes::from(key), put(long(key))))
        );
        assert_eq!(watcher.position().range(), (Bytes::new(), Bytes::new()));
        let refused = raw.resume(&watcher.position()).await;
        assert_matches!(refused, Err(WatchError::OtherKeys { .. }));
        Ok(())
    });
}

#[test]
fn the_blocking_client_and_the_example_resume_from_positions() {
    with_cluster(async |cluster, client| {
        resume_blocking(cluster).await?;
        let directory = tempfile::tempdir()?;
        let file = directory.path().join("position");
        for key in ["orders/1", "orders/2"] {
            client.put(key, "new").await?;
            let (sender, mut keys) = tokio::sync::mpsc::channel(8);
            let handle = |change: Change| sender.try_send(change.key).expect("room");
            tokio::select! {
                outcome = watch_example::follow_orders(&client, &file, handle) => outcome?,
                first = keys.recv() => assert_eq!(first, Some(key.into())),
            }
        }
        Ok(())
    });
}

async fn resume_blocking(cluster: &Cluster) -> Outcome {
    let connect =
        || blocking::RawClient::connect(&cluster.placements(), Options { deadline: PATIENCE });
    let first_change = |watcher: &mut blocking::Watcher| {
        let mut changes = watcher.flat_map(|batch| batch.expect("a batch").changes);
        changes.next().expect("a change").kind
    };
    let client = connect()?;
    let cache = connect()?.cache("k")?;
    let mut watcher = client.watch(Watch::key("k").page_bytes(1))?;
    while let Some(batch) = watcher.next_timeout(INTERVAL)? {
        assert!(batch.changes.is_empty());
    }
    client.put("k", "1")?;
    client.put("k", "2")?;
    assert_eq!(first_change(&mut watcher), put("1"));
    let mut resumed = connect()?.resume(&watcher.position())?;
    assert_eq!(first_change(&mut resumed), put("2"));
    until_current(&cache).await;
    assert_eq!(cache.get("k"), Some("2".into()));
    Ok(())
}
