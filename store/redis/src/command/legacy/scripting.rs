//! `EVAL`, `EVALSHA` and `SCRIPT`, for the supported lock scripts.

use bytes::Bytes;
use tinykv_command::limits::TTL_MS_MAX;
use tinykv_command::steps::{Change, ExpiryCondition, NextExpiry, Step, When};

use super::steps::{self, Form};
use super::{
    Action, Arguments, Call, Plan, Reply, Session, checked_key, help, integer, syntax_error,
};
use crate::command::scripting::{check_allowed, keys};
use crate::legacy::scripts::Script;

const UNKNOWN: &str = "this script is not supported: only scripts that acquire, release or \
                       extend a lock on one key are";

pub(super) fn eval(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    check_allowed(session)?;
    let (keys, values) = keys(arguments)?;
    let (script, _) = session
        .shared
        .scripts
        .learn(&arguments.words[0])
        .ok_or_else(unknown)?;
    execute(script, keys, values)
}

pub(super) fn evalsha(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    check_allowed(session)?;
    let (keys, values) = keys(arguments)?;
    let script = session
        .shared
        .scripts
        .find(&arguments.words[0])
        .ok_or_else(|| Reply::Error("NOSCRIPT No matching script. Please use EVAL.".to_owned()))?;
    execute(script, keys, values)
}

pub(super) fn script(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let answer = match (arguments.subcommand().as_str(), &arguments.words[1..]) {
        ("load", [text]) => match session.shared.scripts.learn(text) {
            Some((_, digest)) => Reply::text(digest),
            None => return Err(unknown()),
        },
        ("exists", digests @ [_, ..]) => {
            let known = digests
                .iter()
                .map(|digest| session.shared.scripts.find(digest));
            Reply::Array(known.map(|it| Reply::flag(it.is_some())).collect())
        }
        ("flush", [] | [_]) => {
            session.shared.scripts.clear();
            Reply::Simple("OK")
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

fn unknown() -> Reply {
    Reply::error(format!("{UNKNOWN}. Others need {}", super::UPGRADE))
}

fn execute(script: Script, keys: &[Bytes], values: &[Bytes]) -> Plan {
    let ([key], [held, rest @ ..]) = (keys, values) else {
        return Err(unknown());
    };
    let time = || {
        let ms = integer(rest.first().ok_or_else(syntax_error)?)?;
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
        Script::ReleaseOrMissing => Form::CountOrMissing,
        _ => Form::Count,
    };
    Ok(Action::Call(Call::one(step, form)))
}
