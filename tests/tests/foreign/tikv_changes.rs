//! Transactions of `tikv-client` 0.4 while their regions split, merge and move.

use std::cell::Cell;
use std::error::Error;
use std::time::Duration;

use futures::future::join_all;
use tikv_client::transaction::ResolveLocksOptions;
use tikv_client::{Config, TransactionClient};
use tinykv_harness::Placements;
use tinykv_harness::operator::{merge, split};
use tinykv_harness::relocation::move_to_free_store;
use tinykv_harness::{Cluster, scenario};

use super::tikv_transactions::{ACCOUNTS, BALANCE, total, transfer, way};
use super::{BORDERS, SPLIT_LIMIT, binary, key, within_limit};

#[test]
fn no_money_is_lost_while_regions_split_merge_and_move() {
    within_limit(async {
        let cluster = scenario::start(Cluster::new(binary(), 1, 4).expect("a plan")).await?;
        let done = Box::pin(bank(&cluster.placements())).await;
        done.map_err(|error| format!("{error}\n{}", cluster.logs()))
    });
}

async fn bank(placements: &Placements) -> Result<(), Box<dyn Error>> {
    split(placements, &BORDERS, SPLIT_LIMIT).await?;
    let config = Config::default().with_timeout(Duration::from_secs(30));
    let client = TransactionClient::new_with_config(placements.to_vec(), config).await?;
    let mut opening = client.begin_with_options(way(0)).await?;
    for account in 0..ACCOUNTS {
        opening.put(key(account), BALANCE.to_string()).await?;
    }
    opening.commit().await?;

    let is_changing = Cell::new(true);
    let teller = async |teller: u32| {
        let (mut from, mut committed) = (teller * 37, 0);
        while is_changing.get() || committed < 10 {
            from = (from + 11) % ACCOUNTS;
            let to = (from + if from % 2 == 0 { 63 } else { 1 }) % ACCOUNTS;
            let mut transaction = client.begin_with_options(way(teller)).await?;
            match transfer(&mut transaction, from, to).await {
                Ok(()) => committed += 1,
                // If the rollback also fails, `cleanup_locks` removes the locks.
                Err(_) => drop(transaction.rollback().await),
            }
        }
        Ok::<_, tikv_client::Error>(())
    };
    let changes = async {
        let changed = change(placements).await;
        is_changing.set(false);
        changed
    };
    let (changed, tellers) = tokio::join!(changes, join_all((0..4).map(teller)));
    changed?;
    tellers.into_iter().collect::<Result<(), _>>()?;

    let (now, all) = (client.current_timestamp().await?, key(0)..key(ACCOUNTS));
    client
        .cleanup_locks(all, &now, ResolveLocksOptions::default())
        .await?;
    assert_eq!(
        total(&client).await?,
        (i64::from(ACCOUNTS) * BALANCE, ACCOUNTS)
    );
    Ok(())
}

async fn change(placements: &Placements) -> Result<(), String> {
    for at in ["k030", "k110"] {
        split(placements, &[at], SPLIT_LIMIT).await?;
        merge(placements, at, SPLIT_LIMIT).await?;
        move_to_free_store(placements, at, None, SPLIT_LIMIT).await?;
    }
    Ok(())
}
