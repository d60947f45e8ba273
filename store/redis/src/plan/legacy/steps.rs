//! Converts commands into transaction steps, and step outcomes into replies.

use bytes::Bytes;
use tinykv_command::steps::{
    Change, ExpiryCondition, NextExpiry, Step, StepError, StepOutcome, When,
};
use tinykv_command::value::PlacementTime;

use super::{Call, LegacyCall, Reply, TimeUnit};
use crate::plan::byte_range;

/// The rule that turns the outcomes of a command's steps into its reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReplyFormat {
    /// Always `OK`.
    Ok,
    /// `OK` if the change was applied, otherwise null.
    OkIfDone,
    /// The number of changes applied.
    Count,
    /// The number of changes applied, or 0 if there is no value to copy.
    CountFound,
    /// The number of changes applied, or -1 if there was no value.
    CountOrMissing,
    /// 1 if all changes were applied, 0 if none was.
    All,
    /// The previous value.
    Previous,
    /// The previous values, as an array.
    PreviousOfAll,
    /// The new number or length.
    Number,
    /// The new decimal number.
    Text,
    /// The length of the previous value.
    Length,
    /// A byte range of the previous value; see [`Call::GetRange`].
    Part(i64, i64),
    /// The type of the previous value.
    Kind,
    /// The number of keys that existed.
    Existed,
    /// The expiry of the previous value, as a Unix time.
    ExpiresAt(TimeUnit, tinykv_types::time::Times),
    /// The remaining time to live.
    TimeLeft(TimeUnit),
}

impl ReplyFormat {
    /// Builds a command's reply from the outcomes of its steps.
    pub(crate) fn reply(self, outcomes: &[Result<StepOutcome, StepError>]) -> Reply {
        let mut errors = outcomes.iter().filter_map(|outcome| outcome.as_ref().err());
        match errors.next() {
            Some(StepError::NotFound) if self == ReplyFormat::CountFound => {
                return Reply::Integer(0);
            }
            Some(error) => return error_reply(*error),
            None => {}
        }
        let outcomes: Vec<&StepOutcome> = outcomes.iter().flatten().collect();
        let count = |is: fn(&StepOutcome) -> bool| {
            Reply::count(outcomes.iter().filter(|it| is(it)).count() as u64)
        };
        let Some(first) = outcomes.first() else {
            return Reply::Array(Vec::new());
        };
        match self {
            ReplyFormat::Ok => Reply::OK,
            ReplyFormat::OkIfDone if first.done => Reply::OK,
            ReplyFormat::OkIfDone => Reply::Null,
            ReplyFormat::CountOrMissing if first.previous.is_none() => Reply::Integer(-1),
            ReplyFormat::Count | ReplyFormat::CountFound | ReplyFormat::CountOrMissing => {
                count(|outcome| outcome.done)
            }
            ReplyFormat::All => Reply::Integer(1),
            ReplyFormat::Existed => count(|outcome| outcome.previous.is_some()),
            ReplyFormat::Previous => previous_value_reply(first),
            ReplyFormat::PreviousOfAll => {
                Reply::Array(outcomes.into_iter().map(previous_value_reply).collect())
            }
            ReplyFormat::Number => Reply::Integer(first.number),
            ReplyFormat::Text => Reply::Bulk(first.text.clone()),
            ReplyFormat::Length => {
                let length = first.previous.as_ref().map_or(0, |it| it.payload.len());
                Reply::count(length as u64)
            }
            ReplyFormat::Part(start, end) => {
                let value = first.previous.as_ref().map(|it| it.payload.clone());
                Reply::Bulk(byte_range(&value.unwrap_or_default(), start, end))
            }
            ReplyFormat::Kind => Reply::simple(match first.previous {
                None => "none",
                Some(_) => "string",
            }),
            ReplyFormat::ExpiresAt(unit, times) => expiry_reply(first, unit, |at_ms, _| {
                times.to_unix_ms(PlacementTime(at_ms))
            }),
            ReplyFormat::TimeLeft(unit) => expiry_reply(first, unit, |_, left_ms| left_ms),
        }
    }
}

fn previous_value_reply(outcome: &StepOutcome) -> Reply {
    let previous = outcome.previous.as_ref();
    previous.map_or(Reply::Null, |value| Reply::Bulk(value.payload.clone()))
}

/// Returns an expiry time or a time to live as Redis does: -2 if there is no value, -1 if it has no
/// expiry.
fn expiry_reply(outcome: &StepOutcome, unit: TimeUnit, choose: impl Fn(u64, u64) -> u64) -> Reply {
    let Some(value) = &outcome.previous else {
        return Reply::Integer(-2);
    };
    let Some(PlacementTime(expires_at)) = value.expires_at else {
        return Reply::Integer(-1);
    };
    let ms = choose(expires_at, outcome.number.unsigned_abs());
    Reply::count(match unit {
        TimeUnit::Milliseconds => ms,
        // Round to the nearest second, as Redis does.
        TimeUnit::Seconds => ms.saturating_add(500) / 1_000,
    })
}

fn error_reply(error: StepError) -> Reply {
    Reply::error(match error {
        StepError::NotAnInteger => "value is not an integer or out of range",
        StepError::Overflow => "increment or decrement would overflow",
        StepError::TooLong => "string exceeds maximum allowed size (proto-max-bulk-len)",
        StepError::NotADecimal => "value is not a valid float",
        StepError::DecimalOverflow => "the sum would have more than 21 digits before its point",
        StepError::NotFound => "no such key",
    })
}

/// Creates an unconditional step that returns no payload.
pub(super) fn step(key: Bytes, change: Change) -> Step {
    Step {
        key,
        when: When::Always,
        change,
        returns_payload: false,
    }
}

/// Creates a step that reads a value.
pub(super) fn read(key: Bytes) -> Step {
    Step {
        returns_payload: true,
        ..step(key, Change::Read)
    }
}

/// Converts a call into steps. Returns `None` if the call cannot be expressed as steps on the keys
/// it names.
pub(crate) fn steps(call: Call) -> Option<(Vec<Step>, ReplyFormat)> {
    let all = |keys: Vec<Bytes>, change: &Change| -> Vec<Step> {
        let steps = keys.into_iter().map(|key| step(key, change.clone()));
        steps.collect()
    };
    Some(match call {
        Call::Get(key) => (vec![read(key)], ReplyFormat::Previous),
        Call::GetMany(keys) => (
            keys.into_iter().map(read).collect(),
            ReplyFormat::PreviousOfAll,
        ),
        Call::Length(key) => (vec![read(key)], ReplyFormat::Length),
        Call::GetRange { key, start, end } => (vec![read(key)], ReplyFormat::Part(start, end)),
        Call::Kind(key) => (vec![step(key, Change::Read)], ReplyFormat::Kind),
        Call::Exists(keys) => (all(keys, &Change::Read), ReplyFormat::Existed),
        Call::TimeLeft { key, unit } => {
            (vec![step(key, Change::Read)], ReplyFormat::TimeLeft(unit))
        }
        Call::Legacy(LegacyCall::Remove(keys)) => (all(keys, &Change::Remove), ReplyFormat::Count),
        Call::Set {
            key,
            value,
            options,
            counted,
        } => {
            let ttl = options.ttl.map(|ttl| ttl.as_millis());
            let expiry = match (options.keep_expiry, ttl) {
                (true, _) => NextExpiry::Kept,
                (false, None) => NextExpiry::Never,
                (false, Some(ms)) => NextExpiry::After(u64::try_from(ms).unwrap_or(u64::MAX)),
            };
            let change = Change::Put {
                payload: value,
                expiry,
            };
            let put = Step {
                when: convert_condition(options.condition),
                ..step(key, change)
            };
            let form = if counted {
                ReplyFormat::Count
            } else {
                ReplyFormat::OkIfDone
            };
            (vec![put], form)
        }
        Call::SetMany(pairs) => (pairs.into_iter().map(put).collect(), ReplyFormat::Ok),
        Call::Legacy(LegacyCall::Increment { key, delta }) => {
            (vec![step(key, Change::Add { delta })], ReplyFormat::Number)
        }
        Call::Legacy(LegacyCall::Append { key, value }) => {
            let append = Change::Append { suffix: value };
            (vec![step(key, append)], ReplyFormat::Number)
        }
        Call::Legacy(LegacyCall::Expire { key, ttl }) => {
            let ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
            let only = ExpiryCondition::default();
            let expiry = NextExpiry::After(ms);
            (
                vec![step(key, Change::Expire { expiry, only })],
                ReplyFormat::Count,
            )
        }
        Call::Legacy(LegacyCall::Persist(key)) => (vec![persist(key)], ReplyFormat::Count),
        Call::Legacy(LegacyCall::Transact { transaction, form })
            if transaction.expected.is_empty() =>
        {
            (transaction.steps, form)
        }
        _ => return None,
    })
}

/// Creates a step that stores a value without an expiry.
pub(super) fn put((key, payload): (Bytes, Bytes)) -> Step {
    let expiry = NextExpiry::Never;
    step(key, Change::Put { payload, expiry })
}

/// Creates a step that removes a key's expiry, if it has one.
pub(super) fn persist(key: Bytes) -> Step {
    let only = ExpiryCondition {
        exists: Some(true),
        compares: None,
    };
    let expiry = NextExpiry::Never;
    step(key, Change::Expire { expiry, only })
}

pub(super) fn convert_condition(condition: tinykv_client::Condition) -> When {
    match condition {
        tinykv_client::Condition::Always => When::Always,
        tinykv_client::Condition::IfAbsent => When::IfAbsent,
        tinykv_client::Condition::IfPresent => When::IfPresent,
    }
}
