//! Generic commands, which apply to keys regardless of their values.

use bytes::Bytes;
use tinykv_command::steps::Change;

use super::steps::{self, Form};
use super::{About, Action, Arguments, Call, Page, Reply, Session, help, integer, syntax_error};
use crate::glob;

type Plan = Result<Action, Reply>;

/// Default number of keys that one `SCAN` examines.
const SCAN_COUNT: u64 = 10;

/// Maximum number of keys that one `SCAN` examines. A larger `COUNT` is clamped to it.
const SCAN_COUNT_MAX: u64 = 10_240;

pub(super) fn del(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Call(Call::Remove(arguments.keys()?)))
}

pub(super) fn exists(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Call(Call::Exists(arguments.keys()?)))
}

pub(super) fn kind(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Call(Call::Kind(arguments.key(0)?)))
}

pub(super) fn keys(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let pattern = checked_pattern(&arguments.words[0])?;
    Ok(Action::Call(Call::Keys(pattern)))
}

pub(super) fn random_key(_: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Call(Call::RandomKey))
}

pub(super) fn rename(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    copy_to(arguments, (true, true), Form::Ok)
}

pub(super) fn renamenx(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    copy_to(arguments, (false, true), Form::Count)
}

pub(super) fn copy(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let mut replaces = false;
    let mut words = arguments.words[2..].iter();
    while let Some(option) = words.next() {
        match &option.to_ascii_lowercase()[..] {
            b"replace" => replaces = true,
            b"db" => match integer(words.next().ok_or_else(syntax_error)?)? {
                0 => {}
                _ => return Err(Reply::error("DB index is out of range")),
            },
            _ => return Err(syntax_error()),
        }
    }
    if arguments.words[0] == arguments.words[1] {
        return Err(Reply::error("source and destination objects are the same"));
    }
    copy_to(arguments, (replaces, false), Form::CountFound)
}

fn copy_to(arguments: &Arguments<'_>, (replaces, moves): (bool, bool), form: Form) -> Plan {
    let (key, to) = (arguments.key(0)?, arguments.key(1)?);
    let change = Change::Copy {
        to,
        replaces,
        moves,
    };
    Ok(Action::Call(Call::one(steps::step(key, change), form)))
}

pub(super) fn object(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let about = match (arguments.subcommand().as_str(), &arguments.words[1..]) {
        ("encoding", [_]) => About::Encoding,
        ("refcount", [_]) => About::References,
        ("idletime", [_]) => About::IdleTime,
        ("freq", [_]) => About::Frequency,
        ("help", []) => {
            return Ok(Action::Answer(help(&[
                "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
                "ENCODING <key>",
                "    Return the encoding that Redis would use for the value.",
                "FREQ <key>",
                "    Return an error: access frequency is not tracked.",
                "IDLETIME <key>",
                "    Always return 0: access times are not tracked.",
                "REFCOUNT <key>",
                "    Always return 1.",
            ])));
        }
        ("encoding" | "refcount" | "idletime" | "freq" | "help", _) => {
            return Err(arguments.wrong_subcommand_arity());
        }
        _ => return Err(arguments.unknown_subcommand()),
    };
    let key = arguments.key(1)?;
    Ok(Action::Call(Call::About { key, about }))
}

pub(super) fn memory(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    match (arguments.subcommand().as_str(), &arguments.words[1..]) {
        ("usage", [_, options @ ..]) => {
            match options {
                [] => {}
                [samples, count] if samples.eq_ignore_ascii_case(b"samples") => {
                    if integer(count)? < 0 {
                        return Err(syntax_error());
                    }
                }
                _ => return Err(syntax_error()),
            }
            let (key, about) = (arguments.key(1)?, About::Memory);
            Ok(Action::Call(Call::About { key, about }))
        }
        ("help", []) => Ok(Action::Answer(help(&[
            "MEMORY <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "USAGE <key> [SAMPLES <count>]",
            "    Return the size of the key and its value in bytes.",
        ]))),
        ("usage" | "help", _) => Err(arguments.wrong_subcommand_arity()),
        _ => Err(arguments.unknown_subcommand()),
    }
}

pub(super) fn flush(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    match arguments.words {
        [] => {}
        [how] if how.eq_ignore_ascii_case(b"async") || how.eq_ignore_ascii_case(b"sync") => {}
        _ => return Err(syntax_error()),
    }
    Ok(Action::Call(Call::Flush))
}

/// Rejects a pattern that is too long to match quickly.
fn checked_pattern(pattern: &Bytes) -> Result<Bytes, Reply> {
    match pattern.len() {
        0..=glob::PATTERN_BYTES_MAX => Ok(pattern.clone()),
        length => Err(Reply::error(format!(
            "the pattern has {length} bytes, {} are allowed",
            glob::PATTERN_BYTES_MAX
        ))),
    }
}

pub(super) fn scan(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let cursor = std::str::from_utf8(&arguments.words[0])
        .ok()
        .and_then(|text| text.parse().ok())
        .ok_or_else(|| Reply::error("invalid cursor"))?;
    let (mut pattern, mut count, mut any) = (None, SCAN_COUNT, true);
    let mut words = arguments.words[1..].iter();
    while let Some(option) = words.next() {
        let value = words.next().ok_or_else(syntax_error)?;
        match &option.to_ascii_lowercase()[..] {
            b"match" => pattern = Some(checked_pattern(value)?),
            b"count" => match integer(value)? {
                wanted @ 1.. => count = wanted.unsigned_abs().min(SCAN_COUNT_MAX),
                _ => return Err(syntax_error()),
            },
            b"type" => any = value.eq_ignore_ascii_case(b"string"),
            _ => return Err(syntax_error()),
        }
    }
    Ok(Action::Call(Call::Scan(Page {
        cursor,
        pattern,
        count,
        any,
    })))
}
