//! Transactions: a transfer, a concurrently incremented counter, and a historical read.

use std::error::Error;
use std::time::Duration;

use tinykv_client::{ClientBuilder, Transaction, TransactionClient, TransactionError};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let placement = std::env::var("TINYKV_PLACEMENT");
    let placement = placement.as_deref().unwrap_or("127.0.0.1:2379");
    let client = ClientBuilder::new(placement)
        .connect_transactional()
        .await?;

    let gift = client.transaction(async |transaction| {
        transaction.put("account/alice", "100");
        Ok(())
    });
    gift.await?;
    transfer(&client, "account/alice", "account/bob", 30).await?;
    println!("bob has {:?}", client.get("account/bob").await?);
    println!("visit number {}", count_visit(&client).await?);

    // A snapshot from ten minutes ago. Accounts created since then are missing.
    let past = client.snapshot_ago(Duration::from_secs(600)).await?;
    println!("bob had {:?}", past.get("account/bob").await?);
    Ok(())
}

/// Moves money from one account to another, even across regions.
pub async fn transfer(
    client: &TransactionClient,
    from: &'static str,
    to: &'static str,
    amount: i64,
) -> Result<(), TransactionError> {
    let transfer = client.transaction(async |transaction| {
        let left = number(&transaction, from).await? - amount;
        if left < 0 {
            return Err(TransactionError::abort("there is not enough money"));
        }
        let there = number(&transaction, to).await? + amount;
        transaction.put(from, left.to_string());
        transaction.put(to, there.to_string());
        Ok(())
    });
    transfer.await
}

/// Counts a visit. The transaction is retried if it conflicts with another visit.
pub async fn count_visit(client: &TransactionClient) -> Result<i64, TransactionError> {
    let visit = client.transaction(async |transaction| {
        let visits = number(&transaction, "visits").await? + 1;
        transaction.put("visits", visits.to_string());
        Ok(visits)
    });
    visit.await
}

/// Reads a number stored as text; a missing key counts as 0.
async fn number(transaction: &Transaction, key: &'static str) -> Result<i64, TransactionError> {
    let value = transaction.get(key).await?.unwrap_or_default();
    match String::from_utf8_lossy(&value).as_ref() {
        "" => Ok(0),
        text => text.parse().map_err(TransactionError::abort),
    }
}
