//! Atomic updates that depend on the stored value. The store evaluates them when it applies them,
//! so no other read or write can intervene.

use std::time::Duration;

use bytes::Bytes;
use tinykv_keys::{check_key, check_value};
use tinykv_proto::kvrpcpb;
use tinykv_proto::store::{self, RawAppendRequest, RawIncrementRequest, RawPutIfRequest};

use super::RawClient;
use super::expiry::ttl_ms;
use crate::error::Error;

/// The condition under which a put takes effect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Condition {
    /// Unconditionally.
    #[default]
    Always,
    /// Only if the key does not exist.
    IfAbsent,
    /// Only if the key exists.
    IfPresent,
}

/// Options of a put. By default it is unconditional and has no expiry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PutOptions {
    /// The condition under which the put takes effect.
    pub condition: Condition,
    /// The time to live, rounded up to whole milliseconds; must not be zero. `None` means no
    /// expiry.
    pub ttl: Option<Duration>,
    /// Whether an existing key keeps its expiry. If set, `ttl` must be `None`.
    pub keep_expiry: bool,
}

/// The result of a compare-and-swap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Swap {
    /// Whether the value matched the expected one and was replaced.
    pub swapped: bool,
    /// The previous value.
    pub previous: Option<Bytes>,
}

impl RawClient {
    /// Replaces the value of a key if it equals `expected`. `None` expects the key to be absent.
    ///
    /// A swap **removes the key's expiry**. [`RawClient::compare_and_swap_with`] keeps or sets it.
    pub async fn compare_and_swap(
        &self,
        key: impl Into<Bytes>,
        expected: Option<Bytes>,
        new: impl Into<Bytes>,
    ) -> Result<Swap, Error> {
        let (key, new) = (key.into(), new.into());
        check_key(&key)?;
        check_value(&new)?;
        let request = |_: &_| kvrpcpb::RawCasRequest {
            key: key.clone(),
            value: new.clone(),
            previous_not_exist: expected.is_none(),
            previous_value: expected.clone().unwrap_or_default(),
            ..Default::default()
        };
        let (response, _) = self.call(&key, request).await?;
        Ok(Swap {
            swapped: response.succeed,
            previous: (!response.previous_not_exist).then_some(response.previous_value),
        })
    }

    /// Stores a value if the condition in `options` holds. Returns whether it was stored.
    pub async fn put_if(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        options: PutOptions,
    ) -> Result<bool, Error> {
        let (key, value) = (key.into(), value.into());
        check_key(&key)?;
        check_value(&value)?;
        if options.keep_expiry && options.ttl.is_some() {
            return Err(Error::bad_request(
                "a put either keeps the expiry of the key or has a time to live, not both",
            ));
        }
        let ttl_ms = options.ttl.map_or(Ok(0), ttl_ms)?;
        let condition = match options.condition {
            Condition::Always => store::Condition::Always,
            Condition::IfAbsent => store::Condition::IfAbsent,
            Condition::IfPresent => store::Condition::IfPresent,
        };
        let request = |_: &_| RawPutIfRequest {
            key: key.clone(),
            value: value.clone(),
            condition: condition.into(),
            ttl_ms,
            keep_expiry: options.keep_expiry,
            ..Default::default()
        };
        let (response, _) = self.call(&key, request).await?;
        Ok(response.succeed)
    }

    /// Stores a value if the key does not exist; returns whether it was stored.
    pub async fn put_if_absent(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<bool, Error> {
        let options = PutOptions {
            condition: Condition::IfAbsent,
            ..PutOptions::default()
        };
        self.put_if(key, value, options).await
    }

    /// Adds `delta` to an integer stored as decimal text, and returns the sum. A missing key counts
    /// as 0, and an existing key keeps its expiry. Fails with a [`crate::Conflict`] if the value is
    /// not an integer or the sum overflows.
    pub async fn increment(&self, key: impl Into<Bytes>, delta: i64) -> Result<i64, Error> {
        let key = key.into();
        check_key(&key)?;
        let request = |_: &_| RawIncrementRequest {
            key: key.clone(),
            delta,
            ..Default::default()
        };
        let (response, _) = self.call(&key, request).await?;
        Ok(response.value)
    }

    /// Appends bytes to a value, and returns its new length. A missing key counts as empty, and an
    /// existing key keeps its expiry. Fails with a [`crate::Conflict`] if the value would become
    /// too long.
    pub async fn append(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> Result<u64, Error> {
        let (key, value) = (key.into(), value.into());
        check_key(&key)?;
        check_value(&value)?;
        let request = |_: &_| RawAppendRequest {
            key: key.clone(),
            value: value.clone(),
            ..Default::default()
        };
        let (response, _) = self.call(&key, request).await?;
        Ok(response.length)
    }
}
