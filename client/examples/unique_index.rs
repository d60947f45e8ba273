//! A table of team members with a unique index on their addresses, and at most five members in a team. It
//! uses serializable transactions without async, tuples as keys, and JSON as values.
//!
//! It reads commands from standard input:
//!
//! ```text
//! add ann@example.com red
//! rename ann@example.com anne@example.com
//! find anne@example.com
//! list
//! remove anne@example.com
//! ```
//!
//! `cargo test -p tinykv-client --example unique_index` runs its test, which needs `tinykv-ctl`.

use foundationdb_tuple::{PackError, pack, unpack};
use serde::{Deserialize, Serialize};
use tinykv_client::blocking::Transaction;
use tinykv_client::{Bytes, ClientBuilder, Scan, TransactionError};

const TEAM_SIZE_MAX: usize = 5;

/// A row, whose key is `("members", team, number)`. The index maps `("addresses", address)` to that key.
#[derive(Serialize, Deserialize)]
struct Member {
    address: String,
    former_addresses: Vec<String>,
}

#[derive(Debug, thiserror::Error)]
enum TableError {
    #[error("{0} is taken")]
    Taken(String),
    #[error("{0} is unknown")]
    Unknown(String),
    #[error("team {0} is full")]
    Full(String),
    #[error("usage: add ADDRESS TEAM | rename OLD NEW | find ADDRESS | remove ADDRESS | list")]
    Usage,
    #[error(transparent)]
    Key(#[from] PackError),
    #[error(transparent)]
    Value(#[from] serde_json::Error),
    #[error(transparent)]
    Transaction(#[from] TransactionError),
}

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let placement = std::env::var("TINYKV_PLACEMENT");
    let placement = placement.as_deref().unwrap_or("127.0.0.1:2379");
    let client = ClientBuilder::new(placement)
        .connect_transactional_blocking()?
        .serializable();
    for line in std::io::stdin().lines() {
        let line = line?;
        match client.try_transaction(|transaction| execute(transaction, &line)) {
            Ok(output) => print!("{output}"),
            Err(error) => println!("error: {error}"),
        }
    }
    client.settle();
    Ok(())
}

fn execute(transaction: &Transaction, line: &str) -> Result<String, TableError> {
    match Vec::from_iter(line.split_whitespace())[..] {
        ["add", address, team] => {
            let member = Member {
                address: address.to_owned(),
                former_addresses: Vec::new(),
            };
            store(transaction, &next_key(transaction, team)?, &member)
        }
        ["rename", old, new] => {
            let (key, mut member) = find(transaction, old)?;
            member
                .former_addresses
                .push(std::mem::replace(&mut member.address, new.to_owned()));
            transaction.delete(index_key(old));
            store(transaction, &key, &member)
        }
        ["remove", address] => {
            transaction.delete(find(transaction, address)?.0);
            transaction.delete(index_key(address));
            Ok(format!("removed {address}\n"))
        }
        ["find", address] => {
            find(transaction, address).and_then(|(key, member)| describe(&key, &member))
        }
        ["list"] => transaction
            .scan(Scan::prefix(pack(&"members")))
            .map(|row| {
                let (key, value) = row?;
                describe(&key, &serde_json::from_slice(&value)?)
            })
            .collect(),
        _ => Err(TableError::Usage),
    }
}

/// Returns the key for a new member. Under snapshot isolation, two callers could both take the last place.
fn next_key(transaction: &Transaction, team: &str) -> Result<Vec<u8>, TableError> {
    let rows = transaction.scan(Scan::prefix(pack(&("members", team))).keys_only());
    if rows.collect::<Result<Vec<_>, _>>()?.len() >= TEAM_SIZE_MAX {
        return Err(TableError::Full(team.to_owned()));
    }
    // Timestamps are unique, and sort the members by their arrival.
    Ok(pack(&("members", team, transaction.timestamp().0)))
}

fn store(transaction: &Transaction, key: &[u8], member: &Member) -> Result<String, TableError> {
    let index = index_key(&member.address);
    if transaction.get_ref(&index)?.is_some() {
        return Err(TableError::Taken(member.address.clone()));
    }
    transaction.put_ref(index, key);
    transaction.put_ref(key, serde_json::to_vec(member)?);
    describe(key, member)
}

fn find(transaction: &Transaction, address: &str) -> Result<(Bytes, Member), TableError> {
    let key = transaction
        .get(index_key(address))?
        .ok_or_else(|| TableError::Unknown(address.to_owned()))?;
    let member = serde_json::from_slice(&transaction.get_ref(&key)?.unwrap_or_default())?;
    Ok((key, member))
}

fn index_key(address: &str) -> Vec<u8> {
    pack(&("addresses", address))
}

fn describe(key: &[u8], member: &Member) -> Result<String, TableError> {
    let (_, team, number): (String, String, u64) = unpack(key)?;
    Ok(format!("{team} {number} {}\n", member.address))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use tinykv_client::testing::{Playground, PlaygroundOptions};

    use super::*;

    #[test]
    fn an_address_stays_taken_while_a_store_is_down() -> Result<(), Box<dyn std::error::Error>> {
        let playground = Playground::start_with(PlaygroundOptions::new().stores(3))?;
        let client = playground
            .builder()
            .connect_transactional_blocking()?
            .serializable();
        let run = |line| client.try_transaction(|transaction| execute(transaction, line));

        run("add ann@example.com red")?;
        playground.kill_store(0)?;
        assert_matches!(run("add ann@example.com blue"), Err(TableError::Taken(_)));

        playground.restart_store(0)?;
        run("rename ann@example.com anne@example.com")?;
        run("add ann@example.com blue")?;
        assert_eq!(run("list")?.lines().count(), 2);
        Ok(())
    }
}
