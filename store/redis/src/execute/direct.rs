//! Executes plain reads as raw calls, and derives their replies from a value.

use bytes::Bytes;
use tinykv_client::{Error, Expiry, RawClient};
use tinykv_types::number;
use tinykv_types::reply::Reply;

use crate::plan::{Call, TimeUnit, byte_range};

/// Reads one key by a raw call, which refuses to return a collection. Returns `None` for a read that a unit
/// answers better: one of several keys, or one that needs neither all pages nor the value.
pub(super) async fn read(client: &RawClient, call: &Call) -> Result<Option<Reply>, Error> {
    Ok(Some(match call {
        Call::Get(key) => Reply::optional(client.get(key.clone()).await?),
        Call::Exists(keys) if let [key] = &keys[..] => {
            Reply::flag(client.expiry(key.clone()).await? != Expiry::NotFound)
        }
        Call::TimeLeft { key, unit } => ttl_reply(client.expiry(key.clone()).await?, *unit),
        _ => return Ok(None),
    }))
}

/// Returns the reply to `STRLEN`.
pub(super) fn strlen_reply(found: Option<Bytes>) -> Reply {
    Reply::count(found.map_or(0, |value| value.len() as u64))
}

/// Returns the reply to `TYPE`.
pub(super) fn type_reply(string: Option<Bytes>) -> Reply {
    Reply::simple(string.map_or("none", |_| "string"))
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
