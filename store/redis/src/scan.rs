//! `SCAN`: pages of keys, and the cursors between them.
//!
//! A cursor stands for the key at which the next page begins. The store that gives one remembers it, and
//! writes it into the cluster, where every store finds it for an hour, also after restarts. That needs
//! the cluster version of transactions; before, a cursor belongs to its store.

use bytes::Bytes;
use tinykv_client::Scan;
use tinykv_command::transaction::{Change, NextExpiry, Step, Transacted, Transaction, When};
use tinykv_keys::{INTERNAL_KEYSPACE, KeyspaceMode, prefixed_key};

use super::command::Page;
use super::glob;
use super::perform::{Outcome, Stores, refused};
use super::reply::Reply;
use super::transact::{Scope, hand_over, told};

/// Bytes of keys after which a page is cut.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// How long a cursor is kept in the cluster, in milliseconds.
const CURSOR_AGE_MAX_MS: u64 = 60 * 60 * 1_000;

/// Looks at some keys. A pattern that begins with plain letters is looked for there alone.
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

/// Where a cursor goes on.
async fn find(stores: &Stores, cursor: u64) -> Result<Bytes, Reply> {
    let known = stores.cursors.lock().find(cursor);
    if let Some(key) = known {
        return Ok(key);
    }
    let look = step(cursor, Change::Read);
    let found = match hand_over(&stores.client, Transaction::one(look), Scope::Keyspace).await {
        Ok(Transacted::Done(outcomes)) => outcomes.into_iter().flatten().next(),
        Ok(Transacted::Unexpected | Transacted::TooLong) => None,
        Err(error) => return Err(told(error)),
    };
    let key = found.and_then(|outcome| outcome.previous);
    key.map(|value| value.payload).ok_or_else(|| {
        Reply::error(format!(
            "unknown cursor {cursor}: it was not given, or more than an hour ago; begin again with 0"
        ))
    })
}

/// A cursor for a key. If it cannot be written, this store alone knows it.
async fn give(stores: &Stores, key: Bytes) -> u64 {
    let cursor = stores.cursors.lock().give(&key);
    let put = Change::Put {
        payload: key,
        expiry: NextExpiry::After(CURSOR_AGE_MAX_MS),
    };
    let put = Transaction::one(step(cursor, put));
    if let Err(error) = hand_over(&stores.client, put, Scope::Keyspace).await {
        tracing::debug!("a cursor is known to this store alone: {error}");
    }
    cursor
}

/// A step on the record of a cursor.
fn step(cursor: u64, change: Change) -> Step {
    let key = prefixed_key(KeyspaceMode::Raw, INTERNAL_KEYSPACE, &cursor.to_be_bytes());
    Step {
        key: Bytes::from(key.expect("the keyspace has three bytes")),
        when: When::Always,
        tells_payload: change == Change::Read,
        change,
    }
}
