//! The limits on a journal's size and life (W4). `lab watch space` bounds the times.

use std::assert_matches;
use std::time::Duration;

use tinykv_client::watch::{Position, Watch, WatchError};
use tinykv_harness::operator::split;
use tokio::time::interval;

use super::{Checked, PATIENCE, Site, ending, receive, with_site};

const JOURNALS: &str = "tinykv_feed_regions";
const JOURNAL_BYTES: &str = "tinykv_feed_journal_bytes";

#[test]
fn a_watcher_gets_an_error_if_its_history_is_gone_or_feeds_are_disabled() {
    with_site(1, async |site| {
        let recent = size_limit(site).await?;

        site.raw.put("k", "unread").await?;
        site.cluster.json("config set watch_keep_ms 400");
        site.cluster.until_metric(JOURNALS, ..=0).await?;
        site.cluster.until_metric(JOURNAL_BYTES, ..=0).await?;
        assert_gone(site, &recent, "watch_keep_ms").await;

        // The refusal is the only sign that the store has received a setting.
        site.cluster.json("config set watch_keep_ms 0");
        let mut pace = interval(Duration::from_millis(50));
        let open = async || site.raw.watch(Watch::key("k")).await;
        while !matches!(open().await, Err(WatchError::Disabled { .. })) {
            pace.tick().await;
        }
        site.cluster.json("config set watch_keep_ms 600000");
        while matches!(open().await, Err(WatchError::Disabled { .. })) {
            pace.tick().await;
        }

        // A new journal does not revive the positions of the old one.
        let mut watcher = open().await?;
        site.raw.put("k", "again").await?;
        receive(&mut watcher, &["k=again"]).await?;
        assert_gone(site, &recent, "watch_keep_ms").await;

        site.cluster.until_metric(JOURNALS, 1..).await?;
        site.cluster.json("config set watch_keep_ms 0");
        let error = ending(Ok(watcher)).await;
        assert_matches!(error, WatchError::Disabled { .. }, "{error}");
        assert!(error.to_string().contains("watch_keep_ms"), "{error}");
        site.cluster.until_metric(JOURNALS, ..=0).await?;
        Ok(())
    });
}

#[test]
fn a_waiting_watcher_survives_a_lower_time_limit() {
    with_site(1, async |site| {
        site.cluster.json("config set merge_limit 0");
        split(&site.cluster.placements(), &["m"], PATIENCE).await?;
        let mut watcher = site.raw.watch(Watch::key("a")).await?;
        drop(site.raw.watch(Watch::key("z")).await?);
        let lower = async {
            site.cluster.until_metric(JOURNALS, 2..).await?;
            site.cluster
                .until_metric("tinykv_feed_watchers", 1..)
                .await?;
            site.cluster.json("config set watch_keep_ms 8000");
            // The unread journal is the newer one, so the other would have ended too.
            site.cluster.until_metric(JOURNALS, ..=1).await?;
            Ok(site.raw.put("a", "later").await?)
        };
        tokio::try_join!(receive(&mut watcher, &["a=later"]), lower)?;
        Ok(())
    });
}

/// Checks that the limit ends a watcher that lags, but not one that is up to date. Returns the
/// position of the latter.
async fn size_limit(site: &Site) -> Checked<Position> {
    let mut watcher = site.raw.watch(Watch::key("k")).await?;
    let old = watcher.position();
    for _ in 0..30 {
        site.raw.put("k", vec![7; 100_000]).await?;
        receive(&mut watcher, &["k=100000 bytes"]).await?;
    }
    site.cluster
        .until_metric(JOURNAL_BYTES, 3_000_000..)
        .await?;
    site.cluster.json("config set watch_region_mib_max 1");
    site.cluster.until_metric(JOURNAL_BYTES, ..=1 << 20).await?;
    assert_gone(site, &old, "watch_region_mib_max").await;
    site.raw.put("k", "later").await?;
    receive(&mut watcher, &["k=later"]).await?;
    Ok(watcher.position())
}

async fn assert_gone(site: &Site, position: &Position, setting: &str) {
    let error = ending(site.raw.resume(position).await).await;
    assert_matches!(error, WatchError::HistoryGone { .. }, "{error}");
    assert!(error.to_string().contains(setting), "{error}");
}
