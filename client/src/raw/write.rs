//! Writes of several keys that take effect together, wherever the keys lie.

use std::time::Duration;

use bytes::Bytes;
use tinykv_keys::{check_key, check_value};
use tinykv_proto::store::{RawMutation, RawWriteRequest};

use super::RawClient;
use super::expiry::ttl_ms;
use crate::error::Error;

/// Bytes of keys and values in one batch; stores take no longer request.
const BYTES_MAX: usize = 9 << 20;

/// Puts and deletes for [`RawClient::write`]: up to 1,024, with 9 MiB together. Of two for one key the later wins.
#[derive(Clone, Debug, Default)]
#[must_use = "nothing is written before the batch is given to `write`"]
pub struct WriteBatch {
    /// Key, value and time to live.
    writes: Vec<(Bytes, Option<Bytes>, Option<Duration>)>,
}

impl WriteBatch {
    /// An empty batch.
    pub fn new() -> WriteBatch {
        WriteBatch::default()
    }

    /// Stores a value.
    pub fn put(mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> WriteBatch {
        self.writes.push((key.into(), Some(value.into()), None));
        self
    }

    /// Stores a value that expires.
    pub fn put_with_ttl(
        mut self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> WriteBatch {
        self.writes
            .push((key.into(), Some(value.into()), Some(ttl)));
        self
    }

    /// Removes a key; a missing one is fine.
    pub fn delete(mut self, key: impl Into<Bytes>) -> WriteBatch {
        self.writes.push((key.into(), None, None));
        self
    }
}

impl RawClient {
    /// Applies all writes of a batch at one instant, or none of them; that holds for an undetermined outcome, too.
    ///
    /// Keys of one region take one log entry. Keys of several regions are locked for some milliseconds, so
    /// [`RawClient::batch_put`] is faster where the writes need not be atomic.
    pub async fn write(&self, batch: WriteBatch) -> Result<(), Error> {
        let (mut request, mut bytes) = (RawWriteRequest::default(), 0);
        for (key, value, ttl) in batch.writes {
            let payload = value.as_deref().unwrap_or_default();
            check_key(&key)?;
            check_value(payload)?;
            bytes += key.len() + payload.len();
            let ttl_ms = ttl.map_or(Ok(0), ttl_ms)?;
            request.mutations.push(RawMutation { key, value, ttl_ms });
        }
        if bytes > BYTES_MAX {
            return Err(Error::bad_request(
                "a batch that is written as one has at most 9 MiB",
            ));
        }
        if let Some(lowest) = request.mutations.iter().map(|it| &it.key).min() {
            self.call(lowest, |_| request.clone()).await?;
        }
        Ok(())
    }
}
