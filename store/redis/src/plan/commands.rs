//! `COMMAND` and its subcommands, which describe the supported commands to clients and `redis-cli`.

pub(super) mod details;

use bytes::Bytes;
use tinykv_types::commands::{Spec, all, find};
use tinykv_types::number;

use super::patterns::NamePatterns;
use super::{Action, Arguments, Plan, Reply, Session, check_count, help, keyword, syntax_error};
use details::{command_info, is_in_category, key_flags};

/// Maximum number of names in `COMMAND INFO` and `COMMAND DOCS`. An entry takes kilobytes.
const NAMES_MAX: usize = 1_024;

pub(super) fn command(arguments: &Arguments<'_>, _: &mut Session) -> Plan {
    let Some((_, names)) = arguments.words.split_first() else {
        return plan_reply(Reply::Array(all().map(command_info).collect()));
    };
    let named = names.iter().map(|name| find(name));
    match (arguments.subcommand().as_str(), names) {
        ("count", []) => plan_reply(Reply::count(all().count() as u64)),
        ("list", []) => plan_reply(Reply::names(all().map(|spec| spec.name))),
        ("list", [by, kind, value]) if by.eq_ignore_ascii_case(b"filterby") => {
            plan_reply(Reply::names(filter_names(kind, value)?))
        }
        ("list", _) => Err(syntax_error()),
        ("info", []) => plan_reply(Reply::Array(all().map(command_info).collect())),
        ("info", _) => {
            check_count("command names", names, NAMES_MAX)?;
            let found = named.map(|spec| spec.map_or(Reply::NullArray, command_info));
            plan_reply(Reply::Array(found.collect()))
        }
        ("docs", []) => plan_reply(docs(all())),
        ("docs", _) => {
            check_count("command names", names, NAMES_MAX)?;
            let mut found: Vec<&Spec> = named.flatten().collect();
            found.sort_by_key(|spec| spec.name);
            found.dedup_by_key(|spec| spec.name);
            plan_reply(docs(found.into_iter()))
        }
        ("getkeys", [_, ..]) => {
            let (_, keys) = keys_of(find(&names[0]), names)?;
            plan_reply(Reply::Array(
                keys.into_iter()
                    .map(|at| Reply::Bulk(names[at].clone()))
                    .collect(),
            ))
        }
        ("getkeysandflags", [_, ..]) => {
            let (spec, keys) = keys_of(find(&names[0]), names)?;
            let keys = keys.into_iter();
            let keys = keys
                .map(|at| Reply::Array(vec![Reply::Bulk(names[at].clone()), key_flags(spec, at)]));
            plan_reply(Reply::Array(keys.collect()))
        }
        ("help", []) => plan_reply(help(&[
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
fn filter_names(kind: &[u8], value: &[u8]) -> Result<Vec<&'static str>, Reply> {
    let (kind, category) = (keyword(kind), keyword(value));
    let (mut pattern, mut names) = (NamePatterns::new(&[value]), Vec::new());
    for spec in all() {
        let is_chosen = match kind.as_str() {
            "module" => false,
            "aclcat" => is_in_category(spec, &category),
            "pattern" => pattern.matches(spec.name)?,
            _ => return Err(syntax_error()),
        };
        names.extend(is_chosen.then_some(spec.name));
    }
    Ok(names)
}

/// Returns the first key of a complete command, if it has any.
pub(crate) fn first_key(words: &[Bytes]) -> Option<&Bytes> {
    let (_, keys) = keys_of(find(&words[0]), words).ok()?;
    words.get(keys[0])
}

/// Returns the specification and the indexes of the keys of a complete command.
fn keys_of<'a>(spec: Option<&'a Spec>, words: &[Bytes]) -> Result<(&'a Spec, Vec<usize>), Reply> {
    let spec = spec.ok_or_else(|| Reply::error("Invalid command specified"))?;
    if !spec.accepts_count(words) {
        return Err(Reply::error(
            "Invalid number of arguments specified for command",
        ));
    }
    let keys: Vec<usize> = if spec.group == "scripting" {
        let count = words.get(2).and_then(|count| number::parse(count));
        let count = count.and_then(|count| usize::try_from(count).ok());
        (3..words.len()).take(count.unwrap_or(0)).collect()
    } else {
        spec.key_positions(words)
    };
    if keys.is_empty() {
        Err(Reply::error("The command has no key arguments"))
    } else {
        Ok((spec, keys))
    }
}

/// Returns the reply to `COMMAND DOCS` for the given commands.
fn docs<'a>(specs: impl Iterator<Item = &'a Spec>) -> Reply {
    let docs = specs.map(|spec| {
        let doc = Reply::record(vec![
            ("summary", Reply::text(spec.summary)),
            ("since", Reply::text("0.1.0")),
            ("group", Reply::text(spec.group)),
        ]);
        (spec.name, doc)
    });
    Reply::record(docs.collect())
}

fn plan_reply(reply: Reply) -> Plan {
    Ok(Action::Answer(reply))
}
