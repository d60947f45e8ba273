//! Generic commands, which apply to keys regardless of their values.

use tinykv_command::steps::Change;

use super::steps::{self, Form};
use super::{About, Action, Arguments, Call, Plan, Reply, Session, help, integer, syntax_error};

pub(super) fn del(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Call(Call::Remove(arguments.keys()?)))
}

pub(super) fn exists(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Call(Call::Exists(arguments.keys()?)))
}

pub(super) fn kind(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    Ok(Action::Call(Call::Kind(arguments.key(0)?)))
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
