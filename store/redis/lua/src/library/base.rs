//! Lua's global functions.

use std::borrow::Cow;

use super::Member::{Guarded, Rust, Text};
use super::read_only::{guard_read, guard_write};
use super::{
    CONSTANT_COST, LINEAR_COST, Members, charge_strings, excerpt, return_number, return_string,
};
use crate::vm::frame::{Frame, Kind};
use crate::vm::{Error, Result};

pub(super) const MEMBERS: Members = &[
    ("_VERSION", Text("Lua 5.1")),
    (
        "assert",
        Guarded(|frame| {
            if frame.is_true(1) {
                Ok(())
            } else {
                charge_strings(frame)
            }
        }),
    ),
    ("collectgarbage", Rust(collect_garbage)),
    ("error", LINEAR_COST),
    (
        "gcinfo",
        Rust(|frame| return_number(frame, (frame.memory_bytes() / 1024) as f64)),
    ),
    ("getmetatable", Guarded(guard_read)),
    ("ipairs", Guarded(next_position)),
    ("next", Guarded(guard_read)),
    ("pairs", Guarded(guard_read)),
    ("pcall", Rust(pcall)),
    ("rawequal", CONSTANT_COST),
    ("rawget", Guarded(guard_read)),
    ("rawset", Guarded(guard_write)),
    (
        "select",
        Guarded(|frame| frame.spend(frame.string(1).map_or(0, <[u8]>::len))),
    ),
    ("setmetatable", Guarded(guard_write)),
    ("tonumber", LINEAR_COST),
    ("tostring", Rust(to_string)),
    ("type", CONSTANT_COST),
    ("unpack", Rust(unpack)),
    ("xpcall", Rust(xpcall)),
];

/// Returns the text of a value, ignoring `__tostring`.
pub(crate) fn describe<'f>(frame: &'f Frame<'_>, index: i32) -> Result<Cow<'f, [u8]>> {
    let text = match frame.kind(index) {
        Kind::Number | Kind::String => return Ok(frame.coerce(index)?.unwrap_or_default()),
        Kind::None | Kind::Nil => "nil".to_owned(),
        Kind::Boolean => frame.is_true(index).to_string(),
        Kind::Null => "userdata: (nil)".to_owned(),
        kind @ (Kind::Table | Kind::Function) => {
            format!("{}: {:#014x}", kind.name(), frame.identity(index))
        }
    };
    Ok(text.into_bytes().into())
}

fn to_string(frame: &mut Frame<'_>) -> Result<usize> {
    frame.require_any(1)?;
    frame.truncate(1);
    match frame.kind(1) {
        Kind::String => Ok(1),
        Kind::Table if frame.push_metafield(1, "__tostring")? => {
            frame.insert(1);
            frame.call(1, Some(1))?;
            Ok(1)
        }
        _ => return_string(frame, &describe(frame, 1)?),
    }
}

/// Guards the iterator of `ipairs`, which adds 1 to a position without checking for overflow.
fn next_position(frame: &mut Frame<'_>) -> Result<()> {
    if frame.integer(2)? as i32 == i32::MAX {
        return Err(Error::argument(2, "position out of bounds"));
    }
    Ok(())
}

/// Reports the memory in use. The options that control the collector have no effect.
fn collect_garbage(frame: &mut Frame<'_>) -> Result<usize> {
    if frame.is_absent(1) {
        return return_number(frame, 0.0);
    }
    match &*frame.text(1)? {
        b"count" => return_number(frame, frame.memory_bytes() as f64 / 1024.0),
        b"collect" | b"stop" | b"restart" => return_number(frame, 0.0),
        b"setpause" | b"setstepmul" => return_number(frame, 200.0),
        b"step" => frame.push_boolean(true).map(|()| 1),
        option => Err(Error::argument(
            1,
            &format!("invalid option '{}'", excerpt(option)),
        )),
    }
}

fn unpack(frame: &mut Frame<'_>) -> Result<usize> {
    frame.require(1, Kind::Table)?;
    let first = frame.integer_or(2, 1)? as i32;
    let last = frame.integer_or(3, frame.length(1).into())? as i32;
    let count = (i64::from(last) - i64::from(first) + 1).max(0);
    if !i32::try_from(count).is_ok_and(|count| frame.grow(count)) {
        return Err(Error::new("too many results to unpack"));
    }
    for position in first..=last {
        frame.push_item(1, position)?;
    }
    Ok(count as usize)
}

/// As in Redis, an error table is returned as the string in its field `err`.
fn pcall(frame: &mut Frame<'_>) -> Result<usize> {
    frame.require_any(1)?;
    frame.push_boolean(true)?;
    frame.insert(1);
    if try_call(frame, frame.argument_count() - 1, None)? {
        return Ok(frame.top() as usize);
    }
    if frame.kind(2) == Kind::Table
        && !matches!(frame.push_field(2, "err")?, Kind::String | Kind::Number)
    {
        frame.pop();
    }
    return_failure(frame)
}

/// The handler runs after the stack is unwound, so that its instructions are always counted.
fn xpcall(frame: &mut Frame<'_>) -> Result<usize> {
    frame.require_any(2)?;
    frame.truncate(2);
    frame.push_boolean(true)?;
    frame.push_copy(1)?;
    if try_call(frame, 0, None)? {
        return Ok(frame.top() as usize - 2);
    }
    frame.replace(3);
    if frame.kind(2) != Kind::Function || !try_call(frame, 1, Some(1))? {
        frame.push_string(b"error in error handling")?;
    }
    return_failure(frame)
}

/// Returns whether a call succeeded. If not, its error is on top. A stop is passed on.
fn try_call(frame: &mut Frame<'_>, arguments: i32, results: Option<i32>) -> Result<bool> {
    match frame.call(arguments, results) {
        Ok(()) => Ok(true),
        Err(Error::Thrown) => {
            frame.session().error_line.set(None);
            Ok(false)
        }
        Err(error) => Err(error),
    }
}

fn return_failure(frame: &mut Frame<'_>) -> Result<usize> {
    frame.push_boolean(false)?;
    frame.insert(-2);
    Ok(2)
}
