//! `SCAN`: reads pages of keys and manages the cursors between them.
//!
//! A cursor identifies the key at which the next page starts. The store that allocates a cursor
//! caches it and writes it to the cluster, where any store can find it for an hour, even after
//! restarts. Writing it requires the cluster version that supports transactions. With an older
//! version, a cursor is valid only on its own store.

use bytes::Bytes;
use tinykv_client::Scan;
use tinykv_client::Scope;
use tinykv_command::steps::{Change, NextExpiry, Step, StepList, StepsOutcome, When};
use tinykv_keys::{INTERNAL_KEYSPACE, KeyspaceMode, prefixed_key};

use super::command::Page;
use super::glob;
use super::perform::{Outcome, Stores, refused};
use super::reply::Reply;
use super::transact::steps_refused;

/// Total key size at which a page ends early.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// Time to live of a cursor in the cluster, in milliseconds.
const CURSOR_AGE_MAX_MS: u64 = 60 * 60 * 1_000;

/// Reads one page of keys. If the pattern has a literal prefix, only that key range is scanned.
pub(super) async fn page(stores: &Stores, wanted: Page) -> Outcome {
    let Page {
        cursor,
        pattern,
        count,
        any,
    } = wanted;
    let prefix = pattern.as_deref().map_or(Bytes::new(), glob::prefix);
    let from = match cursor {
        0 => prefix.clone(),
        _ => find(stores, cursor).await?.max(prefix.clone()),
    };
    let upper = glob::behind(&prefix);
    if !any || (!upper.is_empty() && from >= upper) {
        return Ok(answer(0, Vec::new()));
    }
    let mut keys = stores.client.scan(Scan {
        lower: from,
        upper,
        keys_only: true,
        limit: Some(count + 1),
        ..Scan::default()
    });
    let (mut found, mut seen, mut bytes) = (Vec::new(), 0, 0);
    while let Some((key, _)) = keys.next().await.map_err(refused)? {
        if seen == count || bytes > PAGE_BYTES_MAX {
            return Ok(answer(give(stores, key).await, found));
        }
        seen += 1;
        bytes += key.len();
        let mut patterns = pattern.iter();
        if patterns.all(|pattern| glob::matches(pattern, &key)) {
            found.push(Reply::Bulk(key));
        }
    }
    Ok(answer(0, found))
}

fn answer(next: u64, keys: Vec<Reply>) -> Reply {
    Reply::Array(vec![Reply::text(next.to_string()), Reply::Array(keys)])
}

/// Returns the key at which a cursor resumes, from the local cache or from the cluster.
async fn find(stores: &Stores, cursor: u64) -> Result<Bytes, Reply> {
    let known = stores.cursors.lock().find(cursor);
    if let Some(key) = known {
        return Ok(key);
    }
    let look = step(cursor, Change::Read);
    let found = match stores
        .client
        .steps(StepList::one(look), Scope::Keyspace)
        .await
    {
        Ok(StepsOutcome::Done(outcomes)) => outcomes.into_iter().flatten().next(),
        Ok(StepsOutcome::Unexpected | StepsOutcome::TooLong) => None,
        Err(error) => return Err(steps_refused(error)),
    };
    let key = found.and_then(|outcome| outcome.previous);
    key.map(|value| value.payload).ok_or_else(|| {
        Reply::error(format!(
            "unknown cursor {cursor}: it was never issued or is over an hour old; restart with 0"
        ))
    })
}

/// Allocates a cursor for `key`. If writing it to the cluster fails, only this store knows it.
async fn give(stores: &Stores, key: Bytes) -> u64 {
    let cursor = stores.cursors.lock().give(&key);
    let put = Change::Put {
        payload: key,
        expiry: NextExpiry::After(CURSOR_AGE_MAX_MS),
    };
    let put = StepList::one(step(cursor, put));
    if let Err(error) = stores.client.steps(put, Scope::Keyspace).await {
        tracing::debug!("a cursor is known to this store alone: {error}");
    }
    cursor
}

/// Creates a step on the key under which a cursor is stored.
fn step(cursor: u64, change: Change) -> Step {
    let key = prefixed_key(KeyspaceMode::Raw, INTERNAL_KEYSPACE, &cursor.to_be_bytes());
    Step {
        key: Bytes::from(key.expect("the keyspace has three bytes")),
        when: When::Always,
        returns_payload: change == Change::Read,
        change,
    }
}
