//! `SCAN`: reads pages of keys and manages the cursors between them.
//!
//! A cursor identifies the key at which the next page starts. The store that allocates a cursor
//! caches it and writes it to the cluster, where any store can find it for an hour, even after
//! restarts. Writing it requires the cluster version that supports transactions. With an older
//! version, a cursor is valid only on its own store.

use bytes::Bytes;
use tinykv_client::Direction;
use tinykv_command::steps::{Change, NextExpiry, When};
use tinykv_keys::Database;
use tinykv_types::reply::Reply;
use tinykv_types::unit::Unit;

use crate::cluster::keyspace::{Keyspace, matches};
use crate::cluster::refusal::{Outcome, error_reply};
use crate::cluster::{internal, refusal};
use crate::execute::Executor;
use crate::execute::jobs::only_reply;
use crate::plan::Page;

/// Total key size at which a page ends early.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Time to live of a cursor in the cluster, in milliseconds.
const CURSOR_AGE_MAX_MS: u64 = 60 * 60 * 1_000;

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
    // Below cluster version 6 there are only strings.
    let can_match = keyspace != Keyspace::All || kind.as_ref().is_none_or(|it| it == "string");
    let mut keys = keyspace.scan(&executor.client, range, Direction::Forward, Some(count + 1));
    let (mut found, mut seen, mut bytes, mut next) = (Vec::new(), 0, 0, 0);
    while can_match && let Some(key) = keys.next().await.map_err(error_reply)? {
        if seen == count || bytes > PAGE_BYTES_MAX {
            next = allocate_cursor(executor, key).await;
            break;
        }
        seen += 1;
        bytes += key.len();
        let name = keyspace.name(&key);
        if matches(&pattern, &name)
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

/// Allocates a cursor for `key`. If writing it to the cluster fails, only this store knows it.
async fn allocate_cursor(executor: &Executor, key: Bytes) -> u64 {
    let cursor = executor.cursors.lock().allocate(&key);
    let put = Change::Put {
        payload: key,
        expiry: NextExpiry::After(CURSOR_AGE_MAX_MS),
    };
    if let Err(error) =
        internal::write(&executor.client, &cursor.to_be_bytes(), When::Always, put).await
    {
        tracing::debug!("a cursor is known to this store alone: {error:?}");
    }
    cursor
}
