//! Reads many keys at one moment: it reads them, validates their [stamps](tinykv_command::stamp), and locks
//! them only if they keep changing.

use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use tinykv_command::limits::STEPS_MAX;
use tinykv_command::stamp::Stamp;
use tinykv_command::steps::{StepList, StepsOutcome};
use tinykv_keys::check_key;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::kvrpcpb::{KvPair, RawBatchGetRequest, RawBatchGetResponse};
use tinykv_proto::store::{RawValidateRequest, StampedKey};

use super::RawClient;
use super::conditional::read_step;
use super::steps::{EncodedSteps, Expiries, StepsError, unreadable_outcome};
use crate::ReadFrom;
use crate::batch::{READ_BYTES_MAX, sort_and_deduplicate};
use crate::error::{Error, Reason};
use crate::routing::{Point, StoreId};

/// Number of failed validations after which the keys are locked.
const VALIDATIONS_MAX: usize = 2;

/// Maximum number of validations in flight. Their responses are small, and the sooner they end, the fewer
/// writes they meet.
const VALIDATIONS_AT_ONCE: usize = 64;

const NO_STAMPS: &str = "until all stores are upgraded from 0.1.5, `get_many` must lock its keys, and these \
                         are too many or too large; ask for fewer, or use `batch_get`, which is not atomic";

const KEEPS_CHANGING: &str = "the keys of `get_many` kept changing, and are too many or too large to lock; \
                              ask for fewer, or use `batch_get`, which is not atomic";

/// The keys that one response has read, from one snapshot.
struct Part {
    keys: Vec<Bytes>,
    pairs: Vec<KvPair>,
    /// `None` from a store of 0.1.5.
    stamp: Option<Stamp>,
}

/// The keys that exist and their values, in key order.
type Pairs = Vec<(Bytes, Bytes)>;

impl RawClient {
    /// Returns the keys that exist and their values, in key order. It is **atomic**: all keys are read at one
    /// moment, also across regions. It copies the keys of any iterator.
    ///
    /// It writes nothing unless keys change twice while it reads, and then locks them briefly. It cannot lock
    /// more than 1,024 keys or 32 MiB of values. It reads such keys again until none has changed, and fails at
    /// its deadline. [`RawClient::batch_get`] has no such limit, but is not atomic.
    ///
    /// A bound on [staleness](RawClient::reading_from) applies only if one response has all keys.
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> impl Future<Output = Result<Vec<(Bytes, Bytes)>, Error>> {
        let keys = keys
            .into_iter()
            .map(|key| Bytes::copy_from_slice(key.as_ref()));
        self.get_atomically(keys.collect())
    }

    pub(crate) async fn get_atomically(&self, keys: Vec<Bytes>) -> Result<Pairs, Error> {
        keys.iter().try_for_each(|key| check_key(key))?;
        let (keys, deadline) = (sort_and_deduplicate(keys), self.deadline());
        let (mut parts, mut unread) = (Vec::new(), keys.clone());
        let (mut failures, mut backoff) = (0, self.driver.backoff());
        loop {
            // The deadline may end any call of a read that cannot lock, but the changes are the cause.
            let blame = |error| {
                if failures >= VALIDATIONS_MAX && self.driver.now() >= deadline {
                    let reason = KEEPS_CHANGING.to_owned();
                    return Error::unsent(Reason::Busy { reason });
                }
                error
            };

            // 1. Read. A single part comes from one snapshot. A stale replica would fail each validation.
            let from = match self.read_from {
                ReadFrom::NearestWithin(_) if failures > 0 => ReadFrom::Nearest,
                from => from,
            };
            let read = self.read_parts(from, &unread, keys.len(), deadline);
            parts.extend(read.await.map_err(blame)?);
            if parts.len() <= 1 || planted(Mutant::GetManyUnvalidated) {
                return Ok(into_pairs(parts));
            }
            if parts.iter().any(|part| part.stamp.is_none()) {
                let locked = Box::pin(self.get_locked(&keys, deadline)).await?;
                let message = NO_STAMPS.to_owned();
                return locked.ok_or_else(|| Error::unsent(Reason::Refused { message }));
            }

            // 2. Validate all parts, also those that passed before: the moment lies after the last read.
            let validated = Box::pin(self.remove_changed(&mut parts, deadline)).await;
            unread = validated.map_err(blame)?;
            if unread.is_empty() {
                return Ok(into_pairs(parts));
            }

            // 3. Lock, or else read the changed parts again.
            failures += 1;
            if failures == VALIDATIONS_MAX
                && let Some(pairs) = Box::pin(self.get_locked(&keys, deadline)).await?
            {
                return Ok(pairs);
            }
            if failures >= VALIDATIONS_MAX {
                let until = deadline.min(self.driver.now() + backoff.next_wait());
                self.driver.sleep_until(until).await;
            }
        }
    }

    /// Reads sorted keys, which are some of `total`.
    async fn read_parts(
        &self,
        from: ReadFrom,
        keys: &[Bytes],
        total: usize,
        deadline: Duration,
    ) -> Result<Vec<Part>, Error> {
        let request = |keys: &[Bytes]| RawBatchGetRequest {
            keys: keys.to_vec(),
            bytes_max: READ_BYTES_MAX,
            wants_stamp: true,
            is_validated: keys.len() < total,
            ..Default::default()
        };
        let answers = self.driver.call_all(from, keys, deadline, request).await?;
        let part = |(keys, response): (&[Bytes], RawBatchGetResponse)| Part {
            keys: keys.to_vec(),
            stamp: Stamp::decode(&response.stamp),
            pairs: response.pairs,
        };
        Ok(answers.into_iter().map(part).collect())
    }

    /// Removes the parts that may have changed since their reads, and returns their keys in ascending order.
    async fn remove_changed(
        &self,
        parts: &mut Vec<Part>,
        deadline: Duration,
    ) -> Result<Vec<Bytes>, Error> {
        let validations = Vec::from_iter(parts.iter().map(|part| self.has_changed(part, deadline)));
        let verdicts = stream::iter(validations).buffered(VALIDATIONS_AT_ONCE);
        let mut verdicts = verdicts.try_collect::<Vec<bool>>().await?.into_iter();
        let changed = parts.extract_if(.., |_| verdicts.next() == Some(true));
        Ok(sort_and_deduplicate(
            changed.flat_map(|part| part.keys).collect(),
        ))
    }

    /// Validates one part. That takes several calls if its region has been split.
    async fn has_changed(&self, part: &Part, deadline: Duration) -> Result<bool, Error> {
        let stamp = part.stamp.unwrap_or_default();
        let (store, stamp) = (StoreId(stamp.tree.store), stamp.encode());
        let mut rest = &part.keys[..];
        while let Some(first) = rest.first() {
            let stamped = |key: &Bytes| StampedKey {
                key: key.clone(),
                stamp: stamp.clone(),
            };
            let request = RawValidateRequest {
                keys: rest.iter().map(stamped).collect(),
                ..Default::default()
            };
            let point = Point::At(first.clone());
            let changed = match self
                .driver
                .validate_at(store, point, deadline, &request)
                .await
            {
                // The call has reached a store of 0.1.5, or the next read meets the same refusal.
                Err(error) if is_refusal(&error) => return Ok(true),
                validated => validated?.changed,
            };
            if changed.contains(&true) || !(1..=rest.len()).contains(&changed.len()) {
                return Ok(true);
            }
            rest = &rest[changed.len()..];
        }
        Ok(false)
    }

    /// Reads keys under their locks. Returns `None` if they exceed the limits of a transaction.
    async fn get_locked(&self, keys: &[Bytes], deadline: Duration) -> Result<Option<Pairs>, Error> {
        if keys.len() > STEPS_MAX {
            return Ok(None);
        }
        let steps = EncodedSteps::of(StepList {
            expected: Vec::new(),
            steps: keys.iter().cloned().map(read_step).collect(),
        });
        let outcome = self.transact_anywhere_until(steps, Expiries::Compared, deadline);
        let outcome = match outcome.await {
            Ok(outcome) => outcome,
            // Any other cause of a refusal also fails the next read.
            Err(StepsError::Call(error)) if is_refusal(&error) => return Ok(None),
            Err(StepsError::Call(error)) => return Err(error),
            Err(StepsError::Apart(_)) => unreachable!("plain keys may span regions"),
        };
        match StepsOutcome::decode(&outcome).map_err(|error| unreadable_outcome(&error))? {
            StepsOutcome::Done(outcomes) if outcomes.len() == keys.len() => {
                let values = outcomes.into_iter().map(|it| it.ok()?.previous);
                let found = keys.iter().zip(values);
                let pairs = found.filter_map(|(key, value)| Some((key.clone(), value?.payload)));
                Ok(Some(pairs.collect()))
            }
            StepsOutcome::Done(_) | StepsOutcome::Unexpected | StepsOutcome::TooLong => Ok(None),
        }
    }
}

fn is_refusal(error: &Error) -> bool {
    matches!(
        error,
        Error::DefinitelyNot {
            reason: Reason::Refused { .. },
            ..
        }
    )
}

fn into_pairs(parts: Vec<Part>) -> Pairs {
    let pairs = parts.into_iter().flat_map(|part| part.pairs);
    sort_and_deduplicate(pairs.map(|pair| (pair.key, pair.value)).collect())
}
