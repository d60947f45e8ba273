//! Every `Duration` is a valid argument.

use std::time::Duration;

use tinykv_client::lock::LockOptions;
use tinykv_client::watch::{CacheOptions, Watch};
use tinykv_client::{
    AnyError, ClientBuilder, Credentials, Expect, Options, ReadFrom, Timeouts, WriteBatch,
};

use super::with_cluster;

/// Passes `time` to every call that takes a duration. All must work, except those with a documented range.
async fn use_everywhere(builder: ClientBuilder, time: Duration) -> Result<(), AnyError> {
    let timeouts = Credentials::default().with_timeouts(Timeouts::new(time, time));
    let builder = builder.deadline(time).credentials(timeouts);
    builder.clone().connect_blocking()?.put("blocking", "1")?;

    let raw = builder.clone().connect().await?;
    raw.put("large", vec![0; 1 << 20]).await?;
    raw.increment("count", 1).await?;
    raw.write_if(Expect::new().absent("a"), WriteBatch::new().put("z", "1"))
        .await?;
    raw.reading_from(ReadFrom::NearestWithin(time))
        .get("z")
        .await?;
    let expires = raw.put_with_ttl("expiring", "1", time).await.is_ok();
    assert_eq!(expires, time.as_millis() <= 1 << 62);
    let options = CacheOptions::default().confirmed_every(Some(time));
    let mut cache = raw.cache_with("ex", options).await?;
    raw.put("example", "1").await?;
    cache.changed().await?;
    raw.lock("lock", LockOptions::new().wait(time))
        .await?
        .release()
        .await?;
    assert!(
        raw.lock("lock", LockOptions::new().ttl(time))
            .await
            .is_err()
    );

    let client = builder.connect_transactional().await?;
    let run = client.pessimistic_transaction(async |it| {
        it.get_for_update("a").await?;
        it.put("z", "1");
        Ok(())
    });
    run.await?;
    client.snapshot_ago(time).await?;
    client.hold("test", client.now().await?, time).await?;
    assert_eq!(client.history().await?.holds.len(), 1);
    client.resolve_locks(time).await?;
    client.locks(time, 1).await?;
    client
        .watch(Watch::prefix("a").resolved_every(time))
        .await?;
    Ok(())
}

#[test]
fn the_longest_and_the_shortest_durations_work_or_return_errors() {
    with_cluster(1, async |_, builder| {
        for time in [
            Duration::MAX,
            Duration::from_millis(1 << 62),
            Duration::from_secs(1 << 32),
        ] {
            Box::pin(use_everywhere(builder.clone(), time)).await?;
        }
        let none = Options {
            deadline: Duration::ZERO,
        };
        let raw = builder.clone().connect().await?.with_options(none.clone());
        assert!(
            raw.put("a", "1")
                .await
                .is_err_and(|it| !it.is_undetermined())
        );
        let client = builder.connect_transactional().await?.with_options(none);
        assert!(client.begin().await.is_err());
        Ok(())
    });
}
