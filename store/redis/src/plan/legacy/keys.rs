//! Generic commands, which apply to keys regardless of their values.

use tinykv_command::steps::Change;

use super::steps::{self, ReplyFormat};
use super::{
    Action, Arguments, Call, LegacyCall, Plan, Reply, Session, ValueProperty, help, parse_integer,
    syntax_error,
};

pub(super) fn del(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(LegacyCall::Remove(arguments.keys()?).into())
}

pub(super) fn exists(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Call(Call::Exists(arguments.keys()?)))
}

pub(super) fn kind(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Call(Call::Kind(arguments.key(0)?)))
}

pub(super) fn rename(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    copy_to(arguments, (true, true), ReplyFormat::Ok)
}

pub(super) fn renamenx(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    copy_to(arguments, (false, true), ReplyFormat::Count)
}

pub(super) fn copy(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let mut replaces = false;
    let mut words = arguments.words[2..].iter();
    while let Some(option) = words.next() {
        match &option.to_ascii_lowercase()[..] {
            b"replace" => replaces = true,
            b"db" => match parse_integer(words.next().ok_or_else(syntax_error)?)? {
                0 => {}
                _ => return Err(Reply::error("DB index is out of range")),
            },
            _ => return Err(syntax_error()),
        }
    }
    if arguments.words[0] == arguments.words[1] {
        return Err(Reply::error("source and destination objects are the same"));
    }
    copy_to(arguments, (replaces, false), ReplyFormat::CountFound)
}

fn copy_to(arguments: &Arguments<'_>, (replaces, moves): (bool, bool), form: ReplyFormat) -> Plan {
    let (key, to) = (arguments.key(0)?, arguments.key(1)?);
    let change = Change::Copy {
        to,
        replaces,
        moves,
    };
    Ok(LegacyCall::single_step(steps::step(key, change), form).into())
}

pub(super) fn object(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let about = match (arguments.subcommand().as_str(), &arguments.words[1..]) {
        ("encoding", [_]) => ValueProperty::Encoding,
        ("refcount", [_]) => ValueProperty::References,
        ("idletime", [_]) => ValueProperty::IdleTime,
        ("freq", [_]) => ValueProperty::Frequency,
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
    Ok(Action::Call(Call::Property { key, about }))
}

pub(super) fn memory(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    match (arguments.subcommand().as_str(), &arguments.words[1..]) {
        ("usage", [_, options @ ..]) => {
            match options {
                [] => {}
                [samples, count] if samples.eq_ignore_ascii_case(b"samples") => {
                    if parse_integer(count)? < 0 {
                        return Err(syntax_error());
                    }
                }
                _ => return Err(syntax_error()),
            }
            let (key, about) = (arguments.key(1)?, ValueProperty::Memory);
            Ok(Action::Call(Call::Property { key, about }))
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
