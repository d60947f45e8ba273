//! Commands that read and set the expiry of keys.

use std::cmp::Ordering;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::steps::{Change, ExpiryCondition, NextExpiry, Step};
use tinykv_command::value::PlacementTime;

use super::steps::{self, Form};
use super::strings::{Timing, milliseconds};
use super::{Action, Arguments, Call, Plan, Reply, Session, Unit, excerpt, syntax_error};

pub(super) fn expire(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    expire_at(arguments, Timing::After(Unit::Seconds), session)
}

pub(super) fn pexpire(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    expire_at(arguments, Timing::After(Unit::Milliseconds), session)
}

pub(super) fn expireat(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    expire_at(arguments, Timing::At(Unit::Seconds), session)
}

pub(super) fn pexpireat(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    expire_at(arguments, Timing::At(Unit::Milliseconds), session)
}

pub(super) fn ttl(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    time_left(arguments, Unit::Seconds)
}

pub(super) fn pttl(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    time_left(arguments, Unit::Milliseconds)
}

pub(super) fn expiretime(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    expires_at(arguments, Unit::Seconds, session)
}

pub(super) fn pexpiretime(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    expires_at(arguments, Unit::Milliseconds, session)
}

pub(super) fn persist(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Call(Call::Persist(arguments.key(0)?)))
}

/// Plans `GETEX`, which returns a value and optionally changes its expiry.
pub(super) fn getex(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let name = |word: &Bytes| word.to_ascii_lowercase();
    let expiry = match &arguments.words[1..] {
        [] => return Ok(Action::Call(Call::Get(arguments.key(0)?))),
        [option] if name(option) == b"persist" => NextExpiry::Never,
        [option, time] => match Timing::named(&name(option)) {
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
    Ok(Action::Call(Call::one(expire, Form::Previous)))
}

/// Plans a command that sets an expiry. An expiry in the past removes the key.
fn expire_at(arguments: &Arguments<'_>, timing: Timing, session: &Session) -> Plan {
    let only = condition(&arguments.words[2..])?;
    let time = arguments.number(1)?;
    let (Timing::After(unit) | Timing::At(unit)) = timing;
    let ms = milliseconds(time, unit).ok_or_else(|| arguments.invalid_expire())?;
    let key = arguments.key(0)?;
    let expiry = match (timing, ms) {
        (Timing::After(_), 1..) if only == ExpiryCondition::default() => {
            let ttl = Duration::from_millis(ms.unsigned_abs());
            return Ok(Action::Call(Call::Expire { key, ttl }));
        }
        (_, ..=0) if only == ExpiryCondition::default() => {
            return Ok(Action::Call(Call::Remove(vec![key])));
        }
        (Timing::After(_), 1..) => NextExpiry::After(ms.unsigned_abs()),
        (_, ..=0) => NextExpiry::At(PlacementTime(0)),
        (_, ms) => NextExpiry::At(session.shared.clock.read().to_placement(ms.unsigned_abs())),
    };
    let expire = steps::step(key, Change::Expire { expiry, only });
    Ok(Action::Call(Call::one(expire, Form::Count)))
}

/// Parses the options `NX`, `XX`, `GT` and `LT`.
fn condition(options: &[Bytes]) -> Result<ExpiryCondition, Reply> {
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

fn time_left(arguments: &Arguments<'_>, unit: Unit) -> Plan {
    let key = arguments.key(0)?;
    Ok(Action::Call(Call::TimeLeft { key, unit }))
}

fn expires_at(arguments: &Arguments<'_>, unit: Unit, session: &Session) -> Plan {
    let look = steps::step(arguments.key(0)?, Change::Read);
    Ok(Action::Call(Call::one(
        look,
        Form::ExpiresAt(unit, session.shared.clock.read()),
    )))
}
