//! Atomic writes of several keys, in any regions.

use std::time::Duration;

use bytes::Bytes;
use tinykv_keys::{check_key, check_value};
use tinykv_proto::store::{RawMutation, RawWriteRequest};

use super::RawClient;
use super::expiry::ttl_ms;
use crate::error::Error;

/// Maximum total size of a batch's keys and values, in bytes. Stores reject larger requests.
const BYTES_MAX: usize = 9 << 20;

/// Puts and deletes for [`RawClient::write`]: up to 1,024 writes and 9 MiB in total. If a key is
/// written twice, the later write wins.
#[derive(Clone, Debug, Default)]
#[must_use = "nothing is written before the batch is given to `write`"]
pub struct WriteBatch {
    /// Key, value and time to live.
    writes: Vec<(Bytes, Option<Bytes>, Option<Duration>)>,
}

impl WriteBatch {
    /// Creates an empty batch.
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

    /// Removes a key. A missing key is not an error.
    pub fn delete(mut self, key: impl Into<Bytes>) -> WriteBatch {
        self.writes.push((key.into(), None, None));
        self
    }

    /// Returns the number of puts and deletes, of which a batch may have 1,024.
    pub fn len(&self) -> usize {
        self.writes.len()
    }

    /// Returns whether the batch has no writes.
    pub fn is_empty(&self) -> bool {
        self.writes.is_empty()
    }

    pub(crate) fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.writes.iter().map(|(key, ..)| key)
    }

    /// Checks the limits of a request that has `bytes` beside this batch.
    pub(super) fn into_mutations(self, mut bytes: usize) -> Result<Vec<RawMutation>, Error> {
        let mut mutations = Vec::with_capacity(self.writes.len());
        for (key, value, ttl) in self.writes {
            let payload = value.as_deref().unwrap_or_default();
            check_key(&key)?;
            check_value(payload)?;
            bytes += key.len() + payload.len();
            let ttl_ms = ttl.map_or(Ok(0), ttl_ms)?;
            mutations.push(RawMutation { key, value, ttl_ms });
        }
        if bytes > BYTES_MAX {
            return Err(Error::bad_request(
                "an atomic write batch must not be larger than 9 MiB",
            ));
        }
        Ok(mutations)
    }
}

/// Collects puts.
impl<K: Into<Bytes>, V: Into<Bytes>> FromIterator<(K, V)> for WriteBatch {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(pairs: I) -> WriteBatch {
        pairs
            .into_iter()
            .fold(WriteBatch::new(), |batch, (key, value)| {
                batch.put(key, value)
            })
    }
}

impl RawClient {
    /// Applies all writes of a batch atomically. Even if the outcome is undetermined, either all
    /// writes take effect or none.
    ///
    /// A batch within one region takes one log entry. A batch across regions locks its keys for a
    /// few milliseconds, so [`RawClient::batch_put`] is faster if the writes need not be atomic.
    pub async fn write(&self, batch: WriteBatch) -> Result<(), Error> {
        let request = RawWriteRequest {
            mutations: batch.into_mutations(0)?,
            ..RawWriteRequest::default()
        };
        if let Some(lowest) = request.mutations.iter().map(|it| &it.key).min() {
            self.call(lowest, |_| request.clone()).await?;
        }
        Ok(())
    }
}
