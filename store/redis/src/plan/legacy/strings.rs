//! String commands, which read and write values.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::{Condition, PutOptions};
use tinykv_command::limits::TTL_MS_MAX;
use tinykv_command::steps::{Change, NextExpiry, Step};

use super::steps::{self, ReplyFormat};
use super::{
    Action, Arguments, Call, LegacyCall, Plan, Reply, Session, TimeUnit, checked_key,
    parse_integer, syntax_error,
};

pub(super) fn get(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Call(Call::Get(arguments.key(0)?)))
}

pub(super) fn strlen(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Call(Call::Length(arguments.key(0)?)))
}

pub(super) fn mget(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Call(Call::GetMany(arguments.keys()?)))
}

pub(super) fn set(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let options = SetOptions::parse(arguments, &arguments.words[2..], session)?;
    let (key, value) = (arguments.key(0)?, arguments.words[1].clone());
    let options = match options {
        SetOptions {
            condition,
            expiry: expiry @ (NextExpiry::Never | NextExpiry::Kept | NextExpiry::After(_)),
            answers_previous: false,
        } => PutOptions {
            condition,
            ttl: match expiry {
                NextExpiry::After(ms) => Some(Duration::from_millis(ms)),
                _ => None,
            },
            keep_expiry: expiry == NextExpiry::Kept,
        },
        SetOptions {
            condition,
            expiry,
            answers_previous,
        } => {
            let change = Change::Put {
                payload: value,
                expiry,
            };
            let put = Step {
                key,
                when: steps::convert_condition(condition),
                change,
                returns_payload: answers_previous,
            };
            let form = if answers_previous {
                ReplyFormat::Previous
            } else {
                ReplyFormat::OkIfDone
            };
            return Ok(LegacyCall::single_step(put, form).into());
        }
    };
    Ok(Action::Call(Call::Set {
        key,
        value,
        options,
        counted: false,
    }))
}

pub(super) fn setnx(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let options = PutOptions {
        condition: Condition::IfAbsent,
        ..PutOptions::default()
    };
    store(arguments, 1, options, true)
}

pub(super) fn setex(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    set_with_ttl(arguments, TimeUnit::Seconds)
}

pub(super) fn psetex(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    set_with_ttl(arguments, TimeUnit::Milliseconds)
}

pub(super) fn mset(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let (pairs, []) = arguments.words.as_chunks() else {
        return Err(arguments.wrong_arity());
    };
    let pairs = pairs
        .iter()
        .map(|[key, value]| Ok((checked_key(key)?, value.clone())));
    Ok(Action::Call(Call::SetMany(
        pairs.collect::<Result<_, Reply>>()?,
    )))
}

pub(super) fn incr(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    increment(arguments.key(0)?, 1)
}

pub(super) fn decr(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    increment(arguments.key(0)?, -1)
}

pub(super) fn incrby(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let delta = arguments.number(1)?;
    increment(arguments.key(0)?, delta)
}

pub(super) fn decrby(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let less = arguments.number(1)?;
    let delta = less
        .checked_neg()
        .ok_or_else(|| Reply::error("decrement would overflow"))?;
    increment(arguments.key(0)?, delta)
}

pub(super) fn append(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(LegacyCall::Append {
        key: arguments.key(0)?,
        value: arguments.words[1].clone(),
    }
    .into())
}

fn increment(key: Bytes, delta: i64) -> Plan {
    Ok(LegacyCall::Increment { key, delta }.into())
}

/// Plans a write of the argument at index `value` to the key in the first argument.
fn store(arguments: &Arguments<'_>, value: usize, options: PutOptions, counted: bool) -> Plan {
    Ok(Action::Call(Call::Set {
        key: arguments.key(0)?,
        value: arguments.words[value].clone(),
        options,
        counted,
    }))
}

/// Plans `SETEX` and `PSETEX`, whose time to live precedes the value.
fn set_with_ttl(arguments: &Arguments<'_>, unit: TimeUnit) -> Plan {
    let options = PutOptions {
        ttl: Some(time_to_live(arguments, &arguments.words[1], unit)?),
        ..PutOptions::default()
    };
    store(arguments, 2, options, false)
}

/// The options that follow the value in `SET`.
struct SetOptions {
    condition: Condition,
    expiry: NextExpiry,
    answers_previous: bool,
}

impl SetOptions {
    /// Parses the options, allowing at most one condition and one expiry. Times are validated last,
    /// as in Redis.
    fn parse(
        arguments: &Arguments<'_>,
        words: &[Bytes],
        session: &Session,
    ) -> Result<SetOptions, Reply> {
        let mut options = SetOptions {
            condition: Condition::Always,
            expiry: NextExpiry::Never,
            answers_previous: false,
        };
        let mut time = None;
        let mut words = words.iter();
        while let Some(word) = words.next() {
            let word = word.to_ascii_lowercase();
            let has_condition = options.condition != Condition::Always;
            let has_expiry = time.is_some() || options.expiry == NextExpiry::Kept;
            match (&word[..], TimeFormat::from_option(&word)) {
                (b"nx", _) if !has_condition => options.condition = Condition::IfAbsent,
                (b"xx", _) if !has_condition => options.condition = Condition::IfPresent,
                (b"get", _) => options.answers_previous = true,
                (b"keepttl", _) if !has_expiry => options.expiry = NextExpiry::Kept,
                (_, Some(timing)) if !has_expiry => {
                    time = Some((timing, words.next().ok_or_else(syntax_error)?));
                }
                _ => return Err(syntax_error()),
            }
        }
        if let Some((timing, word)) = time {
            options.expiry = timing.expiry(arguments, word, session)?;
        }
        Ok(options)
    }
}

/// The unit and the origin of a time argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TimeFormat {
    /// Relative to now.
    After(TimeUnit),
    /// Relative to the Unix epoch.
    At(TimeUnit),
}

impl TimeFormat {
    /// Returns the timing for a lowercase option name, such as `ex`.
    pub(super) fn from_option(option: &[u8]) -> Option<TimeFormat> {
        match option {
            b"ex" => Some(TimeFormat::After(TimeUnit::Seconds)),
            b"px" => Some(TimeFormat::After(TimeUnit::Milliseconds)),
            b"exat" => Some(TimeFormat::At(TimeUnit::Seconds)),
            b"pxat" => Some(TimeFormat::At(TimeUnit::Milliseconds)),
            _ => None,
        }
    }

    /// Parses `word` as an expiry. The time must be at least one millisecond.
    pub(super) fn expiry(
        self,
        arguments: &Arguments<'_>,
        word: &[u8],
        session: &Session,
    ) -> Result<NextExpiry, Reply> {
        let (TimeFormat::After(unit) | TimeFormat::At(unit)) = self;
        let ms = time_to_live(arguments, word, unit)?.as_millis() as u64;
        Ok(match self {
            TimeFormat::After(_) => NextExpiry::After(ms),
            TimeFormat::At(_) => NextExpiry::At(session.shared.clock.read().to_placement(ms)),
        })
    }
}

/// Parses a time to live, which must be at least one millisecond.
fn time_to_live(arguments: &Arguments<'_>, word: &[u8], unit: TimeUnit) -> Result<Duration, Reply> {
    match milliseconds(parse_integer(word)?, unit) {
        Some(ms @ 1..) => Ok(Duration::from_millis(ms.unsigned_abs())),
        _ => Err(arguments.invalid_expire()),
    }
}

/// Converts a time to milliseconds. Returns `None` if it exceeds the maximum that a store supports.
pub(super) fn milliseconds(time: i64, unit: TimeUnit) -> Option<i64> {
    let ms = match unit {
        TimeUnit::Seconds => time.checked_mul(1_000),
        TimeUnit::Milliseconds => Some(time),
    };
    ms.filter(|ms| ms.unsigned_abs() <= TTL_MS_MAX)
}
