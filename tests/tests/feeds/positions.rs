//! Ranges and positions that a watch must refuse, and the feeds of a clone (W3).

use std::assert_matches;

use tinykv_client::watch::{Position, Watch, WatchError};
use tinykv_client::{TransactionClient, TransactionOptions};
use tinykv_harness::load;

use super::{Checked, PATIENCE, Site, ending, receive, with_site};

#[test]
fn bad_ranges_and_positions_are_refused_and_a_clone_has_its_own_feeds() {
    with_site(1, async |site| {
        for (start, end) in [("k", "k"), ("l", "k")] {
            let range = || Watch::range(start, end);
            for opened in [site.raw.watch(range()).await, site.txn.watch(range()).await] {
                let error = ending(opened).await;
                assert_matches!(error, WatchError::EmptyRange, "{error}");
            }
        }
        let position = site.raw.watch(Watch::prefix("k")).await?.position();
        damaged(&position);
        other_keys(site, &position).await?;
        let other = Site::start(1).await?;
        let error = ending(other.raw.resume(&position).await).await;
        assert_matches!(error, WatchError::OtherCluster { .. }, "{error}");
        drop(other);
        clone(site, &position).await
    });
}

fn damaged(position: &Position) {
    let bytes = position.to_bytes();
    assert_eq!(Position::from_bytes(&bytes).ok().as_ref(), Some(position));
    for at in 0..bytes.len() {
        let mut flipped = bytes.to_vec();
        flipped[at] ^= 1;
        for damaged in [&flipped[..], &bytes[..at]] {
            let read = Position::from_bytes(damaged);
            assert_matches!(read, Err(WatchError::DamagedPosition));
        }
    }
}

async fn other_keys(site: &Site, raw: &Position) -> Checked {
    let options = TransactionOptions::default()
        .deadline(PATIENCE)
        .keyspace("DEFAULT");
    let in_keyspace = TransactionClient::connect(&site.cluster.placements(), options).await?;
    let txn = site.txn.watch(Watch::prefix("k")).await?.position();
    for opened in [
        site.txn.resume(raw).await,
        site.raw.resume(&txn).await,
        in_keyspace.resume(&txn).await,
    ] {
        let error = ending(opened).await;
        assert_matches!(error, WatchError::OtherKeys { .. }, "{error}");
    }
    Ok(())
}

async fn clone(site: &Site, position: &Position) -> Checked {
    // A clone's log starts again, so its records would sort before these if it inherited them.
    const WRITES: usize = 50;
    for _ in 0..WRITES {
        site.raw.put("k", "original").await?;
    }
    let made = site.cluster.json("clone create trial");
    let address = made["placement"].as_str().ok_or("no address")?;
    let clone = load::client(&[address.to_owned()], PATIENCE).await?;
    let error = ending(clone.resume(position).await).await;
    assert_matches!(error, WatchError::OtherCluster { .. }, "{error}");

    let mut watcher = clone.watch(Watch::prefix("k")).await?;
    clone.put("k", "clone").await?;
    receive(&mut watcher, &["k=clone"]).await?;
    receive(
        &mut site.raw.resume(position).await?,
        &["k=original"; WRITES],
    )
    .await?;
    Ok(())
}
