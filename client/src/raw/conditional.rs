//! Conditional writes, which are sent as steps.

use std::time::Duration;

use bytes::Bytes;
use tinykv_command::steps::{
    Change, Expected, NextExpiry, Step, StepList, StepOutcome, StepsOutcome, When,
};
use tinykv_command::value::StoredValue;
use tinykv_keys::{check_key, check_value};
use tinykv_proto::store::RawMutation;

use super::expiry::ttl_ms;
use super::steps::{Expiries, unreadable_outcome};
use super::{EncodedSteps, RawClient, StepsError, Swap, WriteBatch};
use crate::error::{Error, Reason};
use crate::retry::Access;

/// The values that keys must have for [`RawClient::write_if`]. Their expiries do not matter.
#[derive(Clone, Debug, Default)]
#[must_use]
pub struct Expect(pub(crate) Vec<Expected>);

/// The expiry of a key after [`RawClient::compare_and_swap_with`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SwapExpiry {
    /// The key keeps its expiry, if it has one.
    Keep,
    /// The key expires after this time, which must not be zero.
    In(Duration),
}

impl Expect {
    /// Creates a condition that always holds.
    pub fn new() -> Expect {
        Expect::default()
    }

    /// Requires a key to have a value.
    pub fn value(self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Expect {
        self.unchanged(key, Some(value.into()))
    }

    /// Requires a key not to exist.
    pub fn absent(self, key: impl Into<Bytes>) -> Expect {
        self.unchanged(key, None)
    }

    /// Requires a key to be as [`RawClient::get`] has returned it.
    pub fn unchanged(mut self, key: impl Into<Bytes>, read: Option<Bytes>) -> Expect {
        let value = read.map(|payload| StoredValue {
            collection: None,
            paged: None,
            expires_at: None,
            payload,
        });
        self.0.push(Expected {
            key: key.into(),
            value,
        });
        self
    }
}

impl RawClient {
    /// Like [`RawClient::compare_and_swap`], but keeps or sets the key's expiry.
    pub async fn compare_and_swap_with(
        &self,
        key: impl Into<Bytes>,
        expected: Option<Bytes>,
        new: impl Into<Bytes>,
        expiry: SwapExpiry,
    ) -> Result<Swap, Error> {
        let (key, payload) = (key.into(), new.into());
        check_key(&key)?;
        check_value(&payload)?;
        let expiry = match expiry {
            SwapExpiry::Keep => NextExpiry::Kept,
            SwapExpiry::In(ttl) => NextExpiry::After(ttl_ms(ttl)?),
        };
        let step = Step {
            when: expected.map_or(When::IfAbsent, When::IfIs),
            change: Change::Put { payload, expiry },
            ..read_step(key)
        };
        let [outcome] = self
            .execute_all([step], Access::Write, self.deadline())
            .await?;
        Ok(Swap {
            swapped: outcome.done,
            previous: outcome.previous.map(|it| it.payload),
        })
    }

    /// Like [`RawClient::write`], but only if all keys of `expected` are as required at that instant.
    /// Returns whether the batch was written. The expected keys and values count toward its limits.
    ///
    /// ```no_run
    /// # async fn example(client: tinykv_client::RawClient) -> Result<(), tinykv_client::Error> {
    /// use tinykv_client::{Expect, WriteBatch};
    ///
    /// let expected = Expect::new().value("names/ann", "7").absent("names/anne");
    /// let rename = WriteBatch::new().delete("names/ann").put("names/anne", "7");
    /// let is_renamed = client.write_if(expected, rename).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn write_if(&self, expected: Expect, batch: WriteBatch) -> Result<bool, Error> {
        self.write_if_until(expected, batch, self.deadline()).await
    }

    pub(crate) async fn write_if_until(
        &self,
        Expect(expected): Expect,
        batch: WriteBatch,
        deadline: Duration,
    ) -> Result<bool, Error> {
        expected.iter().try_for_each(|it| check_key(&it.key))?;
        let sizes = expected
            .iter()
            .map(|it| it.key.len() + payload(&it.value).map_or(0, Bytes::len));
        let steps = batch
            .into_mutations(sizes.sum())?
            .into_iter()
            .map(write_step)
            .collect();
        let list = StepList { expected, steps };
        if list.keys().next().is_none() {
            return Ok(true);
        }
        let outcomes = self.execute(EncodedSteps::of(list), deadline).await?;
        Ok(outcomes.is_some())
    }

    /// Executes steps atomically, and returns the outcome of each. `access` says whether they may be resent.
    pub(crate) async fn execute_all<const N: usize>(
        &self,
        steps: [Step; N],
        access: Access,
        deadline: Duration,
    ) -> Result<[StepOutcome; N], Error> {
        let list = StepList {
            expected: Vec::new(),
            steps: steps.into(),
        };
        let steps = EncodedSteps {
            access,
            ..EncodedSteps::of(list)
        };
        let outcomes = self.execute(steps, deadline).await?.unwrap_or_default();
        outcomes
            .try_into()
            .map_err(|_| unreadable_outcome(&"a step is missing"))
    }

    /// Executes steps of the kinds that cannot fail. Returns `None` if a key was not as expected.
    async fn execute(
        &self,
        steps: EncodedSteps,
        deadline: Duration,
    ) -> Result<Option<Vec<StepOutcome>>, Error> {
        let sent = Box::pin(self.transact_anywhere_until(steps, Expiries::Ignored, deadline)).await;
        let outcome = sent.and_then(|encoded| {
            StepsOutcome::decode(&encoded).map_err(|error| unreadable_outcome(&error).into())
        });
        let message = match outcome {
            Ok(StepsOutcome::Done(outcomes)) => {
                return Ok(Some(outcomes.into_iter().flatten().collect()));
            }
            Ok(StepsOutcome::Unexpected) => return Ok(None),
            Err(StepsError::Call(error)) => return Err(error),
            Ok(StepsOutcome::TooLong) => {
                "the keys' values are too large to be read together".to_owned()
            }
            Err(apart @ StepsError::Apart(_)) => apart.to_string(),
        };
        Err(Error::unsent(Reason::Refused { message }))
    }
}

/// Returns a step that reads a key's value and expiry.
pub(crate) fn read_step(key: Bytes) -> Step {
    Step {
        key,
        when: When::Always,
        change: Change::Read,
        returns_payload: true,
    }
}

fn write_step(RawMutation { key, value, ttl_ms }: RawMutation) -> Step {
    let expiry = if ttl_ms == 0 {
        NextExpiry::Never
    } else {
        NextExpiry::After(ttl_ms)
    };
    let change = value.map_or(Change::Remove, |payload| Change::Put { payload, expiry });
    Step {
        key,
        when: When::Always,
        change,
        returns_payload: false,
    }
}

fn payload(value: &Option<StoredValue>) -> Option<&Bytes> {
    value.as_ref().map(|it| &it.payload)
}
