//! `CONFIG`. Only `notify-keyspace-events` can be changed.

use bytes::Bytes;
use tinykv_keys::Database;
use tinykv_types::glob;

use super::{Action, Arguments, Call, Mode, Plan, Reply, Session, is_among, legacy};
use crate::limits::CONNECTIONS_MAX;
use crate::notifications::{ConfigCall, Flags, SETTING};
use crate::protocol::parser::ARGUMENT_BYTES_MAX;

pub(super) fn config(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    match (arguments.subcommand().as_str(), &arguments.words[1..]) {
        ("get", []) => Err(arguments.wrong_subcommand_arity()),
        ("get", patterns) => Ok(get(patterns, session.mode)),
        ("set", [name]) if is_among(name, &[SETTING]) => Err(arguments.wrong_subcommand_arity()),
        ("set", [name, value]) if is_among(name, &[SETTING]) => match session.mode {
            Mode::Legacy => Err(Reply::error(format!(
                "keyspace notifications need {}",
                legacy::UPGRADE_HINT
            ))),
            _ => Ok(Action::Call(Call::Config(ConfigCall::Set(Flags::parse(
                value,
            )?)))),
        },
        ("set" | "rewrite" | "resetstat", _) => Err(Reply::error(
            "settings cannot be changed here; they are flags of the process: tinykv-store --help",
        )),
        _ => Err(arguments.unknown_subcommand()),
    }
}

fn get(patterns: &[Bytes], mode: Mode) -> Action {
    let is_wanted = |name: &str| {
        let mut patterns = patterns.iter();
        patterns.any(|pattern| glob::matches(&pattern.to_ascii_lowercase(), name.as_bytes()))
    };
    let settings = settings(mode)
        .into_iter()
        .filter(|(name, _)| is_wanted(name));
    let settings = settings
        .map(|(name, value)| (name, Reply::text(value)))
        .collect();
    match mode != Mode::Legacy && is_wanted(SETTING) {
        true => Action::Call(Call::Config(ConfigCall::Get(settings))),
        false => Action::Answer(Reply::record(settings)),
    }
}

/// Returns the Redis settings that are meaningful for this server.
fn settings(mode: Mode) -> [(&'static str, String); 10] {
    let databases = if mode == Mode::Legacy {
        1
    } else {
        Database::COUNT
    };
    [
        // Every write is durable on a majority before it is acknowledged.
        ("appendonly", "yes".to_owned()),
        ("appendfsync", "always".to_owned()),
        ("save", String::new()),
        ("databases", databases.to_string()),
        (SETTING, String::new()),
        ("maxclients", CONNECTIONS_MAX.to_string()),
        ("maxmemory", "0".to_owned()),
        ("maxmemory-policy", "noeviction".to_owned()),
        ("timeout", "0".to_owned()),
        ("proto-max-bulk-len", ARGUMENT_BYTES_MAX.to_string()),
    ]
}
