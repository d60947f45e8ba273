//! Loads a library of functions. Its code sees only `redis`, with `register_function` and no commands.
//! The functions later see the globals of a script.

use bytes::Bytes;
use tinykv_types::functions::{FLAGS, Function, check_name};

use super::protect_strictly;
use super::redis::{self, throw};
use crate::SCRIPT_BYTES_MAX;
use crate::vm::frame::{Frame, Kind};
use crate::vm::{Error, Result};

/// The beginnings of the names in a script's `redis` that are also there during the load.
const AVAILABLE: [&str; 3] = ["log", "LOG_", "REDIS_VERSION"];

/// Gives the code that is compiled next the globals of a load. A script's globals must be on top. Pushes
/// the table of callbacks by lowercase name, and the writable table behind the new globals.
pub(crate) fn begin(frame: &mut Frame<'_>) -> Result<()> {
    let globals = frame.top();
    let (callbacks, scope, api) = (globals + 1, globals + 2, globals + 3);
    (callbacks..=api).try_for_each(|_| frame.push_table())?;
    frame.push_field(globals, "redis")?;
    for (name, _) in redis::MEMBERS {
        if AVAILABLE.iter().any(|start| name.starts_with(start)) {
            frame.push_string(name.as_bytes())?;
            frame.index(api + 1)?;
            frame.set_field(api, name)?;
        }
    }
    frame.pop();
    frame.push_copy(callbacks)?;
    frame.push_closure(register)?;
    frame.set_field(api, "register_function")?;
    protect_strictly(frame)?;
    frame.set_field(scope, "redis")?;
    frame.push_copy(scope)?;
    protect_strictly(frame)?;
    frame.set_globals();
    Ok(())
}

/// Runs the code that was compiled after [`begin`], and returns its functions. Leaves the callbacks on top.
pub(crate) fn finish(frame: &mut Frame<'_>) -> Result<Vec<Function>> {
    frame
        .session()
        .registration_room
        .set(Some(SCRIPT_BYTES_MAX));
    frame.call(0, Some(0))?;
    let scope = frame.top();
    frame.for_each(scope - 2, &mut |frame| {
        frame.push_copy(-2)?;
        frame.insert(-2);
        frame.set(scope)
    })?;
    frame.pop();
    Ok(frame.session().registered.take())
}

fn register(frame: &mut Frame<'_>) -> Result<usize> {
    let Some(room) = frame.session().registration_room.get() else {
        return Err(throw(
            frame,
            "redis.register_function can only be called on FUNCTION LOAD command",
        ));
    };
    let function = match frame.argument_count() {
        1 => read_named_arguments(frame)?,
        2 => {
            let name = read_text(frame, 1, "first argument")?;
            require(frame, Kind::Function, "second argument", "a function")?;
            Function {
                name,
                ..Function::default()
            }
        }
        _ => {
            return Err(throw(
                frame,
                "wrong number of arguments to redis.register_function",
            ));
        }
    };
    check_name(&function.name).map_err(|message| throw(frame, message))?;
    let Some(room) = room.checked_sub(function.size()) else {
        return Err(throw(
            frame,
            "the names and descriptions of the functions take more than 1 MiB",
        ));
    };
    let key = String::from_utf8_lossy(&function.name).to_ascii_lowercase();
    frame.push_upvalue()?;
    if frame.push_field(3, &key)? != Kind::Nil {
        return Err(throw(frame, "Function already exists in the library"));
    }
    frame.push_copy(2)?;
    frame.set_field(3, &key)?;
    frame.session().registration_room.set(Some(room));
    frame.session().registered.borrow_mut().push(function);
    Ok(0)
}

/// Reads the table that is the only argument, and pushes its callback.
fn read_named_arguments(frame: &mut Frame<'_>) -> Result<Function> {
    if frame.kind(1) != Kind::Table {
        return Err(throw(
            frame,
            "calling redis.register_function with a single argument is only applicable to Lua \
             table (representing named arguments).",
        ));
    }
    let (mut name, mut description, mut flags) = (None, None, 0);
    frame.push_nil()?;
    frame.for_each(1, &mut |frame| {
        match read_keyword(frame, -2)?.as_deref() {
            Some(b"function_name") => {
                name = Some(read_text(frame, -1, "function_name argument given")?)
            }
            Some(b"description") => {
                description = Some(read_text(frame, -1, "description argument given")?)
            }
            Some(b"flags") => flags = read_flags(frame)?,
            Some(b"callback") => {
                require(
                    frame,
                    Kind::Function,
                    "callback argument given",
                    "a function",
                )?;
                frame.replace(2);
            }
            Some(_) => {
                return Err(throw(
                    frame,
                    "unknown argument given to redis.register_function",
                ));
            }
            None => {
                return Err(throw(
                    frame,
                    "named argument key given to redis.register_function is not a string",
                ));
            }
        }
        Ok(())
    })?;
    let missing = match (name, frame.kind(2)) {
        (Some(name), Kind::Function) => {
            return Ok(Function {
                name,
                description,
                flags,
            });
        }
        (None, _) => "function name",
        (Some(_), _) => "callback",
    };
    Err(throw(
        frame,
        &format!("redis.register_function must get a {missing} argument"),
    ))
}

/// Reads the list of flags on top.
fn read_flags(frame: &mut Frame<'_>) -> Result<u8> {
    require(
        frame,
        Kind::Table,
        "flags argument",
        "a table representing function flags",
    )?;
    let (mut flags, mut position) = (0, 1);
    while frame.push_item(-1, position)? != Kind::Nil {
        let name = read_keyword(frame, -1)?.unwrap_or_default();
        let bit = FLAGS.iter().position(|flag| flag.as_bytes() == name);
        flags |= 1 << bit.ok_or_else(|| throw(frame, "unknown flag given"))?;
        position += 1;
        frame.pop();
    }
    Ok(flags)
}

/// Returns the beginning of a string or a number, in lowercase.
fn read_keyword(frame: &Frame<'_>, index: i32) -> Result<Option<Vec<u8>>> {
    let text = frame.coerce(index)?;
    Ok(text.map(|text| super::excerpt(&text).to_ascii_lowercase().into_bytes()))
}

fn read_text(frame: &mut Frame<'_>, index: i32, subject: &str) -> Result<Bytes> {
    frame.hold(frame.string(index).map_or(0, <[u8]>::len))?;
    let text = frame.coerce(index)?.map(|it| Bytes::from(it.into_owned()));
    text.ok_or_else(|| wrong_argument(frame, subject, "a string"))
}

/// Checks the type of the value on top.
fn require(frame: &mut Frame<'_>, kind: Kind, subject: &str, expected: &str) -> Result<()> {
    if frame.kind(-1) == kind {
        Ok(())
    } else {
        Err(wrong_argument(frame, subject, expected))
    }
}

fn wrong_argument(frame: &mut Frame<'_>, subject: &str, expected: &str) -> Error {
    throw(
        frame,
        &format!("{subject} to redis.register_function must be {expected}"),
    )
}
