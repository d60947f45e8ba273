//! Executes calls against the stores. Each becomes one or a few calls to the client, which routes
//! them to the region leaders.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use futures::stream::{self, StreamExt};
use parking_lot::Mutex;
use tinykv_client::{Condition, Error, Expiry, PutOptions, RawClient};
use tinykv_env::Env;

use super::command::{Call, Unit};
use super::cursors::Cursors;
use super::library::Library;
use super::limits::ANSWER_BYTES_MAX;
use super::look::Counted;
use super::pubsub::Hub;
use super::reply::Reply;
use super::units::Sender;
use super::{Multi, look, refusal};

/// Number of keys read per batch for one reply, so that an oversized reply is detected early.
pub(super) const KEYS_AT_ONCE: usize = 64;

/// Maximum number of concurrent existence checks for one command.
const QUESTIONS_AT_ONCE: usize = 16;

/// The result of a call: its normal reply, or the error reply to send instead.
pub(super) type Outcome = Result<Reply, Reply>;

/// The shared state used to execute the calls of all connections.
#[derive(Debug)]
pub(super) struct Stores {
    /// The client for the whole cluster.
    pub(super) client: RawClient,
    pub(super) sender: Sender,
    pub(super) library: Library,
    pub(super) hub: Hub,
    /// The source of randomness for `RANDOMKEY`.
    pub(super) env: Arc<dyn Env>,
    /// The cursors of unfinished scans.
    pub(super) cursors: Mutex<Cursors>,
    /// The cached key count for `INFO`.
    pub(super) counted: Mutex<Counted>,
    /// Whether `FLUSHALL` and `FLUSHDB` are allowed.
    pub(super) allows_flush: bool,
    /// The execution mode of `EXEC`.
    pub(super) multi: Multi,
}

/// Executes a call and returns its reply.
pub(super) async fn perform(stores: &Stores, call: Call) -> Reply {
    let client = &stores.client;
    let outcome = match call {
        _ if call.point_reads().is_some() => read(client, &call).await,
        Call::Set {
            key,
            value,
            options,
            counted,
        } => set(client, key, value, options, counted).await,
        Call::SetMany(pairs) => match client.batch_put(pairs).await {
            Ok(()) => Ok(Reply::Simple("OK")),
            Err(error) => Err(refusal::of_batch(&error)),
        },
        other => look::perform(stores, other).boxed().await,
    };
    outcome.unwrap_or_else(|error| error)
}

/// Executes a [point read](Call::point_reads) as raw calls, which refuse to return a collection.
pub(super) async fn read(client: &RawClient, call: &Call) -> Outcome {
    Ok(match call {
        Call::Get(key) => value(get(client, key.clone()).await?),
        Call::GetMany(keys) => get_many(client, keys).await?,
        Call::Length(key) => length(get(client, key.clone()).await?),
        Call::Kind(key) => kind(get(client, key.clone()).await?),
        Call::Exists(keys) => exists(client, keys).await?,
        Call::TimeLeft { key, unit } => {
            time_left(client.expiry(key.clone()).await.map_err(refused)?, *unit)
        }
        Call::Part { key, start, end } => {
            look::substring(get(client, key.clone()).await?, *start, *end)
        }
        Call::About { key, about } => look::property(key, get(client, key.clone()).await?, *about),
        other => unreachable!("{other:?} is no point read"),
    })
}

pub(super) async fn get(client: &RawClient, key: Bytes) -> Result<Option<Bytes>, Reply> {
    client.get(key).await.map_err(refused)
}

/// Returns the reply to `GET`.
pub(super) fn value(found: Option<Bytes>) -> Reply {
    found.map_or(Reply::Null, Reply::Bulk)
}

async fn get_many(client: &RawClient, keys: &[Bytes]) -> Outcome {
    let mut values = Vec::with_capacity(keys.len());
    let mut bytes = 0;
    for keys in keys.chunks(KEYS_AT_ONCE) {
        let found = client.batch_get(keys.to_vec()).await.map_err(refused)?;
        let found: HashMap<Bytes, Bytes> = found.into_iter().collect();
        for key in keys {
            let value = found.get(key);
            bytes += value.map_or(0, Bytes::len);
            values.push(value.map_or(Reply::Null, |value| Reply::Bulk(value.clone())));
        }
        if bytes > ANSWER_BYTES_MAX {
            return Err(Reply::error(format!(
                "the answer would take more than {ANSWER_BYTES_MAX} bytes; ask for fewer keys"
            )));
        }
    }
    Ok(Reply::Array(values))
}

/// Returns the reply to `STRLEN`.
pub(super) fn length(found: Option<Bytes>) -> Reply {
    Reply::count(found.map_or(0, |value| value.len() as u64))
}

/// Returns the reply to `TYPE`.
pub(super) fn kind(string: Option<Bytes>) -> Reply {
    Reply::Simple(string.map_or("none", |_| "string"))
}

/// Counts the keys that exist. Reads their expiries, which show existence without transferring the
/// values.
async fn exists(client: &RawClient, keys: &[Bytes]) -> Outcome {
    let questions: Vec<_> = keys.iter().cloned().map(|key| client.expiry(key)).collect();
    let mut answers = stream::iter(questions).buffer_unordered(QUESTIONS_AT_ONCE);
    let mut count = 0;
    while let Some(expiry) = answers.next().await {
        count += u64::from(expiry.map_err(refused)? != Expiry::NotFound);
    }
    Ok(Reply::count(count))
}

async fn set(
    client: &RawClient,
    key: Bytes,
    value: Bytes,
    options: PutOptions,
    counted: bool,
) -> Outcome {
    let stored = match options {
        PutOptions {
            condition: Condition::Always,
            ttl: None,
            keep_expiry: false,
        } => client.put(key, value).await.map(|()| true),
        _ => client.put_if(key, value, options).await,
    };
    Ok(match (stored.map_err(refused)?, counted) {
        (stored, true) => Reply::flag(stored),
        (true, false) => Reply::Simple("OK"),
        (false, false) => Reply::Null,
    })
}

/// Returns the reply to `TTL` or `PTTL`.
pub(super) fn time_left(expiry: Expiry, unit: Unit) -> Reply {
    let left = match expiry {
        Expiry::NotFound => return Reply::Integer(-2),
        Expiry::Never => return Reply::Integer(-1),
        Expiry::In(left) => u64::try_from(left.as_millis()).unwrap_or(u64::MAX),
    };
    Reply::count(match unit {
        Unit::Milliseconds => left,
        // Round to the nearest second, as Redis does.
        Unit::Seconds => left.saturating_add(500) / 1_000,
    })
}

pub(super) fn refused(error: Error) -> Reply {
    refusal::of(&error)
}
