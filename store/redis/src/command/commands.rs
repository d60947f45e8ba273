//! `COMMAND` and its subcommands, which describe the supported commands to clients and `redis-cli`.

use bytes::Bytes;

use super::table::{self, Spec, TABLE};
use super::{Action, Arguments, Reply, Session, help, number, syntax_error};
use crate::glob;

type Plan = Result<Action, Reply>;

pub(super) fn command(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let Some((_, names)) = arguments.words.split_first() else {
        return answer(Reply::Array(TABLE.iter().map(about).collect()));
    };
    let named = names.iter().map(|name| table::find(name));
    match (arguments.subcommand().as_str(), names) {
        ("count", []) => answer(Reply::count(TABLE.len() as u64)),
        ("list", []) => answer(Reply::names(TABLE.iter().map(|spec| spec.name))),
        ("list", [by, kind, value]) if by.eq_ignore_ascii_case(b"filterby") => {
            answer(Reply::names(filtered(kind, value)?))
        }
        ("list", _) => Err(syntax_error()),
        ("info", []) => answer(Reply::Array(TABLE.iter().map(about).collect())),
        ("info", _) => {
            let found = named.map(|spec| spec.map_or(Reply::NullArray, about));
            answer(Reply::Array(found.collect()))
        }
        ("docs", []) => answer(docs(TABLE.iter())),
        ("docs", _) => {
            let mut found: Vec<&Spec> = named.flatten().collect();
            found.sort_by_key(|spec| spec.name);
            found.dedup_by_key(|spec| spec.name);
            answer(docs(found.into_iter()))
        }
        ("getkeys", [_, ..]) => {
            let (_, keys) = keys_of(names)?;
            answer(Reply::Array(keys.into_iter().map(Reply::Bulk).collect()))
        }
        ("getkeysandflags", [_, ..]) => {
            let (spec, keys) = keys_of(names)?;
            let flags: &[&str] = match spec.flags.contains(&"write") {
                true => &["RW", "access", "update"],
                false => &["RO", "access"],
            };
            let flags = || Reply::Array(flags.iter().map(|flag| Reply::Simple(flag)).collect());
            let keys = keys.into_iter();
            let keys = keys.map(|key| Reply::Array(vec![Reply::Bulk(key), flags()]));
            answer(Reply::Array(keys.collect()))
        }
        ("help", []) => answer(help(&[
            "COMMAND <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "(no subcommand)",
            "    Return details about all commands.",
            "COUNT",
            "    Return the number of commands.",
            "DOCS [<command-name> ...]",
            "    Return the documentation of commands.",
            "GETKEYS <full-command>, GETKEYSANDFLAGS <full-command>",
            "    Return the keys of a command.",
            "INFO [<command-name> ...]",
            "    Return details about commands.",
            "LIST [FILTERBY (MODULE|ACLCAT|PATTERN) <value>]",
            "    Return the names of the commands.",
        ])),
        ("count" | "getkeys" | "getkeysandflags" | "help", _) => {
            Err(arguments.wrong_subcommand_arity())
        }
        _ => Err(arguments.unknown_subcommand()),
    }
}

/// Returns the command names that match a `COMMAND LIST FILTERBY` filter.
fn filtered(kind: &[u8], value: &[u8]) -> Result<Vec<&'static str>, Reply> {
    let value = value.to_ascii_lowercase();
    let chosen: &dyn Fn(&Spec) -> bool = match &kind.to_ascii_lowercase()[..] {
        b"module" => &|_| false,
        b"aclcat" => &|spec| match &value[..] {
            b"read" => spec.flags.contains(&"readonly"),
            b"write" => spec.flags.contains(&"write"),
            b"fast" => spec.flags.contains(&"fast"),
            b"slow" => !spec.flags.contains(&"fast"),
            b"keyspace" => spec.group == "generic",
            b"transaction" => spec.group == "transactions",
            group => spec.group.as_bytes() == group,
        },
        b"pattern" => &|spec| glob::matches(&value, spec.name.as_bytes()),
        _ => return Err(syntax_error()),
    };
    let chosen = TABLE.iter().filter(|spec| chosen(spec));
    Ok(chosen.map(|spec| spec.name).collect())
}

/// Returns the specification and the key arguments of a complete command.
fn keys_of(words: &[Bytes]) -> Result<(&'static Spec, Vec<Bytes>), Reply> {
    let spec = words.first().and_then(|name| table::find(name));
    let spec = spec.ok_or_else(|| Reply::error("Invalid command specified"))?;
    if !spec.takes(words.len()) {
        return Err(Reply::error(
            "Invalid number of arguments specified for command",
        ));
    }
    let keys: Vec<Bytes> = match (spec.keys, spec.group) {
        (_, "scripting") => {
            let count = words.get(2).and_then(|count| number::parse(count));
            let count = count.and_then(|count| usize::try_from(count).ok());
            let keys = words.iter().skip(3).take(count.unwrap_or(0));
            keys.cloned().collect()
        }
        ((first @ 1.., last, step), _) => {
            let last = if last < 0 {
                last + words.len() as i64
            } else {
                last
            };
            let places = (first..=last).step_by(usize::try_from(step).unwrap_or(1));
            let words = places.filter_map(|at| words.get(usize::try_from(at).ok()?));
            words.cloned().collect()
        }
        _ => Vec::new(),
    };
    match keys.is_empty() {
        true => Err(Reply::error("The command has no key arguments")),
        false => Ok((spec, keys)),
    }
}

/// Returns a command's entry in the reply to `COMMAND`.
fn about(spec: &Spec) -> Reply {
    let flags = spec.flags.iter().map(|flag| Reply::Simple(flag));
    let (first, last, step) = spec.keys;
    let nothing = || Reply::Array(Vec::new());
    Reply::Array(vec![
        Reply::text(spec.name),
        Reply::Integer(spec.arity),
        Reply::Array(flags.collect()),
        Reply::Integer(first),
        Reply::Integer(last),
        Reply::Integer(step),
        nothing(),
        nothing(),
        nothing(),
        nothing(),
    ])
}

/// Returns the reply to `COMMAND DOCS` for the given commands.
fn docs(specs: impl Iterator<Item = &'static Spec>) -> Reply {
    let docs = specs.map(|spec| {
        let doc = Reply::Map(vec![
            ("summary", Reply::text(spec.summary)),
            ("since", Reply::text("0.1.0")),
            ("group", Reply::text(spec.group)),
        ]);
        (spec.name, doc)
    });
    Reply::Map(docs.collect())
}

fn answer(reply: Reply) -> Plan {
    Ok(Action::Answer(reply))
}
