//! Applies step lists. The steps execute on an in-memory copy of the keys, which is
//! written after the last step.

mod replay;

use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use tinykv_command::Reply;
use tinykv_command::steps::{
    Change, NextExpiry, Step, StepError, StepList, StepOutcome, StepsOutcome, When,
};
use tinykv_command::value::{CollectionKind, PlacementTime, StoredValue};
use tinykv_keys::VALUE_BYTES_MAX;
use tinykv_replica::{ApplyContext, NeedsKeys};

use super::integer::parse_integer;
use super::{advance_time, paged, region_time};
use crate::limits::ANSWER_BYTES_MAX;

pub(super) fn apply(
    list: StepList,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let keys: BTreeSet<Bytes> = list.keys().cloned().collect();
    let keys: Vec<Bytes> = keys.into_iter().collect();
    let stored = context.multi_get(&keys)?;
    let reached = region_time(context);
    let mut values = BTreeMap::new();
    for (key, stored) in keys.into_iter().zip(stored) {
        match stored.as_ref().map(StoredValue::decode).transpose() {
            Ok(None) => {}
            // An already expired value must not affect the result, because other replicas may have
            // compacted it away.
            Ok(Some(value)) if value.expired_at(reached) => {}
            Ok(Some(value)) => {
                values.insert(key, value);
            }
            Err(error) => return Ok(Reply::Unreadable(error)),
        }
    }
    let any_expires = values.values().any(|value| value.ends_at().is_some());
    let time = if any_expires || list.steps.iter().any(needs_time) {
        advance_time(now, context)
    } else {
        reached
    };
    values.retain(|_, value| !value.expired_at(time));
    if let Some(kind) = find_wrong_type(&list, &values) {
        return Ok(Reply::WrongType(kind));
    }
    if paged::skip_unread_pages(&list, &mut values) > ANSWER_BYTES_MAX {
        return Ok(Reply::Steps(StepsOutcome::TooLong));
    }
    if let Err(error) = paged::assemble_all(&mut values, context)? {
        return Ok(Reply::Unreadable(error));
    }
    let (outcome, writes) = execute_steps(list, values, time);
    for (key, stored) in writes {
        match stored {
            Some(stored) => context.put(key, stored),
            None => context.delete(key),
        }
    }
    Ok(Reply::Steps(outcome))
}

/// Returns the kind of a collection among `values` that a step would treat as a string. Steps may only
/// replace, remove or expire a collection, or test that it exists.
pub fn find_wrong_type(
    list: &StepList,
    values: &BTreeMap<Bytes, StoredValue>,
) -> Option<CollectionKind> {
    let needs_string = |step: &&Step| {
        let is_generic = matches!(
            step.change,
            Change::Read | Change::Remove | Change::Put { .. } | Change::Expire { .. }
        );
        !is_generic || step.returns_payload || matches!(step.when, When::IfIs(_))
    };
    let mut steps = list.steps.iter().filter(needs_string);
    steps.find_map(|step| Some(values.get(&step.key)?.collection?.kind))
}

/// Executes a step list on values that are neither paged nor of the [`find_wrong_type`].
/// Returns its outcome and the new stored form of each
/// changed key.
pub fn execute_steps(
    list: StepList,
    values: BTreeMap<Bytes, StoredValue>,
    time: PlacementTime,
) -> (StepsOutcome, BTreeMap<Bytes, Option<Bytes>>) {
    let mut expected = list.expected.iter();
    if !expected.all(|it| it.is_met_by(values.get(&it.key))) {
        return (StepsOutcome::Unexpected, BTreeMap::new());
    }
    let mut picture = WorkingSet {
        values,
        changed: BTreeSet::new(),
        time,
        bytes: 0,
    };
    let mut outcomes = Vec::with_capacity(list.steps.len());
    for step in list.steps {
        outcomes.push(picture.execute(step));
        // This limit is part of the format, like the maximum value size: all replicas must enforce
        // the same one.
        if picture.bytes > ANSWER_BYTES_MAX {
            return (StepsOutcome::TooLong, BTreeMap::new());
        }
    }
    let writes = picture.changed.into_iter().map(|key| {
        let stored = picture.values.get(&key).map(StoredValue::encode);
        (key, stored)
    });
    (StepsOutcome::Done(outcomes), writes.collect())
}

fn needs_time(step: &Step) -> bool {
    step.change.sets_expiry() || matches!(step.change, Change::Expire { .. })
}

/// The working copy of a step list's keys, with the effects of the steps so far.
struct WorkingSet {
    /// The keys that have a value.
    values: BTreeMap<Bytes, StoredValue>,
    /// The keys that must be written.
    changed: BTreeSet<Bytes>,
    /// The region's time.
    time: PlacementTime,
    /// Payload bytes written and returned so far.
    bytes: usize,
}

impl WorkingSet {
    fn execute(&mut self, step: Step) -> Result<StepOutcome, StepError> {
        let previous = self.values.get(&step.key).cloned();
        let done = match &step.when {
            When::Always => true,
            When::IfAbsent => previous.is_none(),
            When::IfPresent => previous.is_some(),
            When::IfIs(payload) => previous.as_ref().is_some_and(|it| it.payload == *payload),
        };
        let mut outcome = StepOutcome {
            done,
            previous: previous.clone(),
            number: 0,
            text: Bytes::new(),
        };
        if done {
            self.change(step.key, step.change, previous, &mut outcome)?;
        }
        if let Some(previous) = &mut outcome.previous {
            if step.returns_payload {
                self.bytes += previous.payload.len();
            } else {
                previous.payload = Bytes::new();
            }
        }
        Ok(outcome)
    }

    fn change(
        &mut self,
        key: Bytes,
        change: Change,
        previous: Option<StoredValue>,
        outcome: &mut StepOutcome,
    ) -> Result<(), StepError> {
        let expires_at = previous.as_ref().and_then(|it| it.expires_at);
        let payload = previous.as_ref().map(|it| it.payload.clone());
        match change {
            Change::Read => {
                let left = expires_at.map_or(0, |at| at.0.saturating_sub(self.time.0));
                outcome.number = i64::try_from(left).unwrap_or(i64::MAX);
            }
            Change::Remove => {
                outcome.done = previous.is_some();
                self.remove(key);
            }
            Change::Put { payload, expiry } => {
                let expires_at = self.next_expiry(expiry, expires_at);
                self.put(key, payload, expires_at);
            }
            Change::Expire { expiry, only } => {
                let next = self.next_expiry(expiry, expires_at);
                outcome.done = payload.is_some() && only.allows(expires_at, next);
                if let Some(mut value) = previous.filter(|_| outcome.done) {
                    value.expires_at = next;
                    self.store(key, value);
                }
            }
            Change::Add { delta } => {
                let number = payload.map_or(Some(0), |payload| parse_integer(&payload));
                let number = number.ok_or(StepError::NotAnInteger)?;
                outcome.number = number.checked_add(delta).ok_or(StepError::Overflow)?;
                self.put(key, Bytes::from(outcome.number.to_string()), expires_at);
            }
            Change::Append { suffix } => {
                let payload = payload.unwrap_or_default();
                let payload = overwrite_at(&payload, payload.len() as u64, &suffix)?;
                outcome.number = payload.len() as i64;
                self.put(key, payload, expires_at);
            }
            Change::AddDecimal { delta } => outcome.text = self.add_decimal(key, &delta)?,
            Change::Overwrite { offset, bytes } => {
                outcome.number = self.overwrite(key, offset, &bytes)? as i64;
            }
            Change::Copy {
                to,
                replaces,
                moves,
            } => outcome.done = self.copy(key, to, replaces, moves)?,
        }
        Ok(())
    }

    fn put(&mut self, key: Bytes, payload: Bytes, expires_at: Option<PlacementTime>) {
        let value = StoredValue {
            collection: None,
            paged: None,
            expires_at,
            payload,
        };
        self.store(key, value);
    }

    /// Stores a value, unless it has expired already.
    fn store(&mut self, key: Bytes, value: StoredValue) {
        self.bytes += value.payload.len();
        if value.expired_at(self.time) {
            return self.remove(key);
        }
        self.changed.insert(key.clone());
        self.values.insert(key, value);
    }

    fn remove(&mut self, key: Bytes) {
        self.values.remove(&key);
        self.changed.insert(key);
    }

    fn next_expiry(
        &self,
        expiry: NextExpiry,
        present: Option<PlacementTime>,
    ) -> Option<PlacementTime> {
        match expiry {
            NextExpiry::Never => None,
            NextExpiry::After(ms) => Some(self.time.plus_ms(ms)),
            NextExpiry::At(time) => Some(time),
            NextExpiry::Kept => present,
            NextExpiry::Later(ms) => present.map(|present| present.plus_ms(ms)),
        }
    }
}

/// Returns `payload` with `bytes` written at `offset`. A gap is filled with zeros.
fn overwrite_at(payload: &Bytes, offset: u64, bytes: &Bytes) -> Result<Bytes, StepError> {
    let offset = usize::try_from(offset).map_err(|_| StepError::TooLong)?;
    let end = offset.checked_add(bytes.len());
    let end = end.filter(|end| *end <= VALUE_BYTES_MAX);
    let end = end.ok_or(StepError::TooLong)?;
    let mut written = BytesMut::with_capacity(end.max(payload.len()));
    written.extend_from_slice(payload);
    written.resize(end.max(payload.len()), 0);
    written[offset..end].copy_from_slice(bytes);
    Ok(written.freeze())
}
