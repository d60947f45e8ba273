//! The changes that each kind of write produces (W1, W5). Each check has its own prefix.

use std::assert_matches;
use std::time::Duration;

use tinykv_client::watch::{ChangeKind, Watch};
use tinykv_client::{Bytes, TransactionClient, TransactionOptions, WriteBatch};
use tinykv_harness::abandon::{self, PRIMARY, SECONDARY};
use tinykv_harness::operator::split;
use tinykv_harness::resp::Connection;
use tinykv_keys::VALUE_BYTES_MAX;

use super::{Checked, PATIENCE, Site, commit, describe, receive, with_site};

#[test]
fn every_kind_of_write_is_delivered() {
    with_site(1, async |site| {
        split(&site.cluster.placements(), &["a5", "k100"], PATIENCE).await?;
        restore_and_import(site).await?;
        current_values(site).await?;
        raw_writes(site).await?;
        range_deletes(site).await?;
        transactions(site).await?;
        keyspace(site).await?;
        collections(site).await?;
        dead_clients(site).await?;
        long_values(site).await
    });
}

async fn restore_and_import(site: &Site) -> Checked {
    let mut raw = site.raw.watch(Watch::prefix("r")).await?;
    let mut txn = site.txn.watch(Watch::prefix("r")).await?;
    std::fs::write(site.cluster.log_dir().join("in.tsv"), "r1\tx\nr2\ty\n")?;
    site.cluster.ctl_ok(&["import", "in.tsv"]);
    site.cluster.ctl_ok(&["import", "--txn", "in.tsv"]);
    assert_eq!(site.cluster.json("backup create b --wait")["keys"], 4);
    site.cluster.ctl_ok(&["backup", "verify", "b"]);
    site.cluster.json("restore b --prefix r --to rr");
    for watcher in [&mut raw, &mut txn] {
        receive(watcher, &["r1=x", "r2=y", "rr1=x", "rr2=y"]).await?;
    }
    site.raw.delete_range("r1", "r3").await?;
    site.cluster.json("restore b");
    receive(&mut raw, &["r1..r3 deleted", "r1=x", "r2=y"]).await?;
    Ok(())
}

async fn current_values(site: &Site) -> Checked {
    for (key, value) in [("a1", "old"), ("a1", "x"), ("a9", "y"), ("b", "outside")] {
        site.raw.put(key, value).await?;
        commit(&site.txn, key, value).await?;
    }
    let mut raw = site.raw.watch(Watch::prefix("a").with_values()).await?;
    let mut txn = site.txn.watch(Watch::prefix("a").with_values()).await?;
    for watcher in [&mut raw, &mut txn] {
        assert!(watcher.position().is_listing());
        receive(watcher, &["a1=x", "a9=y"]).await?;
    }
    site.raw.put("a1", "raw").await?;
    commit(&site.txn, "a1", "txn").await?;
    receive(&mut raw, &["a1=raw"]).await?;
    receive(&mut txn, &["a1=txn"]).await?;
    Ok(())
}

async fn raw_writes(site: &Site) -> Checked {
    let client = &site.raw;
    let mut all = client.watch(Watch::prefix("a")).await?;
    let mut one = client.watch(Watch::key("a2").keys_only()).await?;
    client
        .put_with_ttl("a20", "x", Duration::from_secs(3_600))
        .await?;
    let put = receive(&mut all, &["a20=x"]).await?.remove(0);
    assert_matches!(
        put.kind,
        ChangeKind::Put {
            expires_at: Some(_),
            ..
        }
    );
    assert_eq!(put.commit, None);

    client.increment("a2", 4).await?;
    assert!(!client.compare_and_swap("a2", None, "no").await?.swapped);
    client.append("a2", "2").await?;
    client
        .write(WriteBatch::new().delete("a2").put("a8", ""))
        .await?;
    receive(&mut all, &["a2=4", "a2=42", "a2 deleted", "a8="]).await?;
    receive(&mut one, &["a2=", "a2=", "a2 deleted"]).await?;
    Ok(())
}

/// A range delete is cut to the watched range, and at the border between regions.
async fn range_deletes(site: &Site) -> Checked {
    let mut raw = site.raw.watch(Watch::range("a3", "a7")).await?;
    let mut txn = site.txn.watch(Watch::range("a3", "a7")).await?;
    for (start, end) in [("a", "a3"), ("a7", "b"), ("a", "b")] {
        site.raw.delete_range(start, end).await?;
        site.txn.destroy_range(start, end).await?;
    }
    for watcher in [&mut raw, &mut txn] {
        receive(watcher, &["a3..a5 deleted", "a5..a7 deleted"]).await?;
    }
    Ok(())
}

/// Only committed writes appear, with their timestamp. A key that was only locked does not.
async fn transactions(site: &Site) -> Checked {
    let mut watcher = site.txn.watch(Watch::prefix("t")).await?;
    let loser = site.txn.begin().await?;
    let first = commit(&site.txn, "t1", "x").await?;
    loser.put("t1", "lost");
    assert!(loser.commit().await.is_err());
    let transaction = site.txn.begin().await?;
    transaction.lock(vec!["t2".into()]).await?;
    transaction.delete("t1");
    let second = transaction.commit().await?;
    let changes = receive(&mut watcher, &["t1=x", "t1 deleted"]).await?;
    assert_eq!(
        [changes[0].commit, changes[1].commit],
        [Some(first), Some(second)]
    );
    Ok(())
}

async fn keyspace(site: &Site) -> Checked {
    let options = TransactionOptions::default()
        .deadline(PATIENCE)
        .keyspace("DEFAULT");
    let client = TransactionClient::connect(&site.cluster.placements(), options).await?;
    let mut inside = client.watch(Watch::prefix("")).await?;
    let mut outside = site.txn.watch(Watch::prefix("s")).await?;
    commit(&site.txn, "s", "before").await?;
    commit(&client, "s", "x".repeat(5_000)).await?;
    commit(&site.txn, "s", "after").await?;
    receive(&mut inside, &["s=5000 bytes"]).await?;
    receive(&mut outside, &["s=before", "s=after"]).await?;
    client.destroy_range("", "").await?;
    receive(
        &mut client.resume(&inside.position()).await?,
        &[".. deleted"],
    )
    .await?;
    Ok(())
}

async fn collections(site: &Site) -> Checked {
    let mut watcher = site.raw.watch(Watch::prefix("c")).await?;
    let mut redis = Connection::open(&site.cluster.resp()[0])?;
    // This list has pages, which are not changes.
    let long_push = format!("rpush c2{}", " element".repeat(1_000));
    for (line, expected, events) in [
        ("hset c1 f v", "c1 is a hash", "hset"),
        (&long_push, "c2 is a list", "rpush"),
        ("lset c2 500 other", "c2 is a list", "lset"),
        ("sadd c3 m", "c3 is a set", "sadd"),
        ("zadd c4 1 m", "c4 is a zset", "zadd"),
        ("xadd c5 * f v", "c5 is a stream", "xadd"),
        ("hdel c1 f", "c1 deleted", "hdel del"),
    ] {
        redis.call(&Vec::from_iter(line.split(' ')))?;
        let changes = receive(&mut watcher, &[expected]).await?;
        assert_eq!(Vec::from_iter(changes[0].events()).join(" "), events);
    }
    let mut listing = site
        .raw
        .watch(Watch::range("c", "c4").with_values())
        .await?;
    receive(&mut listing, &["c2 is a list", "c3 is a set"]).await?;
    Ok(())
}

/// One client dies after it has committed its primary key, and another before. Nothing reads their
/// keys, so the stores must resolve the locks.
async fn dead_clients(site: &Site) -> Checked {
    let (cluster, life) = (&site.cluster, Duration::from_millis(1));
    let keys = Watch::prefix("k").resolved_every(Duration::from_millis(20));
    let mut watcher = site.txn.watch(keys).await?;
    let start = site.txn.now().await?;
    abandon::lock(cluster, start, PRIMARY, PATIENCE).await;
    abandon::lock(cluster, start, SECONDARY, life).await;
    let committed = site.txn.now().await?;
    abandon::commit(cluster, start, committed, PRIMARY).await;
    let start = site.txn.now().await?;
    for key in [PRIMARY, "k151"] {
        abandon::lock(cluster, start, key, life).await;
    }

    let (end, mut received, mut resolved) = (site.txn.now().await?, Vec::new(), None);
    while resolved < Some(end) {
        let batch = watcher.next().await?;
        for change in &batch.changes {
            assert!(
                change.commit == Some(committed) && change.commit > resolved,
                "{change:?}"
            );
            received.push(describe(change));
        }
        resolved = resolved.max(batch.resolved);
    }
    received.sort();
    assert_eq!(received, ["k050=theirs", "k150=theirs"]);
    Ok(())
}

/// Long values arrive whole, although they were replaced before the watcher read them.
async fn long_values(site: &Site) -> Checked {
    let mut raw = site.raw.watch(Watch::key("long")).await?;
    let mut txn = site.txn.watch(Watch::key("long")).await?;
    let pattern = Bytes::from(b"0123456".repeat(VALUE_BYTES_MAX / 6));
    let values = [1..5_001, 0..VALUE_BYTES_MAX, 2..5_002].map(|range| pattern.slice(range));
    for value in &values {
        site.raw.put("long", value.clone()).await?;
        commit(&site.txn, "long", value.clone()).await?;
    }
    let expected = ["long=5000 bytes", "long=8388608 bytes", "long=5000 bytes"];
    for watcher in [&mut raw, &mut txn] {
        for (change, written) in receive(watcher, &expected).await?.iter().zip(&values) {
            assert_matches!(&change.kind, ChangeKind::Put { value, .. } if value == written);
        }
    }
    let mut listing = site.txn.watch(Watch::key("long").with_values()).await?;
    receive(&mut listing, &expected[2..]).await?;
    Ok(())
}
