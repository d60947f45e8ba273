//! `EVAL`, `EVALSHA`, `FCALL`, their read-only forms, `SCRIPT` and `FUNCTION`.

use bytes::Bytes;
use tinykv_types::functions::{Usage, usage};
use tinykv_types::script::ScriptId;

use super::{
    Action, Arguments, Call, Command, Plan, Reply, Session, check_count, help, is_among,
    parse_integer,
};
use crate::cluster::scripts::{ScriptCall, no_script};

/// Maximum number of digests in `SCRIPT EXISTS`, which reads a record for each. The cluster stores no more.
const DIGESTS_MAX: usize = 4_096;

/// Plans any of the four commands that run a script. Leaders receive only the script's digest.
pub(super) fn eval(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let words = all_words(arguments);
    super::submit(invocation(arguments, session), &words, session)
}

/// Plans `FCALL` or `FCALL_RO`. The function is looked up when the command's turn comes.
pub(super) fn fcall(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let words = all_words(arguments);
    let command = check_allowed(session).map(|()| Command::new(words.clone(), session.database));
    super::submit(command, &words, session)
}

pub(super) fn function(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let words = all_words(arguments);
    if usage(&words) == Usage::Load {
        check_allowed(session)?;
    }
    Ok(Action::Call(Call::Function(words)))
}

fn all_words(arguments: &Arguments<'_>) -> Vec<Bytes> {
    [&[Bytes::from(arguments.name)], arguments.words].concat()
}

fn invocation(arguments: &Arguments<'_>, session: &Session) -> Result<Command, Reply> {
    check_allowed(session)?;
    let script = &arguments.words[0];
    let (id, text) = match arguments.name {
        "eval" | "eval_ro" => (tinykv_lua::script_id(script), Some(script.clone())),
        _ => (ScriptId::parse(script).ok_or_else(no_script)?, None),
    };
    check_key_count(arguments)?;
    let name = if arguments.name.ends_with("_ro") {
        "evalsha_ro"
    } else {
        "evalsha"
    };
    let head = [Bytes::from(name), Bytes::from(id.to_string())];
    Ok(Command {
        words: [&head[..], &arguments.words[1..]].concat(),
        database: session.database,
        script: Some(Box::new((id, text))),
    })
}

pub(super) fn script(arguments: &Arguments<'_>, session: &mut Session) -> Plan {
    let call = match (arguments.subcommand().as_str(), &arguments.words[1..]) {
        ("load", [text]) => {
            check_allowed(session)?;
            ScriptCall::Load(text.clone(), session.script_removal)
        }
        ("exists", ids @ [_, ..]) => {
            check_count("digests", ids, DIGESTS_MAX)?;
            ScriptCall::Exists(ids.iter().map(|id| ScriptId::parse(id)).collect())
        }
        ("flush", []) => ScriptCall::Flush,
        ("flush", [how]) if is_among(how, &["sync", "async"]) => ScriptCall::Flush,
        ("flush", _) => return Err(Reply::error("SCRIPT FLUSH only support SYNC|ASYNC option")),
        // A script that exceeds its budget ends by itself.
        ("kill", []) => {
            return Err(Reply::coded_error(
                "NOTBUSY No scripts in execution right now.",
            ));
        }
        ("debug", _) => return Err(Reply::error("SCRIPT DEBUG is not supported")),
        ("help", []) => {
            return Ok(Action::Answer(help(&[
                "SCRIPT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
                "EXISTS <sha1> [<sha1> ...]",
                "    Return whether EVALSHA finds the scripts with these digests.",
                "FLUSH [ASYNC|SYNC]",
                "    Remove all scripts from all stores.",
                "KILL",
                "    Return an error: a script ends when its budget is spent.",
                "LOAD <script>",
                "    Store a script for all stores, and return its digest.",
            ])));
        }
        ("load" | "exists" | "kill" | "help", _) => return Err(arguments.wrong_subcommand_arity()),
        _ => return Err(arguments.unknown_subcommand()),
    };
    Ok(Action::Call(Call::Script(call)))
}

fn check_allowed(session: &Session) -> Result<(), Reply> {
    if session.shared.refuses_scripts {
        Err(Reply::error(
            "scripts are not allowed; start the store with --resp-scripts on",
        ))
    } else {
        Ok(())
    }
}

/// Refuses a number of keys that a script's arguments cannot have.
fn check_key_count(arguments: &Arguments<'_>) -> Result<(), Reply> {
    let count = usize::try_from(parse_integer(&arguments.words[1])?);
    let count = count.map_err(|_| Reply::error("Number of keys can't be negative"))?;
    (count <= arguments.words[2..].len())
        .ok_or_else(|| Reply::error("Number of keys can't be greater than number of args"))
}
