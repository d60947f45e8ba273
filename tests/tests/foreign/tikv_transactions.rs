//! Tests transactions in every commit mode of TiKV's unmodified Rust client, `tikv-client` 0.4 from
//! crates.io.

#![expect(clippy::result_large_err, reason = "the error is `tikv-client`'s")]

use std::time::Duration;

use futures::future::try_join_all;
use tikv_client::{
    BoundRange, CheckLevel, Config, Error, Transaction, TransactionClient, TransactionOptions,
};

use super::{cluster, key, within_limit};

/// The number of accounts, which span many regions, and the initial balance of each, respectively.
pub(super) const ACCOUNTS: u32 = 200;
pub(super) const BALANCE: i64 = 100;

#[test]
fn money_moves_between_regions_and_none_is_lost() {
    let cluster = cluster();
    within_limit(async {
        let config = Config::default().with_timeout(Duration::from_secs(30));
        let client =
            TransactionClient::new_with_config(cluster.placements().to_vec(), config).await;
        let client = client.map_err(|error| error.to_string())?;
        let done = bank(&client).await;
        done.map_err(|error| format!("{error}\n{}", cluster.logs()))
    });
}

async fn bank(client: &TransactionClient) -> Result<(), Error> {
    let mut opening = begin(client).await?;
    for account in 0..ACCOUNTS {
        opening.put(key(account), BALANCE.to_string()).await?;
    }
    opening.commit().await?;
    let before = client.current_timestamp().await?;

    let moves = (0..8).map(|teller| transfers(client, teller));
    for (teller, committed) in try_join_all(moves).await?.into_iter().enumerate() {
        assert!(
            committed > 0,
            "every transfer of teller {teller} met another one"
        );
    }

    let (total, found) = total(client).await?;
    assert_eq!((total, found), (i64::from(ACCOUNTS) * BALANCE, ACCOUNTS));
    // An older snapshot still shows the initial balances.
    let mut old = client.snapshot(before, TransactionOptions::new_optimistic());
    for account in [0, 70, 199] {
        let balance = old.get(key(account)).await?;
        assert_eq!(balance, Some(BALANCE.to_string().into_bytes()));
    }
    deadlock(client).await?;
    conflicts(client).await
}

/// Deadlocks two transactions across regions. The younger one receives a deadlock error and rolls
/// back, and the older one acquires its lock.
async fn deadlock(client: &TransactionClient) -> Result<(), Error> {
    let pessimistic = || TransactionOptions::new_pessimistic().drop_check(CheckLevel::Warn);
    let mut older = client.begin_with_options(pessimistic()).await?;
    let mut younger = client.begin_with_options(pessimistic()).await?;
    older.get_for_update(key(10)).await?;
    younger.get_for_update(key(150)).await?;
    let gives_up = async {
        let refused = younger.get_for_update(key(10)).await;
        let refused = format!("{:?}", refused.expect_err("the older one has it"));
        assert!(refused.contains("deadlock: Some"), "{refused}");
        younger.rollback().await
    };
    let (got, given_up) = tokio::join!(older.get_for_update(key(150)), gives_up);
    given_up?;
    assert!(got?.is_some());
    older.rollback().await
}

/// Returns a teller's commit mode. The tellers cycle through two-phase, async, one-phase (where
/// possible) and pessimistic commits.
pub(super) fn way(teller: u32) -> TransactionOptions {
    let way = match teller % 4 {
        0 => TransactionOptions::new_optimistic(),
        1 => TransactionOptions::new_optimistic().use_async_commit(),
        2 => TransactionOptions::new_optimistic().try_one_pc(),
        _ => TransactionOptions::new_pessimistic(),
    };
    way.drop_check(CheckLevel::Warn)
}

/// Transfers money between accounts and returns the number of committed transfers.
async fn transfers(client: &TransactionClient, teller: u32) -> Result<u32, Error> {
    let mut committed = 0;
    for round in 0..10 {
        let from = (teller * 37 + round * 11) % ACCOUNTS;
        // Alternate between distant accounts and adjacent ones, which usually share a region.
        let to = (from + if round % 2 == 0 { 63 } else { 1 }) % ACCOUNTS;
        let mut transaction = client.begin_with_options(way(teller)).await?;
        match transfer(&mut transaction, from, to).await {
            Ok(()) => committed += 1,
            // The transfer conflicted with another transaction, so it has no effect.
            Err(_) => transaction.rollback().await?,
        }
    }
    Ok(committed)
}

pub(super) async fn transfer(
    transaction: &mut Transaction,
    from: u32,
    to: u32,
) -> Result<(), Error> {
    let taken = balance(transaction, from).await? - 7;
    let given = balance(transaction, to).await? + 7;
    transaction.put(key(from), taken.to_string()).await?;
    transaction.put(key(to), given.to_string()).await?;
    transaction.commit().await.map(|_| ())
}

/// Reads the latest balance for update. Either it stays unchanged until the transaction ends, or
/// the transaction fails.
async fn balance(transaction: &mut Transaction, account: u32) -> Result<i64, Error> {
    let balance = transaction
        .get_for_update(key(account))
        .await?
        .expect("every account has one");
    Ok(String::from_utf8_lossy(&balance).parse().expect("a number"))
}

pub(super) async fn total(client: &TransactionClient) -> Result<(i64, u32), Error> {
    let mut audit = begin(client).await?;
    let all: BoundRange = (key(0)..key(ACCOUNTS)).into();
    let pairs: Vec<_> = audit.scan(all, ACCOUNTS + 1).await?.collect();
    let balances = pairs
        .iter()
        .map(|pair| String::from_utf8_lossy(pair.value()).parse::<i64>());
    let total = balances.map(|balance| balance.expect("a number")).sum();
    audit.rollback().await?;
    Ok((total, pairs.len() as u32))
}

/// Checks that the second of two conflicting transactions fails, and that a deleted key is absent.
async fn conflicts(client: &TransactionClient) -> Result<(), Error> {
    let (mut first, mut second) = (begin(client).await?, begin(client).await?);
    first.put("k050".to_owned(), "first").await?;
    second.put("k050".to_owned(), "second").await?;
    second.delete("k150".to_owned()).await?;
    first.commit().await?;
    assert!(
        second.commit().await.is_err(),
        "it has not seen the first one"
    );
    second.rollback().await?;
    let mut third = begin(client).await?;
    assert_eq!(third.get("k050".to_owned()).await?, Some(b"first".to_vec()));
    assert!(third.key_exists("k150".to_owned()).await?);
    third.delete("k150".to_owned()).await?;
    third.commit().await?;
    let mut fourth = begin(client).await?;
    assert_eq!(fourth.get("k150".to_owned()).await?, None);
    fourth.rollback().await?;

    // Garbage collection preserves the current values.
    let now = client.current_timestamp().await?;
    assert!(client.gc(now).await?, "nobody holds the past");
    let mut fifth = begin(client).await?;
    assert_eq!(fifth.get("k050".to_owned()).await?, Some(b"first".to_vec()));
    fifth.rollback().await?;

    // One call can destroy a range that spans several regions.
    let most = "k010".to_owned().."k190".to_owned();
    client.unsafe_destroy_range(most).await?;
    let mut last = begin(client).await?;
    let all: BoundRange = (key(0)..key(ACCOUNTS)).into();
    assert_eq!(last.scan(all, ACCOUNTS).await?.count(), 20);
    last.rollback().await
}

async fn begin(client: &TransactionClient) -> Result<Transaction, Error> {
    let options = TransactionOptions::new_optimistic().drop_check(CheckLevel::Warn);
    client.begin_with_options(options).await
}
