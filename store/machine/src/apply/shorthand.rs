//! Applies a [`Shorthand`] as steps.
//!
//! Replicas of older releases apply the same log entries, so the result must equal theirs. It differs
//! from that of a step list in three ways:
//!
//! * A new expiry advances the region's time only if it is stored.
//! * Nothing is written for a missing key that is removed, or for an expiry that stays the same.
//! * A value that cannot be decoded can be removed.

use std::collections::BTreeMap;

use bytes::Bytes;
use tinykv_command::steps::{StepError, StepOutcome, StepsOutcome};
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_command::{Conflict, Expiry, Reply, Shorthand};
use tinykv_mutants::{Mutant, planted};
use tinykv_replica::{ApplyContext, NeedsKeys};

use super::{
    advance_time, decode_live, execute_steps, find_wrong_type, load_state, paged, region_time,
};

pub(super) fn apply(
    update: &Shorthand,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let list = update.steps();
    let keys: Vec<Bytes> = list.keys().cloned().collect();

    // Neither the reply nor the records of journals and archives contain a removed value.
    if matches!(update, Shorthand::Remove { .. }) {
        context.omit_payloads();
    }
    let mut before = context.multi_get(&keys)?;
    let mut values = BTreeMap::new();
    for (key, stored) in keys.iter().zip(&before) {
        let value = match (decode_live(stored.clone(), now, context), update) {
            (Ok(value), _) => value,
            (Err(_), Shorthand::Remove { .. }) => Some(StoredValue {
                collection: None,
                paged: None,
                expires_at: None,
                payload: Bytes::new(),
            }),
            (Err(error), _) => return Ok(Reply::Unreadable(error)),
        };
        values.extend(value.map(|value| (key.clone(), value)));
    }
    if let Some(kind) = find_wrong_type(&list, &values) {
        return Ok(Reply::WrongType(kind));
    }
    if paged::skip_unread_pages(&list, &mut values) > 0 {
        if let Err(error) = paged::assemble_all(&mut values, context)? {
            return Ok(Reply::Unreadable(error));
        }
        // The result is whole, so only the whole value shows whether it has changed.
        before = Vec::from_iter(
            keys.iter()
                .map(|key| values.get(key).map(StoredValue::encode)),
        );
    }
    // A journal must not record the removal of an expired value, which other replicas may lack.
    if load_state(context).has_journal() && !planted(Mutant::ExpiredDeleteRecorded) {
        for (key, stored) in keys.iter().zip(&mut before) {
            stored.take_if(|_| !values.contains_key(key));
        }
    }
    let old_len = values.values().next().map_or(0, |it| it.payload.len());
    let (StepsOutcome::Done(outcomes), mut writes) =
        execute_steps(list, values, region_time(context).max(now))
    else {
        unreachable!("the steps expect nothing, and write at most one value");
    };
    if update.sets_expiry() && !writes.is_empty() {
        advance_time(now, context);
    }
    for (key, before) in keys.into_iter().zip(before) {
        match writes.remove(&key) {
            Some(after)
                if after == before
                    && matches!(update, Shorthand::Remove { .. } | Shorthand::Expire { .. }) => {}
            Some(Some(stored)) => context.put(key, stored),
            Some(None) => context.delete(key),
            None => {}
        }
    }
    Ok(reply(update, &outcomes, old_len))
}

/// Converts the outcomes of the steps. `old_len` is the previous length of the first value.
fn reply(update: &Shorthand, outcomes: &[Result<StepOutcome, StepError>], old_len: usize) -> Reply {
    match (update, outcomes) {
        (Shorthand::Remove { .. }, _) => {
            Reply::Removed(outcomes.iter().flatten().filter(|it| it.done).count() as u64)
        }
        (Shorthand::Increment { .. }, [Ok(outcome)]) => Reply::Sum(outcome.number),
        (Shorthand::Increment { .. }, [Err(StepError::Overflow)]) => {
            Reply::Conflict(Conflict::Overflow)
        }
        (Shorthand::Increment { .. }, _) => Reply::Conflict(Conflict::NotAnInteger),
        (Shorthand::Append { .. }, [Ok(outcome)]) => Reply::Length(outcome.number.unsigned_abs()),
        (Shorthand::Append { suffix, .. }, _) => {
            Reply::Conflict(Conflict::TooLong(old_len + suffix.len()))
        }
        (Shorthand::PutIf { .. }, _) => {
            Reply::Stored(matches!(outcomes, [Ok(outcome)] if outcome.done))
        }
        (
            Shorthand::Expire { .. },
            [
                Ok(StepOutcome {
                    previous: Some(previous),
                    ..
                }),
            ],
        ) => Reply::Expiry(Expiry::Changed {
            had_expiry: previous.expires_at.is_some(),
        }),
        (Shorthand::Expire { .. }, _) => Reply::Expiry(Expiry::NotFound),
    }
}
