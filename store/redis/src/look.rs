//! Executes the calls on all keys or channels, and derives replies from a value.

use bytes::Bytes;
use tinykv_client::{Error, RawClient, Scan};
use tinykv_keys::Database;
use tinykv_types::number;
use tokio::time::{Instant, timeout};

use super::command::{About, Call, ChannelQuery};
use super::keyspace::Keyspace;
use super::limits::{ANSWER_BYTES_MAX, COUNT_AGE_MAX, COUNT_TIME_MAX};
use super::perform::{Outcome, Stores, refused, value};
use super::pubsub::{Hub, Refusal};
use super::reply::Reply;
use super::{legacy, refusal, scan};

/// The overhead in bytes assumed for each key-value pair.
const PAIR_COST_BYTES: usize = 32;

pub(super) async fn perform(stores: &Stores, call: Call) -> Outcome {
    let client = &stores.client;
    match call {
        Call::Scan(page) => scan::page(stores, page).await,
        Call::Count(keyspace) => keyspace
            .count(client)
            .await
            .map(Reply::count)
            .map_err(refused),
        Call::CountBehind(text) => Ok(keyspace(stores, text).await),
        Call::Keys(keyspace, pattern) => {
            let keys = keyspace.matching(client, &pattern, ANSWER_BYTES_MAX).await;
            keys.map_err(refusal::of_unit)?.map(bulks).ok_or_else(|| {
                Reply::error(format!(
                    "the answer would take more than {ANSWER_BYTES_MAX} bytes; use SCAN"
                ))
            })
        }
        Call::RandomKey(keyspace) => keyspace
            .random(client, stores.env.as_ref())
            .await
            .map(value)
            .map_err(refused),
        Call::Flush(_) if !stores.allows_flush => Err(Reply::error(
            "removing all keys is not allowed; start the store with --resp-flush on",
        )),
        Call::Flush(keyspace) => keyspace
            .flush(client)
            .await
            .map(|()| Reply::Simple("OK"))
            .map_err(refused),
        Call::Script(call) => stores.library.perform(call, &stores.hub).await,
        Call::Config(call) => call.perform(stores).await,
        Call::Channels(query) => channels(&stores.hub, query)
            .await
            .map_err(|it| Reply::error(it.to_string())),
        other => legacy::perform(stores, other).await,
    }
}

async fn channels(hub: &Hub, query: ChannelQuery) -> Result<Reply, Refusal> {
    Ok(match query {
        ChannelQuery::Names(kind, pattern) => bulks(hub.channels(kind, pattern).await?),
        ChannelQuery::Subscribers(kind, names) => {
            let counts = hub.subscriber_counts(kind, names.clone()).await?;
            let pairs = names.into_iter().zip(counts);
            Reply::Array(
                pairs
                    .flat_map(|(name, count)| [Reply::Bulk(name), Reply::count(count)])
                    .collect(),
            )
        }
        ChannelQuery::Patterns => Reply::count(hub.pattern_count().await?),
    })
}

pub(super) fn bulks(names: Vec<Bytes>) -> Reply {
    Reply::Array(names.into_iter().map(Reply::Bulk).collect())
}

/// The cached key count for `INFO`.
#[derive(Debug, Default)]
pub(super) struct Counted {
    /// The time at which the last count started.
    at: Option<Instant>,
    /// The lines of the section, or `None` if counting failed or timed out.
    keys: Option<String>,
}

/// Appends the keyspace section to `text` if the keys can be counted quickly. The count is cached,
/// because some clients send `INFO` on every new connection.
async fn keyspace(stores: &Stores, text: String) -> Reply {
    let known = {
        let mut counted = stores.counted.lock();
        let is_fresh = counted.at.is_some_and(|at| at.elapsed() < COUNT_AGE_MAX);
        if !is_fresh {
            counted.at = Some(Instant::now());
        }
        is_fresh.then(|| counted.keys.clone())
    };
    let keys = match known {
        Some(keys) => keys,
        None => {
            let count = count_databases(&stores.client);
            let keys = timeout(COUNT_TIME_MAX, count).await;
            let keys = keys.ok().and_then(Result::ok);
            stores.counted.lock().keys.clone_from(&keys);
            keys
        }
    };
    let Some(keys) = keys else {
        return Reply::Text(text);
    };
    let between = if text.is_empty() { "" } else { "\r\n" };
    Reply::Text(format!("{text}{between}# Keyspace\r\n{keys}"))
}

/// Returns a line for each database that has keys.
async fn count_databases(client: &RawClient) -> Result<String, Error> {
    let mut others = client.scan(Scan {
        keys_only: true,
        limit: Some(1),
        ..Scan::prefix(Database::RESERVED)
    });
    let used = others
        .next()
        .await?
        .map_or(1, |_| i64::from(Database::COUNT));
    let mut lines = String::new();
    for database in (0..used).filter_map(Database::new) {
        let keys = Keyspace::Database(database).count(client).await?;
        if keys > 0 {
            lines.push_str(&format!("db{database}:keys={keys},expires=0,avg_ttl=0\r\n"));
        }
    }
    Ok(lines)
}

/// Returns the bytes of `value` from `start` to `end`, inclusive. Negative offsets count from the
/// end.
pub(crate) fn part(value: &Bytes, start: i64, end: i64) -> Bytes {
    let length = i64::try_from(value.len()).unwrap_or(i64::MAX);
    let place = |at: i64| match at {
        ..0 => length.saturating_add(at).max(0),
        _ => at,
    };
    let is_inverted = start < 0 && end < 0 && start > end;
    let (start, end) = (place(start), place(end).min(length - 1));
    match (usize::try_from(start), usize::try_from(end)) {
        (Ok(start), Ok(end)) if start <= end && !is_inverted => value.slice(start..=end),
        _ => Bytes::new(),
    }
}

/// Returns the reply to `GETRANGE`.
pub(super) fn substring(found: Option<Bytes>, start: i64, end: i64) -> Reply {
    Reply::Bulk(found.map_or_else(Bytes::new, |value| part(&value, start, end)))
}

/// Returns the property `about` of a key's value as Redis would report it.
pub(super) fn property(key: &[u8], found: Option<Bytes>, about: About) -> Reply {
    /// Maximum length of a string that Redis stores in the same allocation as its header.
    const EMBEDDED_BYTES_MAX: usize = 44;
    let Some(value) = found else {
        return Reply::Null;
    };
    match about {
        About::Encoding if number::parse(&value).is_some() => Reply::text("int"),
        About::Encoding if value.len() <= EMBEDDED_BYTES_MAX => Reply::text("embstr"),
        About::Encoding => Reply::text("raw"),
        About::References => Reply::Integer(1),
        About::IdleTime => Reply::Integer(0),
        About::Frequency => Reply::error(
            "An LFU maxmemory policy is not selected, access frequency not tracked. Please \
             note that when switching between policies at runtime LRU and LFU data will take \
             some time to adjust.",
        ),
        About::Memory => Reply::count((key.len() + value.len() + PAIR_COST_BYTES) as u64),
    }
}
