//! Blocking wrappers of the async client's calls.

use std::time::Duration;

use bytes::Bytes;

use super::RawClient;
use crate::{
    BatchError, Checksum, Error, Expect, Expired, Expiry, Location, PutOptions, RangeError, Scan,
    Swap, SwapExpiry,
};

/// Single-key calls.
impl RawClient {
    /// See [`crate::RawClient::get`].
    pub fn get(&self, key: impl Into<Bytes>) -> Result<Option<Bytes>, Error> {
        let key = key.into();
        self.call(|client| async move { client.get(key).await })
    }

    /// See [`crate::RawClient::put`].
    pub fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<(), Error> {
        let (key, value) = (key.into(), value.into());
        self.call(|client| async move { client.put(key, value).await })
    }

    /// See [`crate::RawClient::delete`].
    pub fn delete(&self, key: impl Into<Bytes>) -> Result<(), Error> {
        let key = key.into();
        self.call(|client| async move { client.delete(key).await })
    }

    /// See [`crate::RawClient::put_with_ttl`].
    pub fn put_with_ttl(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        ttl: Duration,
    ) -> Result<(), Error> {
        let (key, value) = (key.into(), value.into());
        self.call(|client| async move { client.put_with_ttl(key, value, ttl).await })
    }

    /// See [`crate::RawClient::expire`].
    pub fn expire(&self, key: impl Into<Bytes>, ttl: Option<Duration>) -> Result<Expired, Error> {
        let key = key.into();
        self.call(|client| async move { client.expire(key, ttl).await })
    }

    /// See [`crate::RawClient::expiry`].
    pub fn expiry(&self, key: impl Into<Bytes>) -> Result<Expiry, Error> {
        let key = key.into();
        self.call(|client| async move { client.expiry(key).await })
    }

    /// See [`crate::RawClient::compare_and_swap`].
    pub fn compare_and_swap(
        &self,
        key: impl Into<Bytes>,
        expected: Option<Bytes>,
        new: impl Into<Bytes>,
    ) -> Result<Swap, Error> {
        let (key, new) = (key.into(), new.into());
        self.call(|client| async move { client.compare_and_swap(key, expected, new).await })
    }

    /// See [`crate::RawClient::compare_and_swap_with`].
    pub fn compare_and_swap_with(
        &self,
        key: impl Into<Bytes>,
        expected: Option<Bytes>,
        new: impl Into<Bytes>,
        expiry: SwapExpiry,
    ) -> Result<Swap, Error> {
        let (key, new) = (key.into(), new.into());
        self.call(|client| async move {
            client
                .compare_and_swap_with(key, expected, new, expiry)
                .await
        })
    }

    /// See [`crate::RawClient::put_if`].
    pub fn put_if(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        options: PutOptions,
    ) -> Result<bool, Error> {
        let (key, value) = (key.into(), value.into());
        self.call(|client| async move { client.put_if(key, value, options).await })
    }

    /// See [`crate::RawClient::put_if_absent`].
    pub fn put_if_absent(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<bool, Error> {
        let (key, value) = (key.into(), value.into());
        self.call(|client| async move { client.put_if_absent(key, value).await })
    }

    /// See [`crate::RawClient::increment`].
    pub fn increment(&self, key: impl Into<Bytes>, delta: i64) -> Result<i64, Error> {
        let key = key.into();
        self.call(|client| async move { client.increment(key, delta).await })
    }

    /// See [`crate::RawClient::append`].
    pub fn append(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<u64, Error> {
        let (key, value) = (key.into(), value.into());
        self.call(|client| async move { client.append(key, value).await })
    }

    /// See [`crate::RawClient::locate`].
    pub fn locate(&self, key: impl Into<Bytes>) -> Result<Location, Error> {
        let key = key.into();
        self.call(|client| async move { client.locate(key).await })
    }
}

/// Multi-key calls.
impl RawClient {
    /// See [`crate::RawClient::get_many`].
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let keys = keys
            .into_iter()
            .map(|key| Bytes::copy_from_slice(key.as_ref()));
        let keys = keys.collect();
        self.call(|client| async move { client.get_atomically(keys).await })
    }

    /// See [`crate::RawClient::batch_get`].
    #[inline]
    pub fn batch_get(&self, keys: Vec<Bytes>) -> Result<Vec<(Bytes, Bytes)>, Error> {
        self.call(|client| async move { client.batch_get(keys).await })
    }

    /// See [`crate::RawClient::write`].
    #[inline]
    pub fn write(&self, batch: crate::WriteBatch) -> Result<(), Error> {
        self.call(|client| async move { client.write(batch).await })
    }

    /// See [`crate::RawClient::write_if`].
    #[inline]
    pub fn write_if(&self, expected: Expect, batch: crate::WriteBatch) -> Result<bool, Error> {
        self.call(|client| async move { client.write_if(expected, batch).await })
    }

    /// See [`crate::RawClient::batch_put`].
    #[inline]
    pub fn batch_put(&self, pairs: Vec<(Bytes, Bytes)>) -> Result<(), BatchError> {
        self.call(|client| async move { client.batch_put(pairs).await })
    }

    /// See [`crate::RawClient::load`].
    #[inline]
    pub fn load(&self, pairs: Vec<(Bytes, Bytes)>) -> Result<(), BatchError> {
        self.call(|client| async move { client.load(pairs).await })
    }

    /// See [`crate::RawClient::batch_put_with_ttl`].
    #[inline]
    pub fn batch_put_with_ttl(
        &self,
        pairs: Vec<(Bytes, Bytes)>,
        ttl: Duration,
    ) -> Result<(), BatchError> {
        self.call(|client| async move { client.batch_put_with_ttl(pairs, ttl).await })
    }

    /// See [`crate::RawClient::batch_put_with_ttls`].
    #[inline]
    pub fn batch_put_with_ttls(
        &self,
        values: Vec<(Bytes, Bytes, Option<Duration>)>,
    ) -> Result<(), BatchError> {
        self.call(|client| async move { client.batch_put_with_ttls(values).await })
    }

    /// See [`crate::RawClient::batch_delete`].
    #[inline]
    pub fn batch_delete(&self, keys: Vec<Bytes>) -> Result<(), BatchError> {
        self.call(|client| async move { client.batch_delete(keys).await })
    }

    /// See [`crate::RawClient::remove`].
    #[inline]
    pub fn remove(&self, keys: Vec<Bytes>) -> Result<u64, BatchError> {
        self.call(|client| async move { client.remove(keys).await })
    }

    /// See [`crate::RawClient::batch_scan`].
    #[inline]
    pub fn batch_scan(&self, scans: Vec<Scan>) -> Result<Vec<Vec<(Bytes, Bytes)>>, Error> {
        self.call(|client| async move { client.batch_scan(scans).await })
    }

    /// See [`crate::RawClient::delete_range`].
    pub fn delete_range(
        &self,
        lower: impl Into<Bytes>,
        upper: impl Into<Bytes>,
    ) -> Result<(), RangeError> {
        let (lower, upper) = (lower.into(), upper.into());
        self.call(|client| async move { client.delete_range(lower, upper).await })
    }

    /// See [`crate::RawClient::delete_prefix`].
    pub fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<(), RangeError> {
        let prefix = prefix.into();
        self.call(|client| async move { client.delete_prefix(prefix).await })
    }

    /// See [`crate::RawClient::count_prefix`].
    pub fn count_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, Error> {
        let prefix = prefix.into();
        self.call(|client| async move { client.count_prefix(prefix).await })
    }

    /// See [`crate::RawClient::count`].
    pub fn count(&self, lower: impl Into<Bytes>, upper: impl Into<Bytes>) -> Result<u64, Error> {
        let (lower, upper) = (lower.into(), upper.into());
        self.call(|client| async move { client.count(lower, upper).await })
    }

    /// See [`crate::RawClient::checksum`].
    pub fn checksum(
        &self,
        lower: impl Into<Bytes>,
        upper: impl Into<Bytes>,
    ) -> Result<Checksum, Error> {
        let (lower, upper) = (lower.into(), upper.into());
        self.call(|client| async move { client.checksum(lower, upper).await })
    }
}
