//! Commands that read and set the expiry of keys.

use std::cmp::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::steps::{Change, ExpiryCondition, NextExpiry, Step};
use tinykv_command::value::PlacementTime;

use super::steps::{self, ReplyFormat};
use super::strings::{TimeFormat, milliseconds};
use super::{
    Action, Arguments, Call, LegacyCall, Plan, Reply, Session, TimeUnit, excerpt, syntax_error,
};

pub(super) fn expire(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    expire_at(arguments, TimeFormat::After(TimeUnit::Seconds), session)
}

pub(super) fn pexpire(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    expire_at(
        arguments,
        TimeFormat::After(TimeUnit::Milliseconds),
        session,
    )
}

pub(super) fn expireat(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    expire_at(arguments, TimeFormat::At(TimeUnit::Seconds), session)
}

pub(super) fn pexpireat(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    expire_at(arguments, TimeFormat::At(TimeUnit::Milliseconds), session)
}

pub(super) fn ttl(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    time_left(arguments, TimeUnit::Seconds)
}

pub(super) fn pttl(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    time_left(arguments, TimeUnit::Milliseconds)
}

pub(super) fn expiretime(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    expires_at(arguments, TimeUnit::Seconds, session)
}

pub(super) fn pexpiretime(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    expires_at(arguments, TimeUnit::Milliseconds, session)
}

pub(super) fn persist(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(LegacyCall::Persist(arguments.key(0)?).into())
}

/// Plans `GETEX`, which returns a value and optionally changes its expiry.
pub(super) fn getex(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let name = |word: &Bytes| word.to_ascii_lowercase();
    let expiry = match &arguments.words[1..] {
        [] => return Ok(Action::Call(Call::Get(arguments.key(0)?))),
        [option] if name(option) == b"persist" => NextExpiry::Never,
        [option, time] => match TimeFormat::from_option(&name(option)) {
            Some(timing) => timing.expiry(arguments, time, session)?,
            None => return Err(syntax_error()),
        },
        _ => return Err(syntax_error()),
    };
    let only = ExpiryCondition::default();
    let expire = Step {
        returns_payload: true,
        ..steps::step(arguments.key(0)?, Change::Expire { expiry, only })
    };
    Ok(LegacyCall::single_step(expire, ReplyFormat::Previous).into())
}

/// Plans a command that sets an expiry. An expiry in the past removes the key.
fn expire_at(arguments: &Arguments<'_>, timing: TimeFormat, session: &Session) -> Plan {
    let only = parse_condition(&arguments.words[2..])?;
    let time = arguments.number(1)?;
    let (TimeFormat::After(unit) | TimeFormat::At(unit)) = timing;
    let ms = milliseconds(time, unit).ok_or_else(|| arguments.invalid_expire())?;
    let key = arguments.key(0)?;
    let expiry = match (timing, ms) {
        (TimeFormat::After(_), 1..) if only == ExpiryCondition::default() => {
            let ttl = Duration::from_millis(ms.unsigned_abs());
            return Ok(LegacyCall::Expire { key, ttl }.into());
        }
        (_, ..=0) if only == ExpiryCondition::default() => {
            return Ok(LegacyCall::Remove(vec![key]).into());
        }
        (TimeFormat::After(_), 1..) => NextExpiry::After(ms.unsigned_abs()),
        (_, ..=0) => NextExpiry::At(PlacementTime(0)),
        (_, ms) => NextExpiry::At(session.shared.clock.read().to_placement(ms.unsigned_abs())),
    };
    let expire = steps::step(key, Change::Expire { expiry, only });
    Ok(LegacyCall::single_step(expire, ReplyFormat::Count).into())
}

/// Parses the options `NX`, `XX`, `GT` and `LT`.
fn parse_condition(options: &[Bytes]) -> Result<ExpiryCondition, Reply> {
    let (mut nx, mut xx, mut gt, mut lt) = (false, false, false, false);
    for option in options {
        match &option.to_ascii_lowercase()[..] {
            b"nx" => nx = true,
            b"xx" => xx = true,
            b"gt" => gt = true,
            b"lt" => lt = true,
            _ => {
                return Err(Reply::error(format!(
                    "Unsupported option {}",
                    excerpt(option)
                )));
            }
        }
    }
    if nx && (xx || gt || lt) {
        return Err(Reply::error(
            "NX and XX, GT or LT options at the same time are not compatible",
        ));
    }
    if gt && lt {
        return Err(Reply::error(
            "GT and LT options at the same time are not compatible",
        ));
    }
    Ok(ExpiryCondition {
        exists: (nx || xx).then_some(xx),
        compares: match (gt, lt) {
            (true, _) => Some(Ordering::Greater),
            (_, true) => Some(Ordering::Less),
            _ => None,
        },
    })
}

fn time_left(arguments: &Arguments<'_>, unit: TimeUnit) -> Plan {
    let key = arguments.key(0)?;
    Ok(Action::Call(Call::TimeLeft { key, unit }))
}

fn expires_at(arguments: &Arguments<'_>, unit: TimeUnit, session: &Session) -> Plan {
    let look = steps::step(arguments.key(0)?, Change::Read);
    Ok(LegacyCall::single_step(
        look,
        ReplyFormat::ExpiresAt(unit, session.shared.clock.read()),
    )
    .into())
}
