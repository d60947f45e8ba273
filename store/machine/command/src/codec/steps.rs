//! The encoding of step lists and their outcomes.
//!
//! ```text
//! steps       = count:u32 expected* count:u32 step*
//! expected    = bytes optional                     (the optional: a stored form)
//! step        = key:bytes when:u8 is:bytes returns:u8 change:u8 expiry:u8 time:u64
//!               only:u8 compares:u8 number:i64 data:bytes
//! outcomes    = 0 count:u32 outcome* | 1 | 2
//! outcome     = 0 done:u8 optional number:i64 text:bytes | error:u8
//! ```
//!
//! Every step has all fields; those that its change does not use are zero. Errors are numbered
//! from 1.

use std::cmp::Ordering;

use bytes::{BufMut, Bytes, BytesMut};

use super::{CommandError, Input, bytes_len, put_bytes, put_len, put_optional};
use crate::steps::{
    Change, Expected, ExpiryCondition, NextExpiry, Step, StepError, StepList, StepOutcome,
    StepsOutcome, When,
};
use crate::value::{PlacementTime, StoredValue};

/// Encoded size of a step, excluding its key, its comparison value and its data.
const STEP_FIXED_LEN: usize = 1 + 1 + 1 + 1 + 8 + 1 + 1 + 8;

/// The encoded fields of a step.
#[derive(Default)]
struct ChangeFields {
    change: u8,
    expiry: (u8, u64),
    only: (u8, u8),
    number: i64,
    data: Bytes,
}

pub(super) fn len(list: &StepList) -> usize {
    let expected = list.expected.iter().map(|expected| {
        let header = |value: &StoredValue| match value.expires_at {
            None => 1,
            Some(_) => 9,
        };
        let value = expected.value.as_ref();
        bytes_len(&expected.key)
            + 1
            + value.map_or(0, |value| 4 + header(value) + value.payload.len())
    });
    let steps = list.steps.iter().map(|step| {
        let is = match &step.when {
            When::IfIs(payload) => payload.len(),
            _ => 0,
        };
        bytes_len(&step.key) + 4 + is + 4 + data_len(&step.change) + STEP_FIXED_LEN
    });
    4 + expected.sum::<usize>() + 4 + steps.sum::<usize>()
}

fn data_len(change: &Change) -> usize {
    match change {
        Change::Put { payload: data, .. }
        | Change::AddDecimal { delta: data }
        | Change::Append { suffix: data }
        | Change::Overwrite { bytes: data, .. }
        | Change::Copy { to: data, .. } => data.len(),
        Change::Read | Change::Remove | Change::Expire { .. } | Change::Add { .. } => 0,
    }
}

pub(super) fn put(out: &mut BytesMut, list: &StepList) {
    put_len(out, list.expected.len());
    for expected in &list.expected {
        put_bytes(out, &expected.key);
        put_optional(
            out,
            expected.value.as_ref().map(StoredValue::encode).as_ref(),
        );
    }
    put_len(out, list.steps.len());
    for step in &list.steps {
        put_step(out, step);
    }
}

fn put_step(out: &mut BytesMut, step: &Step) {
    put_bytes(out, &step.key);
    let (when, is) = match &step.when {
        When::Always => (0, Bytes::new()),
        When::IfAbsent => (1, Bytes::new()),
        When::IfPresent => (2, Bytes::new()),
        When::IfIs(payload) => (3, payload.clone()),
    };
    out.put_u8(when);
    put_bytes(out, &is);
    out.put_u8(step.returns_payload.into());
    let flat = change_fields(&step.change);
    out.put_u8(flat.change);
    out.put_u8(flat.expiry.0);
    out.put_u64_le(flat.expiry.1);
    out.put_u8(flat.only.0);
    out.put_u8(flat.only.1);
    out.put_i64_le(flat.number);
    put_bytes(out, &flat.data);
}

fn change_fields(change: &Change) -> ChangeFields {
    let nothing = ChangeFields::default;
    match change {
        Change::Read => nothing(),
        Change::Put { payload, expiry } => ChangeFields {
            change: 1,
            expiry: encode_expiry(*expiry),
            data: payload.clone(),
            ..nothing()
        },
        Change::Remove => ChangeFields {
            change: 2,
            ..nothing()
        },
        Change::Expire { expiry, only } => ChangeFields {
            change: 3,
            expiry: encode_expiry(*expiry),
            only: encode_condition(*only),
            ..nothing()
        },
        Change::Add { delta } => ChangeFields {
            change: 4,
            number: *delta,
            ..nothing()
        },
        Change::AddDecimal { delta } => ChangeFields {
            change: 5,
            data: delta.clone(),
            ..nothing()
        },
        Change::Append { suffix } => ChangeFields {
            change: 6,
            data: suffix.clone(),
            ..nothing()
        },
        Change::Overwrite { offset, bytes } => ChangeFields {
            change: 7,
            number: i64::try_from(*offset).unwrap_or(i64::MAX),
            data: bytes.clone(),
            ..nothing()
        },
        Change::Copy {
            to,
            replaces,
            moves,
        } => ChangeFields {
            change: 8,
            number: i64::from(*replaces) + 2 * i64::from(*moves),
            data: to.clone(),
            ..nothing()
        },
    }
}

fn encode_expiry(expiry: NextExpiry) -> (u8, u64) {
    match expiry {
        NextExpiry::Never => (0, 0),
        NextExpiry::After(ms) => (1, ms),
        NextExpiry::At(PlacementTime(ms)) => (2, ms),
        NextExpiry::Kept => (3, 0),
        NextExpiry::Later(ms) => (4, ms),
    }
}

fn encode_condition(only: ExpiryCondition) -> (u8, u8) {
    let exists = match only.exists {
        None => 0,
        Some(false) => 1,
        Some(true) => 2,
    };
    let compares = match only.compares {
        None => 0,
        Some(Ordering::Less) => 1,
        Some(Ordering::Equal) => 2,
        Some(Ordering::Greater) => 3,
    };
    (exists, compares)
}

pub(super) fn get(input: &mut Input) -> Result<StepList, CommandError> {
    Ok(StepList {
        expected: input.list(get_expected)?,
        steps: input.list(get_step)?,
    })
}

fn get_expected(input: &mut Input) -> Result<Expected, CommandError> {
    Ok(Expected {
        key: input.bytes()?,
        value: input.optional()?.map(decode_stored).transpose()?,
    })
}

pub(super) fn decode_stored(stored: Bytes) -> Result<StoredValue, CommandError> {
    StoredValue::decode(&stored).map_err(|_| CommandError::CutShort)
}

fn get_step(input: &mut Input) -> Result<Step, CommandError> {
    let key = input.bytes()?;
    let when = input.u8()?;
    let is = input.bytes()?;
    let when = match when {
        3 => When::IfIs(is),
        0 if is.is_empty() => When::Always,
        1 if is.is_empty() => When::IfAbsent,
        2 if is.is_empty() => When::IfPresent,
        other => return Err(CommandError::Condition(other)),
    };
    let returns_payload = input.tag()?;
    let told = ChangeFields {
        change: input.u8()?,
        expiry: (input.u8()?, input.u64()?),
        only: (input.u8()?, input.u8()?),
        number: input.i64()?,
        data: input.bytes()?,
    };
    let change = decode_change(&told)?;
    let meant = change_fields(&change);
    let is_same = (meant.expiry, meant.only, meant.number, meant.data.len())
        == (told.expiry, told.only, told.number, told.data.len());
    // Reject a step that sets a field its change does not use: a newer build gave that field a
    // meaning.
    if !is_same {
        return Err(CommandError::Operation(told.change));
    }
    Ok(Step {
        key,
        when,
        change,
        returns_payload,
    })
}

fn decode_change(flat: &ChangeFields) -> Result<Change, CommandError> {
    let expiry = decode_expiry(flat.expiry.0, flat.expiry.1)?;
    let data = flat.data.clone();
    Ok(match flat.change {
        0 => Change::Read,
        1 => Change::Put {
            payload: data,
            expiry,
        },
        2 => Change::Remove,
        3 => Change::Expire {
            expiry,
            only: decode_condition(flat.only.0, flat.only.1)?,
        },
        4 => Change::Add { delta: flat.number },
        5 => Change::AddDecimal { delta: data },
        6 => Change::Append { suffix: data },
        7 => Change::Overwrite {
            offset: u64::try_from(flat.number).unwrap_or(u64::MAX),
            bytes: data,
        },
        8 => Change::Copy {
            to: data,
            replaces: flat.number & 1 != 0,
            moves: flat.number & 2 != 0,
        },
        other => return Err(CommandError::Operation(other)),
    })
}

fn decode_expiry(kind: u8, ms: u64) -> Result<NextExpiry, CommandError> {
    match kind {
        0 => Ok(NextExpiry::Never),
        1 => Ok(NextExpiry::After(ms)),
        2 => Ok(NextExpiry::At(PlacementTime(ms))),
        3 => Ok(NextExpiry::Kept),
        4 => Ok(NextExpiry::Later(ms)),
        other => Err(CommandError::Condition(other)),
    }
}

fn decode_condition(exists: u8, compares: u8) -> Result<ExpiryCondition, CommandError> {
    let exists = match exists {
        0 => None,
        1 => Some(false),
        2 => Some(true),
        other => return Err(CommandError::Condition(other)),
    };
    let compares = match compares {
        0 => None,
        1 => Some(Ordering::Less),
        2 => Some(Ordering::Equal),
        3 => Some(Ordering::Greater),
        other => return Err(CommandError::Condition(other)),
    };
    Ok(ExpiryCondition { exists, compares })
}

const ERRORS: [StepError; 6] = [
    StepError::NotAnInteger,
    StepError::Overflow,
    StepError::TooLong,
    StepError::NotADecimal,
    StepError::DecimalOverflow,
    StepError::NotFound,
];

impl StepsOutcome {
    /// Encodes the outcome for sending to another store.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            StepsOutcome::Done(outcomes) => {
                out.put_u8(0);
                put_len(&mut out, outcomes.len());
                outcomes
                    .iter()
                    .for_each(|outcome| put_outcome(&mut out, outcome));
            }
            StepsOutcome::Unexpected => out.put_u8(1),
            StepsOutcome::TooLong => out.put_u8(2),
        }
        out.freeze()
    }

    /// Decodes the output of [`StepsOutcome::encode`].
    pub fn decode(input: &Bytes) -> Result<StepsOutcome, CommandError> {
        let mut input = Input::new(input.clone());
        match input.u8()? {
            0 => input.list(get_outcome).map(StepsOutcome::Done),
            1 => Ok(StepsOutcome::Unexpected),
            2 => Ok(StepsOutcome::TooLong),
            other => Err(CommandError::Tag(other)),
        }
    }
}

fn put_outcome(out: &mut BytesMut, outcome: &Result<StepOutcome, StepError>) {
    match outcome {
        Ok(outcome) => {
            out.put_u8(0);
            out.put_u8(outcome.done.into());
            let previous = outcome.previous.as_ref().map(StoredValue::encode);
            put_optional(out, previous.as_ref());
            out.put_i64_le(outcome.number);
            put_bytes(out, &outcome.text);
        }
        Err(error) => {
            let at = ERRORS.iter().position(|known| known == error);
            let at = at.expect("the list is complete: a test encodes every error");
            out.put_u8(1 + at as u8);
        }
    }
}

fn get_outcome(input: &mut Input) -> Result<Result<StepOutcome, StepError>, CommandError> {
    let kind = input.u8()?;
    if let Some(at) = usize::from(kind).checked_sub(1) {
        return match ERRORS.get(at) {
            Some(error) => Ok(Err(*error)),
            None => Err(CommandError::Tag(kind)),
        };
    }
    Ok(Ok(StepOutcome {
        done: input.tag()?,
        previous: input.optional()?.map(decode_stored).transpose()?,
        number: input.i64()?,
        text: input.bytes()?,
    }))
}
