//! Executes the calls that [`crate::command::legacy`] plans.

mod parts;
pub(crate) mod scripts;
mod transact;

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use clap::ValueEnum;
use tinykv_client::{Expired, RawClient};
use tinykv_types::lcs;

use crate::command::Call;
use crate::perform::{Outcome, Stores, get, refused};
use crate::refusal;
use crate::reply::Reply;

/// The execution mode for a Redis transaction whose keys span several regions. From cluster version 6
/// on, every transaction is atomic as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Multi {
    /// The whole transaction is atomic.
    #[default]
    Whole,
    /// Each region's part is atomic on its own; with watched keys, the whole transaction is atomic.
    ByRegion,
}

/// Formats the mode as its command-line value.
impl fmt::Display for Multi {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Multi::Whole => "whole",
            Multi::ByRegion => "by-region",
        })
    }
}

pub(crate) async fn perform(stores: &Stores, call: Call) -> Outcome {
    let client = &stores.client;
    match call {
        Call::Remove(keys) => match client.remove(keys).await {
            Ok(count) => Ok(Reply::count(count)),
            Err(error) => Err(refusal::of_batch(&error)),
        },
        Call::Increment { key, delta } => {
            let sum = client.increment(key, delta).await;
            sum.map(Reply::Integer).map_err(refused)
        }
        Call::Append { key, value } => {
            let length = client.append(key, value).await;
            length.map(Reply::count).map_err(refused)
        }
        Call::Expire { key, ttl } => expire(client, key, Some(ttl)).await,
        Call::Persist(key) => expire(client, key, None).await,
        Call::Transact { transaction, form } => transact::one(client, transaction, form).await,
        Call::Watch { keys, watched } => transact::watch(client, keys, &watched).await,
        Call::Execute { queue, watched } => {
            transact::execute(client, queue, watched, stores.multi).await
        }
        Call::CommonSubsequence {
            keys: [left, right],
            wanted,
        } => {
            let left = get(client, left).await?.unwrap_or_default();
            let right = get(client, right).await?.unwrap_or_default();
            Ok(of_lcs(lcs::answer(&left, &right, wanted)))
        }
        other => unreachable!("{other:?} is carried out elsewhere"),
    }
}

async fn expire(client: &RawClient, key: Bytes, ttl: Option<Duration>) -> Outcome {
    Ok(Reply::flag(
        match client.expire(key, ttl).await.map_err(refused)? {
            Expired::NotFound => false,
            Expired::Changed { had_expiry } => ttl.is_some() || had_expiry,
        },
    ))
}

/// Converts the reply of `LCS`.
fn of_lcs(reply: tinykv_types::reply::Reply) -> Reply {
    use tinykv_types::reply::Reply::{Array, Bulk, Error, Integer, Map};
    match reply {
        Error(text) => Reply::Error(String::from_utf8_lossy(&text).into_owned()),
        Integer(number) => Reply::Integer(number),
        Bulk(bytes) => Reply::Bulk(bytes),
        Array(replies) => Reply::Array(replies.into_iter().map(of_lcs).collect()),
        Map(pairs) => {
            let values = pairs.into_iter().map(|(_, value)| of_lcs(value));
            Reply::Map(["matches", "len"].into_iter().zip(values).collect())
        }
        other => unreachable!("LCS never returns {other:?}"),
    }
}
