//! Commands that read or modify part of a value, and other compound string commands.

use bytes::Bytes;
use tinykv_command::steps::{Change, Expected, NextExpiry, Step, StepList};
use tinykv_keys::VALUE_BYTES_MAX;
use tinykv_types::lcs::LcsOptions;

use super::steps::{self, ReplyFormat};
use super::{
    Action, Arguments, Call, LegacyCall, Plan, Reply, Session, checked_key, parse_integer,
    syntax_error,
};

pub(super) fn getset(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let change = Change::Put {
        payload: arguments.words[1].clone(),
        expiry: NextExpiry::Never,
    };
    plan_returning_previous(arguments, change)
}

pub(super) fn getdel(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    plan_returning_previous(arguments, Change::Remove)
}

pub(super) fn getrange(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let (start, end) = (arguments.number(1)?, arguments.number(2)?);
    let key = arguments.key(0)?;
    Ok(Action::Call(Call::GetRange { key, start, end }))
}

pub(super) fn setrange(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let offset =
        u64::try_from(arguments.number(1)?).map_err(|_| Reply::error("offset is out of range"))?;
    let bytes = arguments.words[2].clone();
    let end = offset.saturating_add(bytes.len() as u64);
    if !bytes.is_empty() && end > VALUE_BYTES_MAX as u64 {
        return Err(Reply::error(
            "string exceeds maximum allowed size (proto-max-bulk-len)",
        ));
    }
    let change = Change::Overwrite { offset, bytes };
    let overwrite = steps::step(arguments.key(0)?, change);
    Ok(LegacyCall::single_step(overwrite, ReplyFormat::Number).into())
}

pub(super) fn incrbyfloat(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let delta = arguments.words[1].clone();
    let add = steps::step(arguments.key(0)?, Change::AddDecimal { delta });
    Ok(LegacyCall::single_step(add, ReplyFormat::Text).into())
}

pub(super) fn msetnx(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let (pairs, []) = arguments.words.as_chunks() else {
        return Err(arguments.wrong_arity());
    };
    let pairs = pairs
        .iter()
        .map(|[key, value]| Ok((checked_key(key)?, value.clone())));
    let pairs: Vec<(Bytes, Bytes)> = pairs.collect::<Result<_, Reply>>()?;
    let absent = pairs.iter().map(|(key, _)| Expected {
        key: key.clone(),
        value: None,
    });
    Ok(LegacyCall::Transact {
        transaction: StepList {
            expected: absent.collect(),
            steps: pairs.into_iter().map(steps::put).collect(),
        },
        form: ReplyFormat::All,
    }
    .into())
}

pub(super) fn lcs(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let mut wanted = LcsOptions::default();
    let mut words = arguments.words[2..].iter();
    while let Some(option) = words.next() {
        match &option.to_ascii_lowercase()[..] {
            b"idx" => wanted.matches = true,
            b"len" => wanted.length = true,
            b"withmatchlen" => wanted.match_lengths = true,
            b"minmatchlen" => {
                let least = parse_integer(words.next().ok_or_else(syntax_error)?)?;
                wanted.match_length_min = usize::try_from(least).unwrap_or(0);
            }
            _ => return Err(syntax_error()),
        }
    }
    if wanted.matches && wanted.length {
        return Err(Reply::error(
            "If you want both the length and indexes, please just use IDX.",
        ));
    }
    let keys = [arguments.key(0)?, arguments.key(1)?];
    Ok(LegacyCall::CommonSubsequence { keys, wanted }.into())
}

/// Plans a change that returns the previous value.
fn plan_returning_previous(arguments: &Arguments<'_>, change: Change) -> Plan {
    let step = Step {
        returns_payload: true,
        ..steps::step(arguments.key(0)?, change)
    };
    Ok(LegacyCall::single_step(step, ReplyFormat::Previous).into())
}
