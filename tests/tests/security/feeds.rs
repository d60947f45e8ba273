//! Checks that every page of a change feed needs a grant on its whole range (W6).

use std::assert_matches;
use std::error::Error;
use std::time::Duration;

use tinykv_client::watch::{Watch, WatchError, Watcher};
use tinykv_client::{TransactionClient, TransactionOptions};
use tokio::time::timeout;

use super::callers::page;
use super::{PATIENCE, Secured};
use crate::feeds::{ending, receive};

#[tokio::test]
async fn a_feed_needs_a_grant_on_its_whole_range_for_every_page() -> Result<(), Box<dyn Error>> {
    let secured = Secured::running().await;
    let admin = secured.client(secured.certificate("admin"));
    let reader = secured.client(secured.password("reader"));
    let options = TransactionOptions::default()
        .deadline(PATIENCE)
        .credentials(secured.password("reader"));
    let txn = TransactionClient::connect(&secured.cluster.placements(), options).await?;

    // The reader's grant covers the first keys of these ranges.
    for end in ["a0\0", "c", ""] {
        let range = || Watch::range("a/", end);
        for opened in [reader.watch(range()).await, txn.watch(range()).await] {
            assert_matches!(opened, Err(WatchError::Denied { .. }), "up to {end:?}");
        }
        let position = admin.watch(range()).await?.position();
        admin.put("a0", "confidential").await?;
        assert_denied(reader.resume(&position).await).await;
    }

    let mut watcher = reader.watch(Watch::prefix("a/")).await?;
    admin.put("a0", "confidential").await?;
    admin.put("a/1", "granted").await?;
    receive(&mut watcher, &["a/1=granted"]).await?;
    let position = watcher.position();
    let revoke = async {
        let (credentials, stores) = (secured.certificate("admin"), secured.cluster.stores());
        let is_waiting = async || {
            let metrics = page(&credentials, &stores[0], "/metrics").await;
            metrics.contains("\ntinykv_feed_watchers 1")
        };
        secured.until("the read waits", is_waiting).await;
        secured.done("user revoke reader read --prefix a/").await;
    };
    // Without a write, a read waits for 30 s.
    let ended = timeout(Duration::from_secs(20), assert_denied(Ok(watcher)));
    tokio::join!(revoke, ended).1?;
    admin.put("a/1", "revoked").await?;

    secured.done("user grant reader read --prefix a/").await;
    receive(&mut reader.resume(&position).await?, &["a/1=revoked"]).await?;
    Ok(())
}

async fn assert_denied(opened: Result<Watcher, WatchError>) {
    let error = ending(opened).await;
    assert_matches!(error, WatchError::Denied { .. }, "{error}");
    assert!(error.to_string().contains("lacks read"), "{error}");
}
