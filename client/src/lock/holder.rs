//! Reads the holders of locks.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, Stream};

use super::key::{LockKey, POLL_INTERVAL};
use super::record::Record;
use super::{LockError, Token};
use crate::{Error, RawClient, Scan};

/// The program that holds a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Holder {
    /// The text of [`LockOptions::label`](super::LockOptions::label).
    pub label: String,
    /// The fencing token.
    pub token: Token,
    /// The time after which the lock is free unless it is renewed.
    pub expires_in: Duration,
}

/// The successive holders of a lock. It polls, so it can miss one that lasts for less than 200 ms.
#[derive(Clone, Debug)]
pub struct Holders {
    key: LockKey,
    /// The token of the last result, or `None` before the first result.
    last: Option<Option<Token>>,
}

impl RawClient {
    /// Returns the holder of a [lock](crate::lock), or `None` if it is free or just being acquired.
    pub async fn holder(&self, key: impl Into<Bytes>) -> Result<Option<Holder>, LockError> {
        self.holders(key).next().await
    }

    /// Follows the holder of a lock, such as the leader of an election.
    pub fn holders(&self, key: impl Into<Bytes>) -> Holders {
        Holders {
            key: LockKey {
                client: self.clone(),
                name: key.into(),
            },
            last: None,
        }
    }

    /// Returns the held locks whose keys begin with `prefix`, in key order. Other values are skipped.
    pub async fn locks(&self, prefix: impl Into<Bytes>) -> Result<Vec<(Bytes, Holder)>, Error> {
        let (mut scan, mut locks) = (self.scan_with_expiry(Scan::prefix(prefix)), Vec::new());
        while let Some(page) = scan.next_page().await? {
            locks.extend(page.into_iter().filter_map(|(key, value, ttl)| {
                Some((
                    key,
                    Holder::of(Record::decode(&value)?, ttl.unwrap_or_default())?,
                ))
            }));
        }
        Ok(locks)
    }
}

impl Holder {
    fn of(record: Record, expires_in: Duration) -> Option<Holder> {
        Some(Holder {
            label: record.label,
            token: record.token?,
            expires_in,
        })
    }
}

impl Holders {
    /// Returns the current holder at first. Later calls wait for a change, also through an outage. `None`
    /// means that the lock is free. The call is safe to cancel.
    pub async fn next(&mut self) -> Result<Option<Holder>, LockError> {
        let driver = &self.key.client.driver;
        loop {
            match self.key.read().await {
                Ok(entry) => {
                    let holder = entry.and_then(|it| Holder::of(it.record, it.expires_in));
                    let token = holder.as_ref().map(|it| it.token);
                    if self.last.replace(token) != Some(token) {
                        return Ok(holder);
                    }
                }
                Err(LockError::Call(error)) if error.is_outage() && self.last.is_some() => {}
                Err(error) => return Err(error),
            }
            driver.sleep_until(driver.now() + POLL_INTERVAL).await;
        }
    }

    /// Converts this into a [`Stream`], which ends after the first error.
    #[inline]
    pub fn into_stream(
        self,
    ) -> impl Stream<Item = Result<Option<Holder>, LockError>> + Send + Unpin {
        Box::pin(stream::try_unfold(self, |mut holders| async {
            Ok(Some((holders.next().await?, holders)))
        }))
    }
}
