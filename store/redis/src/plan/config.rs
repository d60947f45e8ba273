//! `CONFIG`. Only the settings of notifications and of the slow log can be changed.

use bytes::Bytes;
use tinykv_keys::Database;

use super::patterns::NamePatterns;
use super::{Action, Arguments, Call, Plan, Reply, Session, is_among};
use crate::clients::{Query, Verb};
use crate::limits::CONNECTIONS_MAX;
use crate::notifications::{ConfigCall, Flags, SETTING};
use crate::protocol::parser::ARGUMENT_BYTES_MAX;

pub(crate) const SLOW_LOG_THRESHOLD: &str = "slowlog-log-slower-than";
pub(crate) const SLOW_LOG_CAPACITY: &str = "slowlog-max-len";

pub(super) fn config(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    match (arguments.subcommand().as_str(), &arguments.words[1..]) {
        ("get", []) => Err(arguments.wrong_subcommand_arity()),
        ("get", patterns) => get(patterns, session),
        ("set", [name]) if is_among(name, &[SETTING]) => Err(arguments.wrong_subcommand_arity()),
        ("set", [name, value]) if is_among(name, &[SETTING]) => {
            let flags = Flags::parse(value)?;
            Ok(Action::Call(Call::Config(ConfigCall::Set(flags))))
        }
        ("set", [name, _]) if is_among(name, &[SLOW_LOG_THRESHOLD]) => {
            Ok(Query::with_number(Verb::SetSlowLogThreshold, arguments.number(2)?).into())
        }
        ("set", [name, _]) if is_among(name, &[SLOW_LOG_CAPACITY]) => match arguments.number(2)? {
            count @ 0.. => Ok(Query::with_number(Verb::SetSlowLogCapacity, count).into()),
            _ => Err(Reply::error(format!(
                "{SLOW_LOG_CAPACITY} cannot be negative"
            ))),
        },
        ("set", pairs @ [_, ..]) if pairs.chunks(2).all(is_eviction_off) => {
            Ok(Action::Answer(Reply::OK))
        }
        ("set", pairs) if pairs.iter().step_by(2).any(is_about_eviction) => Err(Reply::error(
            "TinyKV does not support eviction: data is kept on disk, so give cached keys an expiry",
        )),
        ("set" | "rewrite" | "resetstat", _) => Err(Reply::error(
            "settings cannot be changed here; they are flags of the process: tinykv-store --help",
        )),
        _ => Err(arguments.unknown_subcommand()),
    }
}

/// Returns whether a setting and its value ask for no eviction, which job queues do at their start.
fn is_eviction_off(pair: &[Bytes]) -> bool {
    is_among(
        &pair.join(&b' '),
        &["maxmemory 0", "maxmemory-policy noeviction"],
    )
}

fn is_about_eviction(name: &Bytes) -> bool {
    let name = name.to_ascii_lowercase();
    name.starts_with(b"maxmemory") || name.starts_with(b"lfu-")
}

fn get(patterns: &[Bytes], session: &Session) -> Plan {
    let log = &session.shared.clients.slow_log;
    let of_log = [
        (SLOW_LOG_THRESHOLD, log.threshold_us().to_string()),
        (SLOW_LOG_CAPACITY, log.capacity().to_string()),
    ];
    let (mut patterns, mut wanted) = (NamePatterns::new(patterns), Vec::new());
    for (name, value) in settings().into_iter().chain(of_log) {
        if patterns.matches(name)? {
            wanted.push((name, Reply::text(value)));
        }
    }
    if wanted.iter().any(|(name, _)| *name == SETTING) {
        Ok(Action::Call(Call::Config(ConfigCall::Get(wanted))))
    } else {
        Ok(Action::Answer(Reply::record(wanted)))
    }
}

/// Returns the Redis settings that are meaningful for this server.
fn settings() -> [(&'static str, String); 10] {
    [
        // Every write is durable on a majority before it is acknowledged.
        ("appendonly", "yes".to_owned()),
        ("appendfsync", "always".to_owned()),
        ("save", String::new()),
        ("databases", Database::COUNT.to_string()),
        (SETTING, String::new()),
        ("maxclients", CONNECTIONS_MAX.to_string()),
        ("maxmemory", "0".to_owned()),
        ("maxmemory-policy", "noeviction".to_owned()),
        ("timeout", "0".to_owned()),
        ("proto-max-bulk-len", ARGUMENT_BYTES_MAX.to_string()),
    ]
}
