//! Transfers between accounts in different regions must preserve the total balance.

use std::assert_matches;

use tinykv_client::{Bytes, Scan, Transaction, TransactionClient, TransactionError};
use tokio::task::JoinSet;

use super::{example, key, with_cluster};

/// Number of accounts, low enough that the tellers conflict.
const ACCOUNTS: u32 = 20;

const BALANCE: i64 = 100;

/// The number of concurrent tellers, and the number of transfers per teller, respectively.
const TELLERS: u32 = 16;
const TRANSFERS: u32 = 25;

#[test]
fn transfers_by_many_tasks_keep_the_sum() {
    with_cluster(async |_, client| {
        let opening = client.transaction(async |opening| {
            for account in 0..ACCOUNTS {
                opening.put(number(account), BALANCE.to_string());
            }
            Ok(())
        });
        opening.await?;

        let mut tellers = JoinSet::new();
        for teller in 0..TELLERS {
            let client = client.clone();
            tellers.spawn(async move {
                for round in 0..TRANSFERS {
                    let from = (teller * 7 + round * 3) % ACCOUNTS;
                    let to = (from + 1 + round % 18) % ACCOUNTS;
                    transfer(&client, teller, from, to).await?;
                }
                Ok::<_, TransactionError>(())
            });
        }
        // A concurrent reader must never see a partial transfer.
        let mut audits = 0;
        while !tellers.is_empty() {
            assert_eq!(total(&client).await?, i64::from(ACCOUNTS) * BALANCE);
            audits += 1;
            while let Some(done) = tellers.try_join_next() {
                done.expect("it does not panic")?;
            }
        }
        println!("{audits} audits beside {} transfers", TELLERS * TRANSFERS);
        for teller in 0..TELLERS {
            let counted = client.get(format!("teller{teller}")).await?;
            assert_eq!(counted, Some(Bytes::from(TRANSFERS.to_string())));
        }
        Ok(())
    });
}

/// Transfers money and increments a counter in the same transaction, which exposes a transfer that
/// is applied twice.
async fn transfer(
    client: &TransactionClient,
    teller: u32,
    from: u32,
    to: u32,
) -> Result<(), TransactionError> {
    let transfer = client.transaction(async |transaction| {
        let (taken, given) = (
            read(&transaction, number(from)).await? - 7,
            read(&transaction, number(to)).await? + 7,
        );
        transaction.put(number(from), taken.to_string());
        transaction.put(number(to), given.to_string());
        let own = format!("teller{teller}");
        let transfers = read(&transaction, own.clone()).await? + 1;
        transaction.put(own, transfers.to_string());
        Ok(())
    });
    transfer.await
}

async fn read(transaction: &Transaction, key: String) -> Result<i64, TransactionError> {
    let value = transaction.get(key).await?;
    Ok(value.map_or(0, |value| amount(&value)))
}

async fn total(client: &TransactionClient) -> Result<i64, TransactionError> {
    let accounts = client.snapshot().await?.scan(Scan::prefix("k"));
    let balances = accounts.collect().await?;
    assert_eq!(balances.len(), ACCOUNTS as usize);
    Ok(balances.iter().map(|(_, balance)| amount(balance)).sum())
}

fn amount(value: &[u8]) -> i64 {
    String::from_utf8_lossy(value).parse().expect("a number")
}

/// Returns the key of an account. The accounts are spread over all regions.
fn number(account: u32) -> String {
    key(account * 10)
}

#[test]
fn one_of_two_conflicting_transactions_fails() {
    with_cluster(async |_, client| {
        let (first, second) = (client.begin().await?, client.begin().await?);
        first.put("k050", "first");
        second.put("k050", "second");
        second.put("k150", "second");
        let committed = first.commit().await?;
        match second.commit().await {
            Err(TransactionError::WriteConflict { key }) => assert_eq!(key, "k050"),
            other => panic!("it has not seen the first one: {other:?}"),
        }
        assert_eq!(client.get("k150").await?, None, "all or nothing");
        assert_eq!(client.get("k050").await?, Some(Bytes::from("first")));
        assert!(client.now().await? > committed);

        // An insert fails if the key already exists.
        let again = client.begin().await?;
        again.insert("k050", "third");
        let refused = again.commit().await.expect_err("it exists");
        assert_matches!(refused, TransactionError::AlreadyExists { .. });
        assert!(!refused.is_retryable());
        Ok(())
    });
}

#[test]
fn a_contended_counter_loses_no_increment() {
    with_cluster(async |_, client| {
        let mut tasks = JoinSet::new();
        for _ in 0..8 {
            let client = client.clone();
            tasks.spawn(async move {
                for _ in 0..10 {
                    let step = client.transaction(async |transaction| {
                        let count = read(&transaction, "k010".to_owned()).await?;
                        transaction.put("k010", (count + 1).to_string());
                        Ok(())
                    });
                    step.await?;
                }
                Ok::<_, TransactionError>(())
            });
        }
        while let Some(done) = tasks.join_next().await {
            done.expect("it does not panic")?;
        }
        assert_eq!(client.get("k010").await?, Some(Bytes::from("80")));
        Ok(())
    });
}

#[test]
fn the_documented_example_works() {
    with_cluster(async |_, client| {
        let opening = client.begin().await?;
        opening.put("account/alice", "100");
        opening.commit().await?;
        example::transfer(&client, "account/alice", "account/bob", 30).await?;
        let broke = example::transfer(&client, "account/alice", "account/bob", 71).await;
        let broke = broke.expect_err("there are 70 left").to_string();
        assert_eq!(broke, "there is not enough money");
        assert_eq!(client.get("account/bob").await?, Some(Bytes::from("30")));
        assert_eq!(example::count_visit(&client).await?, 1);
        assert_eq!(example::count_visit(&client).await?, 2);
        Ok(())
    });
}
