//! Watchers and caches under failures, and their use of connections.

use std::assert_matches;
use std::time::Duration;

use futures::FutureExt;
use tinykv_client::Options;
use tinykv_client::watch::{CacheOptions, Watch, WatchError, Watcher};
use tokio::time::{Instant, interval, timeout};
use tonic::Code;

use super::{Bytes, Fake, Fault, LONG, SHORT};

async fn until(mut is_so: impl FnMut() -> bool) {
    let (deadline, mut ticks) = (Instant::now() + LONG, interval(Duration::from_millis(5)));
    while !is_so() {
        assert!(ticks.tick().await < deadline, "not within {LONG:?}");
    }
}

async fn until_reads_wait(fake: &Fake, count: usize) {
    until(|| fake.world().journal.appended.receiver_count() == count).await;
}

async fn next_keys(watcher: &mut Watcher) -> Vec<Bytes> {
    let batch = timeout(LONG, watcher.next()).await.expect("in time");
    let changes = batch.expect("a batch").changes;
    changes.into_iter().map(|it| it.key).collect()
}

#[tokio::test]
async fn unpolled_watchers_block_no_other_watcher_and_lose_no_change() {
    let fake = Fake::start().await;
    let client = fake.client(LONG);
    let mut watchers = Vec::new();
    for _ in 0..8 {
        let mut watcher = client.watch(Watch::prefix("")).await.expect("a watch");
        assert!(watcher.next().now_or_never().is_none());
        watchers.push(watcher);
    }
    until_reads_wait(&fake, 8).await;
    let start = watchers[0].position();
    // The unread responses exceed the connection's window of 16 MiB.
    for key in ["a", "b"] {
        fake.world().record(key, vec![0; 3 << 20]);
        assert_eq!(next_keys(&mut watchers[7]).await, [key]);
    }
    assert_eq!(watchers[0].position(), start);
    assert_eq!(next_keys(&mut watchers[0]).await, ["a"]);
}

#[tokio::test]
async fn a_read_may_wait_longer_than_the_deadline_of_calls() {
    let fake = Fake::start().await;
    let client = fake.client(LONG);
    let opened = client.watch(Watch::key("a")).await.expect("a watch");
    let client = client.with_options(Options { deadline: SHORT });
    let mut watcher = client.resume(&opened.position()).await.expect("a watch");
    fake.world().seen.clear();
    assert!(timeout(SHORT * 3 / 2, watcher.next()).await.is_err());
    fake.world().record("a", "1");
    assert_eq!(next_keys(&mut watcher).await, ["a"]);
    assert_eq!(fake.world().count("read_feed"), 1);
}

#[tokio::test]
async fn an_outage_is_reported_and_retried_beyond_the_deadline() {
    let fake = Fake::start().await;
    let client = fake.client(LONG);
    let opened = client.watch(Watch::key("a")).await.expect("a watch");
    let client = client.with_options(Options { deadline: SHORT });
    let mut watcher = client.resume(&opened.position()).await.expect("a watch");
    fake.world().record("a", "1");
    fake.world().lead_from(0);
    until(|| {
        assert!(watcher.next().now_or_never().is_none());
        watcher.last_failure().is_some()
    })
    .await;
    fake.world().lead_from(2);
    assert_eq!(next_keys(&mut watcher).await, ["a"]);
    assert!(watcher.last_failure().is_none());
}

#[tokio::test]
async fn an_error_ends_the_stream_and_keeps_the_position() {
    let fake = Fake::start().await;
    let client = fake.client(LONG);
    let mut watcher = client.watch(Watch::key("a")).await.expect("a watch");
    let start = watcher.position();
    fake.world().record("a", "1");
    fake.world().journal.first_mark = 1;
    let items: Vec<_> = futures::StreamExt::collect(&mut watcher).await;
    assert_matches!(items[..], [Err(WatchError::HistoryGone { .. })]);
    let again = watcher.next().await;
    assert_matches!(again, Err(WatchError::HistoryGone { .. }));
    assert_eq!(watcher.position(), start);
}

#[tokio::test]
async fn invalid_watches_have_their_own_errors() {
    let fake = Fake::start().await;
    let client = fake.client(LONG);
    let error = async |watch| client.watch(watch).await.expect_err("a refusal");
    for watch in [
        Watch::range("b", "a"),
        Watch::range("a", "a"),
        Watch::key(""),
    ] {
        assert_matches!(error(watch).await, WatchError::EmptyRange);
    }
    let misplaced = error(Watch::key("a").resolved_every(SHORT)).await;
    assert!(misplaced.to_string().contains("use `confirmed_every`"));
    assert_eq!(fake.world().count("read_feed"), 0);
}

#[tokio::test]
async fn a_cache_reloads_when_its_history_is_gone_and_stops_when_dropped() {
    let fake = Fake::start().await;
    fake.world().record("a", "1");
    let (client, options) = (fake.client(LONG), CacheOptions::default());
    let cache = client.cache_with("", options.confirmed_every(None)).await;
    let cache = cache.expect("a cache");
    fake.world().data.clear();
    fake.world().journal.first_mark = 2;
    fake.world().record("b", "2");
    until(|| {
        assert_eq!(cache.len(), 1, "the old copy serves during the reload");
        cache.get("b").is_some()
    })
    .await;
    until_reads_wait(&fake, 1).await;
    drop(cache);
    until_reads_wait(&fake, 0).await;
}

#[tokio::test]
async fn staleness_covers_a_write_that_the_cache_has_missed() {
    let fake = Fake::start().await;
    let options = CacheOptions::default().confirmed_every(Some(Duration::from_millis(10)));
    let cache = fake
        .client(LONG)
        .cache_with("", options)
        .await
        .expect("a cache");
    fake.world().lead_from(0);
    fake.world().record("a", "1");
    let (written, reads) = (Instant::now(), fake.world().count("read_feed"));
    until(|| fake.world().count("read_feed") > reads + 3).await;
    assert!(written.elapsed() <= cache.staleness() && cache.is_empty());
    fake.world().lead_from(1);
    until(|| written.elapsed() > cache.staleness()).await;
    assert_eq!(cache.get("a"), Some("1".into()));
}

#[tokio::test]
async fn a_cache_reports_a_denial_and_its_size_limit() {
    let fake = Fake::start().await;
    let (client, small) = (fake.client(LONG), CacheOptions::default().bytes_max(200));
    let cache = client.cache_with("", small.clone()).await.expect("a cache");
    fake.world().record("a", vec![0; 100]);
    until(|| matches!(cache.error(), Some(WatchError::CacheFull { .. }))).await;
    let full = client.cache_with("", small).await;
    assert_matches!(full, Err(WatchError::CacheFull { .. }));

    let cache = client.cache("").await.expect("a cache");
    fake.world()
        .inject(1, vec![Fault::Status(Code::PermissionDenied); 8]);
    until(|| matches!(cache.error(), Some(WatchError::Denied { .. }))).await;
    assert_eq!(cache.len(), 1);
}
