//! Tests reads of past versions, of a transaction's own writes, and within a keyspace.

use std::time::Duration;

use futures::TryStreamExt;
use tinykv_client::{
    Bytes, ClientBuilder, Direction, Scan, TransactionClient, TransactionError, TransactionOptions,
};

use super::{PATIENCE, connect, key, with_cluster};

/// Number of keys: enough to cover all regions and to exceed the initial page size of a scan.
const KEYS: u32 = 190;

#[test]
fn a_past_snapshot_is_unaffected_by_later_writes() {
    with_cluster(async |_, client| {
        let first = client.begin().await?;
        first.put("k050", "old");
        first.put("k150", "old");
        let at = first.commit().await?;
        let second = client.transaction(async |second| {
            second.put("k050", "new");
            second.delete("k150");
            second.put("k170", "new");
            Ok(())
        });
        second.await?;
        let old = vec![pair("k050", "old"), pair("k150", "old")];
        let new = vec![pair("k050", "new"), pair("k170", "new")];
        let all = || Scan::prefix("k");
        let (time, earliest) = (Duration::from_secs(1), client.now().await?);
        let drawn = client.snapshot_ago(time).await?.timestamp();
        assert!((earliest.before(time)..=client.now().await?.before(time)).contains(&drawn));
        let ago = client.snapshot_at(at).await?;
        assert_eq!(ago.scan(all()).collect().await?, old);
        assert_eq!(ago.get("k170").await?, None);
        let keys = ["k150", "k050", "k170"].map(Bytes::from).to_vec();
        assert_eq!(ago.batch_get(keys.clone()).await?, old);
        let now = client.snapshot().await?;
        assert_eq!(now.scan(all()).collect().await?, new);
        let last = now.scan(all().reverse().limit(1)).into_stream();
        assert_eq!(last.try_collect::<Vec<_>>().await?, new[1..]);
        assert_eq!(now.batch_get(keys).await?, new);
        Ok(())
    });
}

#[test]
fn a_transaction_sees_its_own_writes_in_scans() {
    with_cluster(async |cluster, client| {
        scans(&client).await?;
        // The same key names refer to different keys inside a keyspace.
        let builder = ClientBuilder::new(cluster.placements().join(",")).deadline(PATIENCE);
        let inside = builder.keyspace("DEFAULT").connect_transactional().await?;
        assert_eq!(inside.get(key(7)).await?, None);
        scans(&inside).await?;
        let everything = inside.snapshot().await?.scan(Scan::default());
        assert_eq!(everything.collect().await?.len(), KEYS as usize);
        let nowhere = connect(cluster, TransactionOptions::default().keyspace("other")).await;
        let missing = nowhere.expect_err("only DEFAULT exists").to_string();
        assert_eq!(missing, "there is no keyspace `other`");
        Ok(())
    });
}

async fn scans(client: &TransactionClient) -> Result<(), TransactionError> {
    let fill = client.transaction(async |fill| {
        (0..KEYS).for_each(|number| fill.put(key(number), number.to_string()));
        Ok(())
    });
    fill.await?;
    let transaction = client.begin().await?;
    transaction.delete(key(3));
    transaction.put(key(100), "own");
    transaction.put("k1000", "new");
    transaction.insert("k189x", "last");

    let mut expected: Vec<_> = (0..KEYS)
        .filter(|number| *number != 3)
        .map(|number| match number {
            100 => pair(&key(100), "own"),
            _ => pair(&key(number), &number.to_string()),
        })
        .collect();
    expected.extend([pair("k1000", "new"), pair("k189x", "last")]);
    expected.sort();
    let scan = |direction, limit| Scan {
        direction,
        limit,
        ..Scan::prefix("k")
    };
    let forward = transaction.scan(scan(Direction::Forward, None));
    assert_eq!(forward.collect().await?, expected);
    let first = transaction.scan(scan(Direction::Forward, Some(5)));
    assert_eq!(first.collect().await?, expected[..5]);
    expected.reverse();
    let reverse = transaction.scan(scan(Direction::Reverse, None));
    assert_eq!(reverse.collect().await?, expected);
    let last = transaction.scan(scan(Direction::Reverse, Some(90)));
    assert_eq!(last.collect().await?, expected[..90]);

    assert_eq!(transaction.get(key(3)).await?, None);
    assert_eq!(transaction.get(key(100)).await?, Some(Bytes::from("own")));
    let keys = vec![
        Bytes::from(key(4)),
        Bytes::from(key(3)),
        Bytes::from(key(100)),
    ];
    let found = [pair(&key(4), "4"), pair(&key(100), "own")];
    assert_eq!(transaction.batch_get(keys).await?, found);
    // A rollback discards all of the transaction's writes.
    transaction.rollback();
    assert_eq!(client.get("k1000").await?, None);
    Ok(())
}

fn pair(key: &str, value: &str) -> (Bytes, Bytes) {
    (Bytes::from(key.to_owned()), Bytes::from(value.to_owned()))
}
