//! Tests locking reads: they prevent write skew, writers wait instead of conflicting, and deadlocks
//! are resolved.

use std::assert_matches;
use std::time::Duration;

use futures::future::try_join_all;
use tinykv_client::{TransactionClient, TransactionError, TransactionOptions};

use super::{connect, key, with_cluster};

#[test]
fn keys_that_are_read_for_an_update_do_not_change() {
    with_cluster(async |cluster, client| {
        let (one, other) = (client.begin().await?, client.begin().await?);
        one.get_for_update(key(1)).await?;
        one.put(key(101), "off");
        other.lock(vec![key(101).into()]).await?;
        other.put(key(1), "off");
        one.commit().await?;
        assert!(other.commit().await.is_err_and(|it| it.is_retryable()));

        Box::pin(turns(&client)).await?;
        Box::pin(deadlock(&client)).await?;

        // A transaction that never ends loses its lock after its deadline plus the lock's TTL.
        let hasty = TransactionOptions::default().deadline(Duration::from_secs(5));
        let endless = connect(cluster, hasty).await?.begin_pessimistic().await?;
        endless.get_for_update(key(4)).await?;
        let next = client.begin_pessimistic().await?;
        next.get_for_update(key(4)).await?;
        next.put(key(4), "next");
        next.commit().await?;
        endless.put(key(4), "late");
        assert!(endless.commit().await.is_err_and(|it| it.is_retryable()));

        // This transaction has too many keys for an async commit.
        let large = client.begin().await?;
        (0..600).for_each(|number| large.put(format!("{}/{number}", key(number % 200)), "x"));
        large.commit().await?;
        assert_eq!(client.get("k199/599").await?, Some("x".into()));
        client.settle().await;
        assert!(client.locks(Duration::ZERO, 10).await?.is_empty());
        Ok(())
    });
}

/// Checks that all commits succeed even though they contend for the same keys.
async fn turns(client: &TransactionClient) -> Result<(), TransactionError> {
    let count = async |_| {
        let transaction = client.begin_pessimistic().await?;
        for key in [key(2), key(102)] {
            let before = transaction.get_for_update(key.clone()).await?;
            assert_eq!(transaction.get(key.clone()).await?, before);
            transaction.put(key, "x".repeat(before.map_or(0, |it| it.len()) + 1));
        }
        transaction.commit().await
    };
    try_join_all((0..30).map(count)).await?;
    assert_eq!(client.get(key(102)).await?.map(|it| it.len()), Some(30));
    Ok(())
}

async fn deadlock(client: &TransactionClient) -> Result<(), TransactionError> {
    let (older, younger) = (
        client.begin_pessimistic().await?,
        client.begin_pessimistic().await?,
    );
    older.get_for_update(key(3)).await?;
    younger.get_for_update(key(103)).await?;
    let gives_up = async move { younger.get_for_update(key(3)).await };
    let (got, given_up) = tokio::join!(older.get_for_update(key(103)), gives_up);
    assert_matches!(given_up, Err(TransactionError::Deadlock { .. }));
    got.map(drop)
}
