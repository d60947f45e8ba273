//! `SCAN`: reads pages of keys and manages the cursors between them.
//!
//! A cursor identifies the key at which the next page starts. The store that allocates a cursor
//! caches it and writes it to the cluster, where any store can find it for an hour, even after
//! restarts.
//!
//! One write stores the cursors of many pages, whose keys are found by reading ahead.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::Direction;
use tinykv_command::steps::{Change, NextExpiry};
use tinykv_keys::Database;
use tinykv_types::reply::Reply;
use tinykv_types::unit::Unit;

use crate::cluster::keyspace::{Keyspace, Matcher};
use crate::cluster::refusal::{Outcome, error_reply};
use crate::cluster::{internal, refusal};
use crate::execute::Executor;
use crate::execute::cursors::ISSUE_TIME_MAX;
use crate::execute::jobs::only_reply;
use crate::plan::Page;

/// Total key size at which a page ends early.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Time to live of a cursor in the cluster, in milliseconds: an hour after it is last issued.
const CURSOR_AGE_MAX_MS: u64 = (60 * 60 + ISSUE_TIME_MAX.as_secs()) * 1_000;

/// Maximum number of keys that are read ahead. A larger page costs more than its cursor's write.
const AHEAD_KEYS_MAX: u64 = 2_048;

/// Maximum time for reading ahead, so that a page does not wait for an unavailable later region.
const AHEAD_TIME_MAX: Duration = Duration::from_millis(250);

/// Reads one page of keys. If the pattern has a literal prefix, only that key range is scanned.
pub(super) async fn read_page(executor: &Executor, wanted: Page) -> Outcome {
    let Page {
        cursor,
        pattern,
        count,
        kind,
        keyspace,
    } = wanted;
    let pattern = pattern.unwrap_or(Bytes::from_static(b"*"));
    let mut range = keyspace.range(&pattern);
    if cursor != 0 {
        range.start = range.start.max(find_cursor(executor, cursor).await?);
    }
    let mut scan = keyspace.scan(
        &executor.client,
        range.clone(),
        Direction::Forward,
        Some(count + 1),
    );
    let (mut keys, mut bytes, mut next) = (Vec::new(), 0, 0);
    while let Some(key) = scan.next().await.map_err(error_reply)? {
        let mut len = keys.len();
        keys.push(key.clone());
        if len as u64 == count || bytes > PAGE_BYTES_MAX {
            let now = executor.env.now();
            let stored = executor.cursors.lock().end_page(cursor, &keys, now);
            if let Some(end) = stored {
                (next, len) = end;
            } else {
                let starts = read_ahead(executor, cursor, keyspace, key..range.end, count).await;
                next = allocate_cursors(executor, starts).await;
            }
            keys.truncate(len);
            break;
        }
        bytes += key.len();
    }
    let (mut matcher, mut found) = (Matcher::new(&pattern), Vec::new());
    for key in keys {
        let name = keyspace.name(&key);
        if matcher
            .matches(&name)
            .await
            .map_err(refusal::from_unit_error)?
        {
            found.push(name);
        }
    }
    if let (Some(kind), Keyspace::Database(database)) = (kind, keyspace) {
        found = filter_by_type(executor, database, found, &kind).await?;
    }
    Ok(Reply::Array(vec![Reply::text(next), Reply::strings(found)]))
}

/// Returns the keys that have the type `kind`.
async fn filter_by_type(
    executor: &Executor,
    database: Database,
    keys: Vec<Bytes>,
    kind: &[u8],
) -> Result<Vec<Bytes>, Reply> {
    let ask = |key: &Bytes| Unit {
        commands: vec![vec![Bytes::from("type"), key.clone()]],
        database,
        ..Unit::default()
    };
    let units = keys.iter().map(ask).collect();
    let results = executor
        .sender
        .run(units)
        .await
        .map_err(refusal::from_unit_error)?;
    let (wanted, mut found) = ([b"+", kind, b"\r\n"].concat(), Vec::new());
    for (key, result) in keys.into_iter().zip(results) {
        if only_reply(Ok(result))? == wanted {
            found.push(key);
        }
    }
    Ok(found)
}

/// Returns the key at which a cursor resumes, from the local cache or from the cluster.
async fn find_cursor(executor: &Executor, cursor: u64) -> Result<Bytes, Reply> {
    let known = executor.cursors.lock().find(cursor);
    if let Some(key) = known {
        return Ok(key);
    }
    internal::read(&executor.client, &cursor.to_be_bytes()).await?.ok_or_else(|| {
        Reply::error(format!(
            "unknown cursor {cursor}: it was never issued or is over an hour old; restart with 0"
        ))
    })
}

/// Returns the keys at which the next pages of `count` keys start; at least the start of `rest`.
async fn read_ahead(
    executor: &Executor,
    cursor: u64,
    keyspace: Keyspace,
    rest: Range<Bytes>,
    count: u64,
) -> Vec<Bytes> {
    let mut starts = vec![rest.start.clone()];
    let pages = (executor.cursors.lock().next_series_len(cursor) - 1).min(AHEAD_KEYS_MAX / count);
    if pages == 0 {
        return starts;
    }
    let mut scan = keyspace.scan(
        &executor.client,
        rest,
        Direction::Forward,
        Some(pages * count + 1),
    );
    let read = async {
        let (mut seen, mut bytes) = (0, 0);
        // A failure is reported by the page that needs these keys.
        while seen <= pages * count
            && bytes <= PAGE_BYTES_MAX
            && let Ok(Some(key)) = scan.next().await
        {
            bytes += key.len();
            if seen == starts.len() as u64 * count {
                starts.push(key);
            }
            seen += 1;
        }
    };
    let _the_series_is_shorter = tokio::time::timeout(AHEAD_TIME_MAX, read).await;
    starts
}

/// Allocates a series of cursors, and returns the first. If writing it to the cluster fails, only
/// this store knows it.
async fn allocate_cursors(executor: &Executor, keys: Vec<Bytes>) -> u64 {
    let start = executor.env.now();
    let mut cursors = executor.cursors.lock().allocate_series(&keys);
    let store = |cursors: Range<u64>| {
        let records = cursors.zip(keys.clone()).map(|(cursor, payload)| {
            let expiry = NextExpiry::After(CURSOR_AGE_MAX_MS);
            (
                cursor.to_be_bytes().to_vec(),
                Change::Put { payload, expiry },
            )
        });
        internal::write_all(&executor.client, records.collect())
    };
    let mut stored = store(cursors.clone()).await;
    if stored.is_err() && keys.len() > 1 {
        // The records may lie in two regions.
        cursors.end = cursors.start + 1;
        stored = store(cursors.clone()).await;
    }
    match stored {
        Ok(()) => executor.cursors.lock().on_stored(&cursors, start),
        Err(error) => tracing::debug!("a cursor is known to this store alone: {error:?}"),
    }
    cursors.start
}
