//! Authenticates connections and authorizes their calls. Calls are executed with the store's own
//! permissions, so this is their only access check. A unit also carries its caller's grants, which the
//! leader checks for the keys that it does not declare.

use bytes::Bytes;
use tinykv_access::Family::Raw;
use tinykv_access::Level::{Read, Write};
use tinykv_access::{Grant, Level, Login};
use tinykv_process::security::{Denial, Session};
use tinykv_types::commands;
use tinykv_types::functions::{Usage, usage};
use tinykv_types::reply::Reply;
use tinykv_types::unit::Grants;

use crate::clients::Verb;
use crate::cluster::functions;
use crate::cluster::keyspace::Keyspace;
use crate::cluster::scripts::{Removal, ScriptCall};
use crate::discovery::is_event_channel;
use crate::notifications::ConfigCall;
use crate::plan::{Call, ChannelQuery, Command, Item, Job};
use crate::pubsub::Kind;

/// The user assumed for a password that is sent without a user name.
const DEFAULT_USER: &[u8] = b"default";

/// Returns the credentials in an `AUTH` or `HELLO … AUTH` command: an optional user name, then a
/// secret.
pub(crate) fn parse_credentials(words: &[Bytes]) -> Option<&[Bytes]> {
    let is = |word: &Bytes, name: &str| word.eq_ignore_ascii_case(name.as_bytes());
    let mut options = match words {
        [name, rest @ ..] if is(name, "auth") => {
            return (1..=2).contains(&rest.len()).then_some(rest);
        }
        [name, _, options @ ..] if is(name, "hello") => options,
        _ => return None,
    };
    while !is(options.first()?, "auth") {
        options = options.get(2..)?;
    }
    options.get(1..3)
}

/// Converts credentials into a login. A token identifies its user, so clients without a user name
/// may send it alone or as the default user's password.
pub(crate) fn login(claim: &[Bytes]) -> Option<Login> {
    match claim {
        [user, secret] if user != DEFAULT_USER => Login::new(user, secret),
        [.., secret] => Login::from_token(secret).or_else(|| Login::new(DEFAULT_USER, secret)),
        [] => None,
    }
}

/// Rejects a call for which the caller lacks a grant.
pub(crate) fn check(call: &Call, caller: &Session) -> Result<(), Denial> {
    let all_like =
        |level, keyspace, pattern: Option<&Bytes>| check_pattern(level, keyspace, pattern, caller);
    match call {
        _ if !caller.guard().has_tls() => Ok(()),
        Call::Job(job) => check_job(job, caller),
        Call::Scan(page) => all_like(Read, page.keyspace, page.pattern.as_ref()),
        Call::Keys(keyspace, pattern) => all_like(Read, *keyspace, Some(pattern)),
        Call::Count(keyspace) | Call::RandomKey(keyspace) => all_like(Read, *keyspace, None),
        Call::InfoKeyspace(_) => all_like(Read, Keyspace::All, None),
        Call::Flush(keyspace) => all_like(Write, *keyspace, None),
        Call::Config(ConfigCall::Set(_)) | Call::Script(ScriptCall::Flush) => {
            all_like(Write, Keyspace::All, None)
        }
        Call::Config(ConfigCall::Get(_))
        | Call::Track
        | Call::Discover(_)
        | Call::Script(ScriptCall::Load(..) | ScriptCall::Exists(_))
        | Call::Channels(ChannelQuery::Patterns) => Ok(()),
        Call::Channels(ChannelQuery::Names(_, pattern)) => {
            all_like(Read, Keyspace::All, pattern.as_ref())
        }
        Call::Channels(ChannelQuery::Subscribers(_, names)) => caller.check_keys(Read, Raw, names),
        Call::Clients(query) if matches!(query.verb, Verb::List | Verb::SlowLogLength) => Ok(()),
        Call::Clients(_) => caller.check_grant(&Grant::EVERYTHING),
        Call::Function(words) => match usage(words) {
            Usage::Describe => Ok(()),
            Usage::ReadCode => caller.check_keys(Read, Raw, functions::keys()),
            Usage::Load | Usage::Delete | Usage::Flush => {
                caller.check_keys(Write, Raw, functions::keys())
            }
        },
        _ if let Some(keys) = call.point_reads() => caller.check_keys(Read, Raw, keys),
        Call::Set { key, .. } => caller.check_keys(Write, Raw, [key]),
        _ => all_like(Write, Keyspace::All, None),
    }
}

pub(crate) fn is_administrator(caller: &Session) -> bool {
    caller.check_grant(&Grant::EVERYTHING).is_ok()
}

/// Returns whether the caller may remove scripts, which all users share.
pub(crate) fn script_removal(caller: &Session) -> Removal {
    match check(&Call::Script(ScriptCall::Flush), caller) {
        Ok(()) => Removal::Allowed,
        Err(_) => Removal::Forbidden,
    }
}

fn check_job(job: &Job, caller: &Session) -> Result<(), Denial> {
    match job {
        Job::Command(command) | Job::Blocking(command) => check_command(command, caller),
        Job::Watch { keys, .. } => caller.check_keys(Read, Raw, keys),
        Job::Publish(message) => caller.check_keys(Write, Raw, [&message.channel]),
        Job::Transaction(transaction) => {
            let watched = transaction
                .watched
                .iter()
                .flat_map(|it| it.checks().unwrap_or_default());
            caller.check_keys(Read, Raw, watched.map(|it| it.check.key))?;
            transaction.items.iter().try_for_each(|item| match item {
                Item::Command(command) => check_command(command, caller),
                Item::Action(_) => item.call().map_or(Ok(()), |call| check(call, caller)),
            })
        }
    }
}

/// Rejects a command if the caller lacks a grant for a key or channel that it declares.
pub(crate) fn check_command(command: &Command, caller: &Session) -> Result<(), Denial> {
    let (words, database) = (&command.words, command.database);
    if command.is_any_of(&["publish", "spublish"]) {
        return caller.check_keys(Write, Raw, &words[1..2]);
    }
    if command.is_any_of(&["keys", "dbsize", "randomkey"]) {
        return check_pattern(Read, Keyspace::Database(database), words.get(1), caller);
    }
    commands::declared_keys(words, database).try_for_each(|(key, is_written)| {
        let level = if is_written || command.is_any_of(&["evalsha", "fcall"]) {
            Write
        } else {
            Read
        };
        caller.check_keys(level, Raw, [key])
    })
}

/// Rejects a subscription that could receive a channel that the caller may not read.
pub(crate) fn check_subscription(
    kind: Kind,
    names: &[Bytes],
    caller: &Session,
) -> Result<(), Denial> {
    match kind {
        Kind::Channel => {
            caller.check_keys(Read, Raw, names.iter().filter(|it| !is_event_channel(it)))
        }
        Kind::Shard => caller.check_keys(Read, Raw, names),
        Kind::Pattern => names
            .iter()
            .filter(|it| !is_event_channel(it))
            .try_for_each(|it| check_pattern(Read, Keyspace::All, Some(it), caller)),
    }
}

/// Checks the whole range of the keys that can match a pattern, or of all keys without one.
fn check_pattern(
    level: Level,
    keyspace: Keyspace,
    pattern: Option<&Bytes>,
    caller: &Session,
) -> Result<(), Denial> {
    let range = keyspace.range(pattern.map_or(&b"*"[..], |it| it));
    caller.check_range(level, Raw, &range.start, &range.end)
}

/// Returns the caller's current grants, or `None` if it is unrestricted.
pub(crate) fn grants(caller: &Session) -> Result<Option<Grants>, Denial> {
    Ok(caller.raw_prefixes()?.map(|[readable, writable]| Grants {
        user: caller.name().unwrap_or_default().to_owned(),
        readable,
        writable,
    }))
}

/// Converts a denial into an error with the code that Redis clients expect.
pub(crate) fn denial_reply(denial: &Denial) -> Reply {
    Reply::coded_error(match denial {
        Denial::WrongSecret => {
            "WRONGPASS invalid username-password pair or user is disabled.".to_owned()
        }
        Denial::NoIdentity => "NOAUTH Authentication required.".to_owned(),
        denial if denial.is_permission_denied() => format!("NOPERM {denial}"),
        denial => format!("NOAUTH {denial}"),
    })
}
