//! The globals of a script.
//!
//! Only the functions listed in these modules are reachable. Each is either written in Rust, or is one of
//! Lua's own behind a [`Guard`], so every call is charged.

pub(crate) mod base;
mod bit;
mod format;
mod json;
pub(crate) mod math;
mod msgpack;
mod pattern;
mod read_only;
mod redis;
pub(crate) mod registration;
mod search;
mod string;
mod structs;
mod table;

use crate::vm::frame::Frame;
use crate::vm::{Error, Function, Guard, Result};

/// A field of a library.
#[derive(Clone, Copy)]
enum Member {
    Rust(Function),
    /// Lua's own function of the same name.
    Guarded(Guard),
    Number(f64),
    Text(&'static str),
}

type Members = &'static [(&'static str, Member)];

const LIBRARIES: [(&str, Members); 7] = [
    ("bit", bit::MEMBERS),
    ("cmsgpack", msgpack::MEMBERS),
    ("math", math::MEMBERS),
    ("redis", redis::MEMBERS),
    ("string", string::MEMBERS),
    ("struct", structs::MEMBERS),
    ("table", table::MEMBERS),
];

/// Replaces Lua's globals by read-only ones, and pushes the writable table behind them.
pub(crate) fn install(frame: &mut Frame<'_>) -> Result<()> {
    frame.push_globals()?;
    replace_library(frame, base::MEMBERS)?;
    let globals = frame.top();
    frame.push_globals()?;
    for (name, members) in LIBRARIES {
        frame.push_field(globals + 1, name)?;
        replace_library(frame, members)?;
        read_only::protect(frame)?;
        frame.set_field(globals, name)?;
    }
    json::new(frame)?;
    read_only::protect(frame)?;
    frame.set_field(globals, "cjson")?;

    frame.push_string(b"")?;
    frame.push_field(globals, "string")?;
    read_only::set_fallback(frame)?;
    frame.truncate(globals);

    frame.push_copy(globals)?;
    protect_strictly(frame)?;
    frame.push_copy(-1)?;
    frame.set_field(globals, "_G")?;
    frame.set_globals();
    Ok(())
}

/// Replaces Lua's own library on top, or `nil` if it has none, by a table of `members`.
fn replace_library(frame: &mut Frame<'_>, members: Members) -> Result<()> {
    let original = frame.top();
    frame.push_table()?;
    for &(name, member) in members {
        match member {
            Member::Rust(function) => frame.push_function(function)?,
            Member::Guarded(guard) => {
                frame.push_field(original, name)?;
                frame.guard(guard)?;
            }
            Member::Number(number) => frame.push_number(number)?,
            Member::Text(text) => frame.push_string(text.as_bytes())?,
        }
        frame.set_field(-2, name)?;
    }
    frame.replace(original);
    Ok(())
}

/// Replaces the table on top by a read-only one, in which reading a missing name is an error.
fn protect_strictly(frame: &mut Frame<'_>) -> Result<()> {
    frame.push_function(undefined_global)?;
    read_only::set_fallback(frame)?;
    read_only::protect(frame)
}

fn undefined_global(frame: &mut Frame<'_>) -> Result<usize> {
    let Some(name) = frame.coerce(2)? else {
        return Err(Error::new(
            "Second argument to luaProtectedTableError must be a string or number",
        ));
    };
    Err(Error::new(&format!(
        "Script attempted to access nonexistent global variable '{}'",
        excerpt(&name)
    )))
}

/// Returns the beginning of a script's string, for an error message.
fn excerpt(text: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&text[..text.len().min(256)])
}

/// One of Lua's functions that takes constant time for each argument.
const CONSTANT_COST: Member = Member::Guarded(|_| Ok(()));

/// One of Lua's functions that may read all of its string arguments, usually as numbers.
const LINEAR_COST: Member = Member::Guarded(charge_strings);

fn charge_strings(frame: &mut Frame<'_>) -> Result<()> {
    for index in 1..=frame.argument_count() {
        frame.spend(5 + 2 * frame.string(index).map_or(0, <[u8]>::len))?;
    }
    Ok(())
}

fn return_number(frame: &Frame<'_>, number: f64) -> Result<usize> {
    frame.push_number(number)?;
    Ok(1)
}

fn return_string(frame: &Frame<'_>, bytes: &[u8]) -> Result<usize> {
    frame.push_string(bytes)?;
    Ok(1)
}

fn return_buffer(frame: &Frame<'_>, buffer: Vec<u8>) -> Result<usize> {
    frame.push_buffer(buffer)?;
    Ok(1)
}
