//! Executes plain reads as raw calls, and derives their replies from a value.

use std::collections::HashMap;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use tinykv_client::{Error, Expiry, RawClient};
use tinykv_types::number;
use tinykv_types::reply::Reply;
use tokio::task::yield_now;

use crate::plan::{Call, TimeUnit, byte_range};

/// Number of keys read per batch for one reply, so that an oversized reply is detected early.
pub(super) const KEYS_AT_ONCE: usize = 64;

/// Maximum number of concurrent existence checks for one command.
const EXISTS_CHECKS_AT_ONCE: usize = 16;

/// Reads values or expiries by raw calls, which refuse to return a collection. Values of more than
/// `bytes_max` in total are refused.
pub(super) async fn read(
    client: &RawClient,
    call: &Call,
    bytes_max: usize,
) -> Result<Reply, Error> {
    Ok(match call {
        Call::Get(key) => Reply::optional(client.get(key.clone()).await?),
        Call::GetMany(keys) => get_many(client, keys, bytes_max).await?,
        Call::Exists(keys) => exists(client, keys).await?,
        Call::TimeLeft { key, unit } => ttl_reply(client.expiry(key.clone()).await?, *unit),
        other => unreachable!("{other:?} is not read by raw calls"),
    })
}

async fn get_many(client: &RawClient, keys: &[Bytes], bytes_max: usize) -> Result<Reply, Error> {
    let mut values = Vec::with_capacity(keys.len());
    let mut bytes = 0;
    for (number, keys) in keys.chunks(KEYS_AT_ONCE).enumerate() {
        maybe_yield(number).await;
        let found = client.batch_get_uncut(keys.to_vec()).await?;
        let found: HashMap<Bytes, Bytes> = found.into_iter().collect();
        for key in keys {
            let value = found.get(key);
            bytes += value.map_or(0, Bytes::len);
            values.push(value.map_or(Reply::Null, |value| Reply::Bulk(value.clone())));
        }
        if bytes > bytes_max {
            return Ok(Reply::error(format!(
                "the answer would take more than {bytes_max} bytes; ask for fewer keys"
            )));
        }
    }
    Ok(Reply::Array(values))
}

/// Lets other tasks run before each batch but the first. Reads of this store's replicas may never wait, so
/// the connection would not notice that its client has left.
async fn maybe_yield(batch: usize) {
    if batch > 0 {
        yield_now().await;
    }
}

/// Returns the reply to `STRLEN`.
pub(super) fn strlen_reply(found: Option<Bytes>) -> Reply {
    Reply::count(found.map_or(0, |value| value.len() as u64))
}

/// Returns the reply to `TYPE`.
pub(super) fn type_reply(string: Option<Bytes>) -> Reply {
    Reply::simple(string.map_or("none", |_| "string"))
}

/// Counts the keys that exist. Reads their expiries, which show existence without transferring the
/// values.
async fn exists(client: &RawClient, keys: &[Bytes]) -> Result<Reply, Error> {
    let mut count = 0;
    // The future of a check is far larger than its key.
    for (number, keys) in keys.chunks(KEYS_AT_ONCE).enumerate() {
        maybe_yield(number).await;
        let questions: Vec<_> = keys.iter().cloned().map(|key| client.expiry(key)).collect();
        let mut answers = stream::iter(questions).buffer_unordered(EXISTS_CHECKS_AT_ONCE);
        while let Some(expiry) = answers.next().await {
            count += u64::from(expiry? != Expiry::NotFound);
        }
    }
    Ok(Reply::count(count))
}

/// Returns the reply to `TTL` or `PTTL`.
pub(super) fn ttl_reply(expiry: Expiry, unit: TimeUnit) -> Reply {
    let left = match expiry {
        Expiry::NotFound => return Reply::Integer(-2),
        Expiry::Never => return Reply::Integer(-1),
        Expiry::In(left) => u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
    };
    Reply::count(match unit {
        TimeUnit::Milliseconds => left,
        // Round to the nearest second, as Redis does.
        TimeUnit::Seconds => left.saturating_add(500) / 1_000,
    })
}

/// Returns the reply to `GETRANGE`.
pub(super) fn substring(found: Option<Bytes>, start: i64, end: i64) -> Reply {
    Reply::Bulk(found.map_or_else(Bytes::new, |value| byte_range(&value, start, end)))
}

/// Returns the reply to `OBJECT ENCODING`.
pub(super) fn encoding_reply(found: Option<Bytes>) -> Reply {
    /// Maximum length of a string that Redis stores in the same allocation as its header.
    const EMBEDDED_BYTES_MAX: usize = 44;
    match found {
        None => Reply::Null,
        Some(value) if number::parse(&value).is_some() => Reply::text("int"),
        Some(value) if value.len() <= EMBEDDED_BYTES_MAX => Reply::text("embstr"),
        Some(_) => Reply::text("raw"),
    }
}
