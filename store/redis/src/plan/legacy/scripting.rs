//! `EVAL`, `EVALSHA` and `SCRIPT`, for the supported lock scripts.

use bytes::Bytes;
use tinykv_command::limits::TTL_MS_MAX;
use tinykv_command::steps::{Change, ExpiryCondition, NextExpiry, Step, When};
use tinykv_keys::cluster_version::UNITS_FROM;

use super::lock_scripts::Script;
use super::steps::{self, ReplyFormat};
use super::{
    Action, Arguments, LegacyCall, Plan, Reply, Session, checked_key, help, parse_integer,
    syntax_error,
};
use crate::cluster::scripts::Removal;
use crate::plan::scripting::{check_allowed, split_keys};

const UNSUPPORTED_SCRIPT: &str = "this script is not supported: only scripts that acquire, release or \
                       extend a lock on one key are";

pub(super) fn eval(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    check_allowed(session)?;
    let (keys, values) = split_keys(arguments)?;
    let (script, _) = session
        .shared
        .scripts
        .recognize(&arguments.words[0])
        .ok_or_else(unsupported_script)?;
    execute(script, keys, values)
}

pub(super) fn evalsha(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    check_allowed(session)?;
    let (keys, values) = split_keys(arguments)?;
    let script = session
        .shared
        .scripts
        .find(&arguments.words[0])
        .ok_or_else(|| Reply::coded_error("NOSCRIPT No matching script. Please use EVAL."))?;
    execute(script, keys, values)
}

pub(super) fn script(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let answer = match (arguments.subcommand().as_str(), &arguments.words[1..]) {
        ("load", [text]) => match session.shared.scripts.recognize(text) {
            Some((_, digest)) => Reply::text(digest),
            None => return Err(unsupported_script()),
        },
        ("exists", digests @ [_, ..]) => {
            let known = digests
                .iter()
                .map(|digest| session.shared.scripts.find(digest));
            Reply::Array(known.map(|it| Reply::flag(it.is_some())).collect())
        }
        ("flush", [] | [_]) if session.script_removal == Removal::Forbidden => {
            return Err(Reply::coded_error(
                "NOPERM SCRIPT FLUSH needs a grant to write all keys",
            ));
        }
        ("flush", [] | [_]) => {
            session.shared.scripts.clear();
            Reply::OK
        }
        ("help", []) => help(&[
            "SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
            "EXISTS <sha1> [<sha1> ...]",
            "    Return whether this store has cached the scripts with these digests.",
            "FLUSH [ASYNC|SYNC]",
            "    Remove all scripts from the cache.",
            "LOAD <script>",
            "    Cache a script that acquires, releases or extends a lock; return its digest.",
        ]),
        ("load" | "exists" | "flush" | "help", _) => {
            return Err(arguments.wrong_subcommand_arity());
        }
        _ => return Err(arguments.unknown_subcommand()),
    };
    Ok(Action::Answer(answer))
}

fn unsupported_script() -> Reply {
    Reply::error(format!(
        "{UNSUPPORTED_SCRIPT}. Others need {}",
        crate::plan::upgrade_hint(UNITS_FROM)
    ))
}

fn execute(script: Script, keys: &[Bytes], values: &[Bytes]) -> Plan {
    let ([key], [held, rest @ ..]) = (keys, values) else {
        return Err(unsupported_script());
    };
    let time = || {
        let ms = parse_integer(rest.first().ok_or_else(syntax_error)?)?;
        let ms = u64::try_from(ms)
            .ok()
            .filter(|ms| (1..=TTL_MS_MAX).contains(ms));
        ms.ok_or_else(|| Reply::error("invalid expire time in the script"))
    };
    let expire = |expiry, exists| Change::Expire {
        expiry,
        only: ExpiryCondition {
            exists,
            compares: None,
        },
    };
    let put = |ms| Change::Put {
        payload: held.clone(),
        expiry: NextExpiry::After(ms),
    };
    let change = match script {
        Script::Release | Script::ReleaseOrMissing => Change::Remove,
        Script::Extend => expire(NextExpiry::After(time()?), None),
        Script::ExtendOrAdd if rest.get(1).is_some_and(|how| how == "0") => {
            expire(NextExpiry::Later(time()?), Some(true))
        }
        Script::ExtendOrAdd => expire(NextExpiry::After(time()?), Some(true)),
        Script::Renew | Script::Acquire => put(time()?),
    };
    let step = Step {
        when: match script {
            Script::Acquire => When::IfAbsent,
            _ => When::IfIs(held.clone()),
        },
        ..steps::step(checked_key(key)?, change)
    };
    let form = match script {
        Script::ReleaseOrMissing => ReplyFormat::CountOrMissing,
        _ => ReplyFormat::Count,
    };
    Ok(LegacyCall::single_step(step, form).into())
}
