//! The library `string`.

use super::Member::{Guarded, Rust};
use super::{CONSTANT_COST, LINEAR_COST, Members, format, return_buffer, return_string, search};
use crate::vm::Result;
use crate::vm::frame::Frame;

pub(super) const MEMBERS: Members = &[
    ("byte", Guarded(byte)),
    ("char", LINEAR_COST),
    ("find", Rust(search::find)),
    ("format", Rust(format::format)),
    ("gfind", Rust(search::gmatch)),
    ("gmatch", Rust(search::gmatch)),
    ("gsub", Rust(search::gsub)),
    ("len", CONSTANT_COST),
    (
        "lower",
        Rust(|frame| transform(frame, <[u8]>::make_ascii_lowercase)),
    ),
    ("match", Rust(search::first_match)),
    ("rep", Rust(repeat)),
    ("reverse", Rust(|frame| transform(frame, <[u8]>::reverse))),
    ("sub", Rust(substring)),
    (
        "upper",
        Rust(|frame| transform(frame, <[u8]>::make_ascii_uppercase)),
    ),
];

/// Converts a position that counts from the end if it is negative to one that counts from 1.
pub(super) fn absolute_position(position: i64, length: usize) -> usize {
    if position < 0 {
        (position + length as i64 + 1).max(0) as usize
    } else {
        position as usize
    }
}

fn slice(text: &[u8], first: i64, last: i64) -> &[u8] {
    let start = absolute_position(first, text.len()).saturating_sub(1);
    text.get(start..absolute_position(last, text.len()).min(text.len()))
        .unwrap_or_default()
}

fn byte(frame: &mut Frame<'_>) -> Result<()> {
    let text = frame.text(1)?;
    let first = frame.integer_or(2, 1)?;
    frame.spend(4 * slice(&text, first, frame.integer_or(3, first)?).len())
}

fn substring(frame: &mut Frame<'_>) -> Result<usize> {
    return_string(
        frame,
        slice(&frame.text(1)?, frame.integer(2)?, frame.integer_or(3, -1)?),
    )
}

fn repeat(frame: &mut Frame<'_>) -> Result<usize> {
    let text = frame.text(1)?;
    let count = frame.integer(2)?.max(0) as usize;
    frame.hold(text.len().saturating_mul(count))?;
    return_buffer(frame, text.repeat(count))
}

fn transform(frame: &Frame<'_>, change: fn(&mut [u8])) -> Result<usize> {
    let mut out = Vec::new();
    frame.append(&mut out, &frame.text(1)?)?;
    frame.spend(out.len() / 2)?;
    change(&mut out);
    return_buffer(frame, out)
}
