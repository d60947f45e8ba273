//! Answers point reads from this store's own regions, without a future.
//!
//! This is only a shortcut. A read that cannot be answered here becomes an ordinary call, which
//! routes it, waits and reports errors.

use std::fmt;

use bytes::Bytes;
use tinykv_client::Expiry;
use tinykv_types::reply::Reply;

use crate::execute::direct::{self, KEYS_AT_ONCE};
use crate::plan::Call;

/// Linearizable reads of raw keys that finish on the calling thread and never block it.
///
/// The results are those of the [`RawClient`](tinykv_client::RawClient) methods with the same names.
/// No grants are checked.
pub trait LocalReads: fmt::Debug + Send + Sync {
    /// Returns the value of a key, or `None` if the key does not exist.
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>, WouldWait>;

    /// Returns a key's remaining time to live.
    fn expiry(&self, key: &Bytes) -> Result<Expiry, WouldWait>;

    /// Returns the keys that exist and their values, from one snapshot. Unlike in the client, they
    /// are in the order of `keys`, and a key that is listed twice is returned twice.
    fn batch_get(&self, keys: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, WouldWait>;
}

/// The error of a read that needs an ordinary call, for example because another store leads the
/// region, the key is locked or holds a collection, or its block is on the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the read cannot be answered at once")]
pub struct WouldWait;

/// Returns the reply to a call, if it is a point read that `local` can answer.
pub(crate) fn answer(local: &dyn LocalReads, call: &Call) -> Result<Reply, WouldWait> {
    Ok(match call {
        Call::Get(key) => Reply::optional(local.get(key)?),
        Call::Length(key) => direct::strlen_reply(local.get(key)?),
        Call::GetRange { key, start, end } => direct::substring(local.get(key)?, *start, *end),
        Call::Property { key, about } => direct::property(key, local.get(key)?, *about),
        Call::Kind(key) => direct::type_reply(local.get(key)?),
        Call::TimeLeft { key, unit } => direct::ttl_reply(local.expiry(key)?, *unit),
        Call::Exists(keys) if keys.len() == 1 => {
            Reply::flag(local.expiry(&keys[0])? != Expiry::NotFound)
        }
        Call::Exists(keys) if keys.len() <= KEYS_AT_ONCE => {
            Reply::count(local.batch_get(keys)?.len() as u64)
        }
        Call::GetMany(keys) if keys.len() <= KEYS_AT_ONCE => {
            let mut found = local.batch_get(keys)?.into_iter().peekable();
            let pairs = keys.iter().map(|key| found.next_if(|(it, _)| it == key));
            Reply::Array(pairs.map(|pair| Reply::optional(pair.unzip().1)).collect())
        }
        _ => return Err(WouldWait),
    })
}
