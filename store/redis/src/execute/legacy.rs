//! Executes the calls that [`crate::plan::legacy`] plans.

mod parts;
mod transact;

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::{Expired, RawClient};
use tinykv_types::lcs;
use tinykv_types::reply::Reply;

use crate::cluster::refusal;
use crate::cluster::refusal::{Outcome, error_reply};
use crate::execute::Executor;
use crate::plan::legacy::LegacyCall;

pub(super) async fn perform(executor: &Executor, call: LegacyCall) -> Outcome {
    let client = &executor.client;
    match call {
        LegacyCall::Remove(keys) => match client.remove(keys).await {
            Ok(count) => Ok(Reply::count(count)),
            Err(error) => Err(refusal::from_batch_error(&error)),
        },
        LegacyCall::Increment { key, delta } => {
            let sum = client.increment(key, delta).await;
            sum.map(Reply::Integer).map_err(error_reply)
        }
        LegacyCall::Append { key, value } => {
            let length = client.append(key, value).await;
            length.map(Reply::count).map_err(error_reply)
        }
        LegacyCall::Expire { key, ttl } => expire(client, key, Some(ttl)).await,
        LegacyCall::Persist(key) => expire(client, key, None).await,
        LegacyCall::Transact { transaction, form } => {
            transact::execute_one(client, transaction, form).await
        }
        LegacyCall::Watch { keys, watched } => transact::watch(client, keys, &watched).await,
        LegacyCall::Execute { queue, watched } => {
            transact::execute(client, queue, watched, executor.multi).await
        }
        LegacyCall::CommonSubsequence {
            keys: [left, right],
            wanted,
        } => {
            let left = client
                .get(left)
                .await
                .map_err(error_reply)?
                .unwrap_or_default();
            let right = client
                .get(right)
                .await
                .map_err(error_reply)?
                .unwrap_or_default();
            Ok(lcs::answer(&left, &right, wanted))
        }
    }
}

async fn expire(client: &RawClient, key: Bytes, ttl: Option<Duration>) -> Outcome {
    Ok(Reply::flag(
        match client.expire(key, ttl).await.map_err(error_reply)? {
            Expired::NotFound => false,
            Expired::Changed { had_expiry } => ttl.is_some() || had_expiry,
        },
    ))
}
