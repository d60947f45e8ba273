//! Fenced locks and elections.

use std::assert_matches;
use std::time::Duration;

use futures::FutureExt;
use tinykv_client::lock::{LockError, LockOptions};
use tinykv_client::{ClientBuilder, WriteBatch};

use super::{PATIENCE, with_raw_client};

const KEY: &str = "k010/lock";

/// Returns options with which no lock expires during a test.
fn lasting(label: &str) -> LockOptions {
    LockOptions::new()
        .ttl(Duration::from_secs(3_600))
        .label(label)
}

#[test]
fn a_lock_passes_to_a_waiter_and_fences_its_former_holder() {
    with_raw_client(async |_, client| {
        let mut holders = client.holders(KEY);
        assert_eq!(holders.next().await?, None);
        let first = client.lock(KEY, lasting("first")).await?;
        assert_eq!(
            holders.next().await?.map(|it| (it.label, it.token)),
            Some(("first".into(), first.token()))
        );
        assert!(client.try_lock(KEY, lasting("")).await?.is_none());
        let held = client
            .lock(KEY, lasting("").wait(Duration::from_millis(50)))
            .await;
        assert_eq!(
            held.expect_err("held").to_string(),
            "the lock `k010/lock` is held by first"
        );

        // A renewal changes the expiry, and must not fail a write.
        client.expire(KEY, Some(Duration::from_secs(7_200))).await?;
        first
            .write(WriteBatch::new().put("k011", "first").put("k150", "first"))
            .await?;
        assert!(first.write(WriteBatch::new().delete(KEY)).await.is_err());
        let (second, broken) =
            tokio::join!(client.lock(KEY, lasting("second")), client.delete(KEY));
        let (second, ()) = (second?, broken?);
        assert!(second.token() > first.token());
        assert_matches!(
            first.write(WriteBatch::new().delete("k150")).await,
            Err(LockError::Lost { .. })
        );
        first.lost().await;
        first.release().await?;
        assert_eq!(client.get("k150").await?, Some("first".into()));
        assert_eq!(
            Vec::from_iter(client.locks("k").await?.iter().map(|it| it.1.token)),
            [second.token()]
        );

        // Neither a dropped lock nor a cancelled call keeps the key.
        drop(second);
        client.lock(KEY, lasting("third")).await?.release().await?;
        drop(client.lock(KEY, lasting("cancelled")).now_or_never());
        client.lock(KEY, lasting("fourth")).await?.release().await?;

        assert_matches!(
            client.lock("k150", lasting("")).await,
            Err(LockError::NotALock { .. })
        );
        assert!(
            client
                .lock(KEY, lasting("").ttl(Duration::from_secs(1)))
                .await
                .is_err()
        );
        Ok(())
    });
}

#[test]
fn the_blocking_client_renews_a_lock_and_releases_it_when_dropped() {
    with_raw_client(async |cluster, client| {
        let blocking = ClientBuilder::new(cluster.placements().join(","))
            .deadline(PATIENCE)
            .connect_blocking()?;
        let ttl = Duration::from_secs(8);
        let (lock, mut cache) = (
            blocking.lock(KEY, LockOptions::new().ttl(ttl))?,
            blocking.cache("k15")?,
        );
        assert!(!lock.lost_timeout(ttl) && !cache.changed_timeout(Duration::ZERO)?);
        lock.write(WriteBatch::new().put("k150", "v"))?;
        cache.changed()?;
        assert_eq!(cache.get("k150"), Some("v".into()));
        assert_eq!(
            blocking
                .holders(KEY)
                .next()
                .expect("endless")?
                .map(|it| it.token),
            Some(lock.token())
        );
        drop((blocking, cache, lock));
        assert_eq!(client.get(KEY).await?, None);
        Ok(())
    });
}
