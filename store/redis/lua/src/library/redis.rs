//! The library `redis`.

use bytes::Bytes;
use tinykv_types::reply::{Protocol, Reply};

use super::Member::{Number, Rust, Text};
use super::{Members, return_string};
use crate::convert::{push_reply, push_tagged, trim_line_breaks, until_nul};
use crate::vm::frame::{Frame, Kind};
use crate::vm::{Error, Result};

/// The significant digits of a number that is passed to a command.
const ARGUMENT_DIGITS: u32 = 17;

/// The work of a call, apart from its words, its reply and the command itself.
const CALL_WORK: usize = 200;

const WRONG_ARGUMENTS: &[u8] = b"ERR wrong number or type of arguments";

pub(super) const MEMBERS: Members = &[
    ("acl_check_cmd", Rust(check_command)),
    (
        "breakpoint",
        Rust(|frame| frame.push_boolean(false).map(|()| 1)),
    ),
    ("call", Rust(call)),
    ("debug", Rust(|_| Ok(0))),
    ("error_reply", Rust(error_reply)),
    ("log", Rust(log)),
    ("pcall", Rust(pcall)),
    (
        "replicate_commands",
        Rust(|frame| frame.push_boolean(true).map(|()| 1)),
    ),
    ("set_repl", Rust(set_replication)),
    ("setresp", Rust(set_protocol)),
    ("sha1hex", Rust(sha1_hex)),
    ("status_reply", Rust(status_reply)),
    ("LOG_DEBUG", Number(0.0)),
    ("LOG_VERBOSE", Number(1.0)),
    ("LOG_NOTICE", Number(2.0)),
    ("LOG_WARNING", Number(3.0)),
    ("REDIS_VERSION", Text("7.0.15")),
    ("REDIS_VERSION_NUM", Number(0x07_00_0f as f64)),
    ("REPL_NONE", Number(0.0)),
    ("REPL_AOF", Number(1.0)),
    ("REPL_REPLICA", Number(2.0)),
    ("REPL_SLAVE", Number(2.0)),
    ("REPL_ALL", Number(3.0)),
];

fn call(frame: &mut Frame<'_>) -> Result<usize> {
    let words = take_words(frame)?;
    let protocol = frame.session().protocol.get();
    let reply = frame
        .meter()
        .with_host(|host| host.call(&words, protocol))
        .ok_or(Error::Stopped)?;
    push_reply(frame, &reply)?;
    if matches!(reply, Reply::Error(_)) {
        Err(Error::Thrown)
    } else {
        Ok(1)
    }
}

fn pcall(frame: &mut Frame<'_>) -> Result<usize> {
    match call(frame) {
        Err(Error::Thrown) => Ok(1),
        result => result,
    }
}

fn check_command(frame: &mut Frame<'_>) -> Result<usize> {
    let words = take_words(frame)?;
    match frame
        .meter()
        .with_host(|host| Ok(host.allows(&words)))
        .ok_or(Error::Stopped)?
    {
        Some(is_allowed) => frame.push_boolean(is_allowed).map(|()| 1),
        None => Err(throw(
            frame,
            "Invalid command passed to redis.acl_check_cmd()",
        )),
    }
}

/// Pops the arguments and returns them as a command. Each word has its own allocation, because the host
/// may keep any of them.
fn take_words(frame: &mut Frame<'_>) -> Result<Vec<Bytes>> {
    if frame.argument_count() == 0 {
        return Err(throw(
            frame,
            "Please specify at least one argument for this redis lib call",
        ));
    }
    frame.spend(CALL_WORK)?;
    let mut words = Vec::new();
    for index in 1..=frame.argument_count() {
        let text = frame.string(index);
        frame.hold(2 * size_of::<Bytes>() + text.map_or(0, <[u8]>::len))?;
        words.push(match text {
            Some(text) => Bytes::copy_from_slice(text),
            None if frame.kind(index) == Kind::Number => {
                frame.format_number(index, ARGUMENT_DIGITS)?.into()
            }
            None => {
                return Err(throw(
                    frame,
                    "Lua redis lib command arguments must be strings or integers",
                ));
            }
        });
    }
    frame.truncate(0);
    Ok(words)
}

fn error_reply(frame: &mut Frame<'_>) -> Result<usize> {
    let text = frame
        .string(1)
        .filter(|_| frame.argument_count() == 1)
        .unwrap_or(WRONG_ARGUMENTS);
    frame.hold(text.len())?;
    let text = until_nul(text.strip_prefix(b"-").unwrap_or(text));
    let (code, message) = match text.iter().position(|&byte| byte == b' ') {
        Some(space) => text.split_at(space + 1),
        None => (&b"ERR "[..], text),
    };
    let text = [code, trim_line_breaks(message)].concat();
    push_tagged(frame, "err", &text)?;
    Ok(1)
}

fn status_reply(frame: &mut Frame<'_>) -> Result<usize> {
    if frame.argument_count() == 1 && frame.kind(1) == Kind::String {
        push_tagged(frame, "ok", &frame.text(1)?)?;
    } else {
        push_tagged(frame, "err", WRONG_ARGUMENTS)?;
    }
    Ok(1)
}

fn sha1_hex(frame: &mut Frame<'_>) -> Result<usize> {
    if frame.argument_count() != 1 {
        return Err(throw(frame, "wrong number of arguments"));
    }
    let text = frame.coerce(1)?.unwrap_or_default();
    frame.spend(1_000 + 4 * text.len())?;
    return_string(frame, crate::script_id(&text).to_string().as_bytes())
}

/// Checks the arguments and discards the message, since a script may be evaluated more than once.
fn log(frame: &mut Frame<'_>) -> Result<usize> {
    if frame.argument_count() < 2 {
        return Err(throw(frame, "redis.log() requires two arguments or more."));
    }
    match numeric_argument(frame)? {
        Some(0..=3) => Ok(0),
        Some(_) => Err(throw(frame, "Invalid debug level.")),
        None => Err(throw(frame, "First argument must be a number (log level).")),
    }
}

/// Checks the argument. Every write is replicated regardless.
fn set_replication(frame: &mut Frame<'_>) -> Result<usize> {
    if frame.argument_count() != 1 {
        return Err(throw(frame, "redis.set_repl() requires two arguments."));
    }
    match numeric_argument(frame)? {
        None | Some(0..=3) => Ok(0),
        Some(_) => Err(throw(
            frame,
            "Invalid replication flags. Use REPL_AOF, REPL_REPLICA, REPL_ALL or REPL_NONE.",
        )),
    }
}

fn set_protocol(frame: &mut Frame<'_>) -> Result<usize> {
    if frame.argument_count() != 1 {
        return Err(throw(frame, "redis.setresp() requires one argument."));
    }
    let protocol = match numeric_argument(frame)? {
        Some(2) => Protocol::Resp2,
        Some(3) => Protocol::Resp3,
        _ => return Err(throw(frame, "RESP version must be 2 or 3.")),
    };
    frame.session().protocol.set(protocol);
    Ok(0)
}

/// Returns the first argument if it is a number.
fn numeric_argument(frame: &Frame<'_>) -> Result<Option<i64>> {
    match frame.integer(1) {
        Err(Error::Message(_)) => Ok(None),
        result => result.map(Some),
    }
}

/// Pushes an error table, and returns the error that raises it.
pub(super) fn throw(frame: &mut Frame<'_>, message: &str) -> Error {
    push_tagged(frame, "err", format!("ERR {message}").as_bytes())
        .err()
        .unwrap_or(Error::Thrown)
}
