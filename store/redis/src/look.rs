//! Executes the calls that search or count keys, or that derive a result from a value.

use bytes::Bytes;
use tinykv_client::{Direction, RawClient, Scan};
use tokio::time::{Instant, timeout};

use super::command::{About, Call, part};
use super::limits::{ANSWER_BYTES_MAX, COUNT_AGE_MAX, COUNT_TIME_MAX};
use super::perform::{Outcome, Stores, get, refused};
use super::reply::Reply;
use super::{glob, lcs, number, scan};

/// The overhead in bytes assumed for each key-value pair.
const PAIR_COST_BYTES: usize = 32;

pub(super) async fn perform(stores: &Stores, call: Call) -> Outcome {
    let client = &stores.client;
    match call {
        Call::Scan(page) => scan::page(stores, page).await,
        Call::Count => {
            let count = client.count(Bytes::new(), Bytes::new()).await;
            count.map(Reply::count).map_err(refused)
        }
        Call::CountBehind(text) => Ok(keyspace(stores, text).await),
        Call::Keys(pattern) => keys(client, &pattern).await,
        Call::RandomKey => random_key(client, stores.env.random_u64()).await,
        Call::Flush if !stores.allows_flush => Err(Reply::error(
            "removing all keys is not allowed; start the store with --resp-flush on",
        )),
        Call::Flush => match client.delete_range(Bytes::new(), Bytes::new()).await {
            Ok(()) => Ok(Reply::Simple("OK")),
            Err(error) => Err(refused(error.error)),
        },
        Call::Part { key, start, end } => Ok(substring(get(client, key).await?, start, end)),
        Call::About { key, about } => Ok(property(&key, get(client, key.clone()).await?, about)),
        Call::CommonSubsequence {
            keys: [left, right],
            wanted,
        } => {
            let left = get(client, left).await?.unwrap_or_default();
            let right = get(client, right).await?.unwrap_or_default();
            Ok(lcs::answer(&left, &right, wanted))
        }
        other => unreachable!("{other:?} is carried out elsewhere"),
    }
}

/// The cached key count for `INFO`.
#[derive(Debug, Default)]
pub(super) struct Counted {
    /// The time at which the last count started.
    at: Option<Instant>,
    /// The number of keys, or `None` if counting failed or timed out.
    keys: Option<u64>,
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
        is_fresh.then_some(counted.keys)
    };
    let keys = match known {
        Some(keys) => keys,
        None => {
            let count = stores.client.count(Bytes::new(), Bytes::new());
            let keys = timeout(COUNT_TIME_MAX, count).await;
            let keys = keys.ok().and_then(Result::ok);
            stores.counted.lock().keys = keys;
            keys
        }
    };
    let keys = match keys {
        None => return Reply::Text(text),
        Some(0) => String::new(),
        Some(keys) => format!("db0:keys={keys},expires=0,avg_ttl=0\r\n"),
    };
    let between = if text.is_empty() { "" } else { "\r\n" };
    Reply::Text(format!("{text}{between}# Keyspace\r\n{keys}"))
}

async fn keys(client: &RawClient, pattern: &Bytes) -> Outcome {
    let mut found = client.scan(Scan {
        keys_only: true,
        ..Scan::prefix(glob::prefix(pattern))
    });
    let (mut keys, mut bytes) = (Vec::new(), 0);
    while let Some((key, _)) = found.next().await.map_err(refused)? {
        if glob::matches(pattern, &key) {
            bytes += key.len() + PAIR_COST_BYTES;
            keys.push(Reply::Bulk(key));
        }
        if bytes > ANSWER_BYTES_MAX {
            return Err(Reply::error(format!(
                "the answer would take more than {ANSWER_BYTES_MAX} bytes; use SCAN"
            )));
        }
    }
    Ok(Reply::Array(keys))
}

/// Returns the first key at or after a random point between the lowest and highest keys.
async fn random_key(client: &RawClient, random: u64) -> Outcome {
    let first = async |lower: Bytes, direction| {
        let mut found = client.scan(Scan {
            lower,
            direction,
            keys_only: true,
            limit: Some(1),
            ..Scan::default()
        });
        Ok(found.next().await.map_err(refused)?.map(|(key, _)| key))
    };
    let lowest = first(Bytes::new(), Direction::Forward).await?;
    let highest = first(Bytes::new(), Direction::Reverse).await?;
    let (Some(lowest), Some(highest)) = (lowest, highest) else {
        return Ok(Reply::Null);
    };
    let chosen = first(between(&lowest, &highest, random), Direction::Forward).await?;
    Ok(Reply::Bulk(chosen.unwrap_or(highest)))
}

/// Returns a random point between two keys: their common prefix followed by eight interpolated
/// bytes.
fn between(lowest: &[u8], highest: &[u8], random: u64) -> Bytes {
    let common = lowest.iter().zip(highest).take_while(|(a, b)| a == b);
    let common = common.count();
    let number = |key: &[u8]| {
        let mut bytes = [0; 8];
        for (byte, from) in bytes.iter_mut().zip(&key[common..]) {
            *byte = *from;
        }
        u64::from_be_bytes(bytes)
    };
    let (low, high) = (number(lowest), number(highest));
    let point = low + random % (high - low).saturating_add(1);
    Bytes::from([&lowest[..common], &point.to_be_bytes()].concat())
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_random_point_lies_between_the_keys() {
        for (lowest, highest) in [
            ("a", "b"),
            ("key1", "key2"),
            ("k", "k"),
            ("k", "kk"),
            ("", "z"),
        ] {
            for random in [0, 1, 12_345_678_901, u64::MAX] {
                let point = between(lowest.as_bytes(), highest.as_bytes(), random);
                let highest = [highest.as_bytes(), &[0; 8]].concat();
                assert!(
                    lowest.as_bytes() <= &point[..] && point <= highest,
                    "{point:?}"
                );
            }
        }
    }
}
