//! Batch calls: the keys are split by region, and several regions are called concurrently.
//!
//! A batch write is atomic within each request, but not as a whole. Its error reports the outcome
//! of each part.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt};
use tinykv_keys::{check_key, check_value};
use tinykv_proto::kvrpcpb::{self, KvPair};
use tinykv_proto::store::RawRemoveRequest;

use super::RawClient;
use super::expiry::ttl_ms;
use crate::batch::{Item, LoadedPair, Parts, READ_BYTES_MAX, sort_and_deduplicate};
use crate::error::{BatchError, Error, FailedPart};
use crate::retry::Target;
use crate::shell::{PARTS_AT_ONCE, Rpc};

impl RawClient {
    /// Returns the keys that exist and their values, in key order. It takes any number of keys.
    ///
    /// It is **not atomic**: it reads in parts, so it can see half of a [`RawClient::write`].
    /// [`RawClient::get_many`] reads all keys at one moment.
    pub async fn batch_get(&self, keys: Vec<Bytes>) -> Result<Vec<(Bytes, Bytes)>, Error> {
        keys.iter().try_for_each(|key| check_key(key))?;
        let keys = sort_and_deduplicate(keys);
        let request = |keys: &[Bytes]| kvrpcpb::RawBatchGetRequest {
            keys: keys.to_vec(),
            bytes_max: READ_BYTES_MAX,
            ..Default::default()
        };
        let answers = self
            .driver
            .call_all(self.read_from, &keys, self.deadline(), request);
        let pairs = answers
            .await?
            .into_iter()
            .flat_map(|(_, response)| response.pairs);
        Ok(pairs.map(|pair| (pair.key, pair.value)).collect())
    }

    /// Stores values. If a key occurs more than once, its last value wins.
    pub async fn batch_put(&self, pairs: Vec<(Bytes, Bytes)>) -> Result<(), BatchError> {
        self.put_all(pairs, |it| it, 0).await
    }

    /// Like [`RawClient::batch_put`], for megabytes of adjacent keys. It sends requests of up to 4 MiB,
    /// which stores write as finished tables.
    pub async fn load(&self, pairs: Vec<(Bytes, Bytes)>) -> Result<(), BatchError> {
        self.put_all(pairs.into_iter().map(LoadedPair).collect(), |it| &it.0, 0)
            .await
    }

    /// Stores values that expire after `ttl`, rounded up to whole seconds. If a key occurs more
    /// than once, its last value wins.
    pub async fn batch_put_with_ttl(
        &self,
        pairs: Vec<(Bytes, Bytes)>,
        ttl: Duration,
    ) -> Result<(), BatchError> {
        match ttl_ms(ttl) {
            Ok(ms) => self.put_all(pairs, |it| it, ms.div_ceil(1_000)).await,
            Err(error) => {
                let keys = pairs.into_iter().map(|(key, _)| key).collect();
                Err(BatchError::unsent(keys, error))
            }
        }
    }

    /// Stores values with individual times to live, rounded up to whole milliseconds; `None` means
    /// no expiry. If a key occurs more than once, its last value wins.
    pub async fn batch_put_with_ttls(
        &self,
        values: Vec<(Bytes, Bytes, Option<Duration>)>,
    ) -> Result<(), BatchError> {
        let keys = || values.iter().map(|(key, ..)| key.clone()).collect();
        let checked = |(key, value, ttl): &(Bytes, Bytes, Option<Duration>)| {
            check_key(key)?;
            check_value(value)?;
            let ms = ttl.map_or(Ok(0), ttl_ms)?;
            Ok((key.clone(), value.clone(), ms))
        };
        let items: Result<Vec<(Bytes, Bytes, u64)>, Error> = values.iter().map(checked).collect();
        let items = items.map_err(|error| BatchError::unsent(keys(), error))?;
        let request = |items: &[(Bytes, Bytes, u64)]| kvrpcpb::RawBatchPutRequest {
            pairs: items
                .iter()
                .map(|(key, value, _)| KvPair {
                    error: None,
                    key: key.clone(),
                    value: value.clone(),
                })
                .collect(),
            ttls: items.iter().map(|(.., ms)| ms.div_ceil(1_000)).collect(),
            ttls_ms: items.iter().map(|(.., ms)| *ms).collect(),
            ..Default::default()
        };
        self.write_parts(items, request, |_| 0).await.map(|_| ())
    }

    /// Stores values with a time to live of `ttl` seconds; 0 means no expiry.
    async fn put_all<T: Item + Send + Sync>(
        &self,
        pairs: Vec<T>,
        pair: fn(&T) -> &(Bytes, Bytes),
        ttl: u64,
    ) -> Result<(), BatchError> {
        let checked = pairs.iter().map(pair).try_for_each(|(key, value)| {
            check_key(key)?;
            check_value(value)
        });
        if let Err(error) = checked {
            let keys = pairs.iter().map(|it| it.key().clone()).collect();
            return Err(BatchError::unsent(keys, error.into()));
        }
        let request = |pairs: &[T]| kvrpcpb::RawBatchPutRequest {
            pairs: pairs
                .iter()
                .map(pair)
                .map(|(key, value)| KvPair {
                    error: None,
                    key: key.clone(),
                    value: value.clone(),
                })
                .collect(),
            ttl,
            ..Default::default()
        };
        self.write_parts(pairs, request, |_| 0).await.map(|_| ())
    }

    /// Removes keys. Missing keys are ignored.
    pub async fn batch_delete(&self, keys: Vec<Bytes>) -> Result<(), BatchError> {
        if let Err(error) = keys.iter().try_for_each(|key| check_key(key)) {
            return Err(BatchError::unsent(keys, error.into()));
        }
        let request = |keys: &[Bytes]| kvrpcpb::RawBatchDeleteRequest {
            keys: keys.to_vec(),
            ..Default::default()
        };
        self.write_parts(keys, request, |_| 0).await.map(|_| ())
    }

    /// Removes keys and returns how many existed. Duplicates count once.
    pub async fn remove(&self, keys: Vec<Bytes>) -> Result<u64, BatchError> {
        if let Err(error) = keys.iter().try_for_each(|key| check_key(key)) {
            return Err(BatchError::unsent(keys, error.into()));
        }
        let request = |keys: &[Bytes]| RawRemoveRequest {
            keys: keys.to_vec(),
            ..Default::default()
        };
        self.write_parts(keys, request, |response| response.removed)
            .await
    }

    /// Writes a batch in parts, and returns the sum of `tally` over the responses. An error reports
    /// the outcome of every key.
    async fn write_parts<T, R>(
        &self,
        items: Vec<T>,
        request: impl Fn(&[T]) -> R + Send + Sync + Copy,
        tally: impl Fn(&R::Response) -> u64 + Send + Sync + Copy,
    ) -> Result<u64, BatchError>
    where
        T: Item + Send + Sync,
        R: Rpc,
    {
        let deadline = self.deadline();
        let items = sort_and_deduplicate(items);
        let groups = match self.driver.group(&items, deadline).await {
            Ok(groups) => groups,
            Err(error) => {
                let keys = items.iter().map(|item| item.key().clone()).collect();
                return Err(BatchError::unsent(keys, error));
            }
        };
        let writes: Vec<_> = groups
            .into_iter()
            .map(|group| self.write_group(group, deadline, request, tally))
            .collect();
        let mut done = stream::iter(writes).buffered(PARTS_AT_ONCE);
        let mut report = BatchError {
            applied: Vec::new(),
            failed: Vec::new(),
        };
        let mut total = 0;
        while let Some((BatchError { applied, failed }, count)) = done.next().await {
            report.applied.extend(applied);
            report.failed.extend(failed);
            total += count;
        }
        if report.failed.is_empty() {
            Ok(total)
        } else {
            Err(report)
        }
    }

    /// Writes one region's group of items. This takes several requests if the region has split
    /// since the items were grouped.
    async fn write_group<T, R>(
        &self,
        group: &[T],
        deadline: Duration,
        request: impl Fn(&[T]) -> R + Send + Sync + Copy,
        tally: impl Fn(&R::Response) -> u64 + Send + Sync + Copy,
    ) -> (BatchError, u64)
    where
        T: Item + Send + Sync,
        R: Rpc,
    {
        let mut report = BatchError {
            applied: Vec::new(),
            failed: Vec::new(),
        };
        let mut total = 0;
        let mut parts = Parts::new(group);
        while let Some(point) = parts.point() {
            let request = |target: &Target| request(parts.part(&target.route));
            let written = self.driver.call(point, deadline, request).await;
            let keys = parts.take().iter().map(|item| item.key().clone());
            match written {
                Ok((response, _)) => {
                    total += tally(&response);
                    report.applied.extend(keys);
                }
                Err(error) => report.failed.push(FailedPart {
                    keys: keys.collect(),
                    error,
                }),
            }
        }
        (report, total)
    }
}
