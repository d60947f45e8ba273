//! Converts between replies and Lua values.

use bytes::Bytes;
use tinykv_types::reply::{Protocol, Reply};

use crate::number;
use crate::vm::Result;
use crate::vm::frame::{Frame, Kind};

/// Maximum nesting of a script's reply. A deeper table becomes an error inside the reply.
const DEPTH_MAX: usize = 128;

/// Pushes the Lua value for a command's reply.
pub(crate) fn push_reply(frame: &mut Frame<'_>, reply: &Reply) -> Result<()> {
    match reply {
        Reply::Integer(integer) => frame.push_number(*integer as f64),
        Reply::Bulk(bytes) => frame.push_string(bytes),
        Reply::Boolean(value) => frame.push_boolean(*value),
        Reply::Null | Reply::NullArray => match frame.session().protocol.get() {
            Protocol::Resp2 => frame.push_boolean(false),
            Protocol::Resp3 => frame.push_nil(),
        },
        Reply::Simple(text) => push_tagged(frame, "ok", text),
        Reply::BigNumber(digits) => push_tagged(frame, "big_number", digits),
        Reply::Error(text) => {
            push_tagged(frame, "err", text)?;
            frame.push_boolean(true)?;
            frame.set_field(-2, "ignore_error_stats_update")
        }
        Reply::Array(items) => {
            frame.push_table()?;
            for (position, item) in (1..).zip(items) {
                push_reply(frame, item)?;
                frame.set_item(-2, position)?;
            }
            Ok(())
        }
        Reply::Set(members) => {
            frame.push_table()?;
            for member in members {
                push_reply(frame, member)?;
                frame.push_boolean(true)?;
                frame.set(-3)?;
            }
            wrap_in_table(frame, "set")
        }
        Reply::Map(pairs) => {
            frame.push_table()?;
            for (key, value) in pairs {
                push_reply(frame, key)?;
                push_reply(frame, value)?;
                frame.set(-3)?;
            }
            wrap_in_table(frame, "map")
        }
        Reply::Double(number) => {
            frame.push_number(*number)?;
            wrap_in_table(frame, "double")
        }
        Reply::Encoded(_) => unreachable!("no command returns an encoded reply"),
        Reply::Verbatim(format, text) => {
            push_tagged(frame, "string", text)?;
            frame.push_string(format)?;
            frame.set_field(-2, "format")?;
            wrap_in_table(frame, "verbatim_string")
        }
    }
}

/// Pushes a table whose only field holds `text`.
pub(crate) fn push_tagged(frame: &mut Frame<'_>, name: &str, text: &[u8]) -> Result<()> {
    frame.push_string(text)?;
    wrap_in_table(frame, name)
}

/// Replaces the top value by a table whose only field holds it.
fn wrap_in_table(frame: &mut Frame<'_>, name: &str) -> Result<()> {
    frame.push_table()?;
    frame.insert(-2);
    frame.set_field(-2, name)
}

/// Pops a value and returns it as a reply, whose memory counts against the limit.
pub(crate) fn pop_reply(frame: &mut Frame<'_>, depth: usize) -> Result<Reply> {
    let index = frame.top();
    frame.hold(size_of::<Reply>())?;
    let reply = match frame.kind(index) {
        Kind::String => Reply::Bulk(Bytes::copy_from_slice(metered_string(frame)?)),
        Kind::Number => Reply::Integer(number::to_signed(frame.number(index)?)),
        Kind::Boolean => match (frame.session().protocol.get(), frame.is_true(index)) {
            (Protocol::Resp3, value) => Reply::Boolean(value),
            (Protocol::Resp2, true) => Reply::Integer(1),
            (Protocol::Resp2, false) => Reply::Null,
        },
        Kind::Table if depth == DEPTH_MAX => Reply::Error("ERR reached lua stack limit".into()),
        Kind::Table => match read_tagged_scalar(frame, index)? {
            Some(reply) => reply,
            None => read_aggregate(frame, index, depth + 1)?,
        },
        _ => Reply::Null,
    };
    frame.truncate(index - 1);
    Ok(reply)
}

fn read_tagged_scalar(frame: &mut Frame<'_>, table: i32) -> Result<Option<Reply>> {
    Ok(Some(if frame.push_field(table, "err")? == Kind::String {
        Reply::Error(error_line(metered_string(frame)?).into())
    } else if frame.push_field(table, "ok")? == Kind::String {
        Reply::Simple(one_line(until_nul(metered_string(frame)?)).into())
    } else if frame.push_field(table, "double")? == Kind::Number {
        Reply::Double(frame.number(-1)?)
    } else if frame.push_field(table, "big_number")? == Kind::String {
        Reply::BigNumber(one_line(metered_string(frame)?).into())
    } else if frame.push_field(table, "verbatim_string")? == Kind::Table
        && frame.push_field(-1, "format")? == Kind::String
        && frame.push_field(-2, "string")? == Kind::String
    {
        let mut format = [b' '; 3];
        let given = frame
            .string(-2)
            .unwrap_or_default()
            .iter()
            .take_while(|&&byte| byte != 0);
        format
            .iter_mut()
            .zip(given)
            .for_each(|(byte, given)| *byte = *given);
        Reply::Verbatim(format, Bytes::copy_from_slice(metered_string(frame)?))
    } else {
        return Ok(None);
    }))
}

fn read_aggregate(frame: &mut Frame<'_>, table: i32, depth: usize) -> Result<Reply> {
    if frame.push_field(table, "map")? == Kind::Table {
        let mut pairs = Vec::new();
        frame.for_each(-1, &mut |frame| {
            frame.push_copy(-2)?;
            pairs.push((pop_reply(frame, depth)?, pop_reply(frame, depth)?));
            Ok(())
        })?;
        pairs.shrink_to_fit();
        return Ok(Reply::Map(pairs));
    }
    let mut items = Vec::new();
    let is_set = frame.push_field(table, "set")? == Kind::Table;
    if is_set {
        frame.for_each(-1, &mut |frame| {
            frame.push_copy(-2)?;
            items.push(pop_reply(frame, depth)?);
            Ok(())
        })?;
    } else {
        while frame.push_item(table, items.len() as i32 + 1)? != Kind::Nil {
            items.push(pop_reply(frame, depth)?);
        }
    }
    items.shrink_to_fit();
    Ok(if is_set {
        Reply::Set(items)
    } else {
        Reply::Array(items)
    })
}

/// Returns the string on top of the stack, after accounting for a copy of it.
fn metered_string<'f>(frame: &'f Frame<'_>) -> Result<&'f [u8]> {
    let text = frame.string(-1).unwrap_or_default();
    frame.hold(text.len())?;
    Ok(text)
}

/// Returns an error's text in a form that cannot break the protocol.
pub(crate) fn error_line(text: &[u8]) -> Vec<u8> {
    let text = until_nul(text);
    let last = text.iter().rposition(|byte| !matches!(byte, b'\r' | b'\n'));
    one_line(&text[..last.map_or(0, |last| last + 1)])
}

/// Returns the part of `text` that C code sees.
pub(crate) fn until_nul(text: &[u8]) -> &[u8] {
    std::ffi::CStr::from_bytes_until_nul(text).map_or(text, |text| text.to_bytes())
}

/// Removes line breaks from both ends.
pub(crate) fn trim_line_breaks(mut text: &[u8]) -> &[u8] {
    while let [b'\r' | b'\n', rest @ ..] | [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }
    text
}

fn one_line(text: &[u8]) -> Vec<u8> {
    text.iter()
        .map(|&byte| {
            if matches!(byte, b'\r' | b'\n') {
                b' '
            } else {
                byte
            }
        })
        .collect()
}
