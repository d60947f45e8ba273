//! `string.find`, `match`, `gmatch` and `gsub`.

use std::ops::Range;

use super::pattern::{Capture, Matcher};
use super::string::absolute_position;
use crate::convert::until_nul;
use crate::vm::frame::{Frame, Kind};
use crate::vm::{Error, Result};

pub(super) fn find(frame: &mut Frame<'_>) -> Result<usize> {
    let (subject, pattern) = (frame.text(1)?, frame.text(2)?);
    let start = start_offset(frame, &subject)?;
    frame.spend(2 * pattern.len())?;
    let is_special = |byte: &u8| b"^$*+?.([%-".contains(byte);
    let (found, captures) = if frame.is_true(4) || !until_nul(&pattern).iter().any(is_special) {
        (find_plain(frame, &subject, &pattern, start)?, Vec::new())
    } else {
        let (mut matcher, end) = matcher_from(frame, &subject, &pattern, start)?;
        (matcher.find(frame, start..end)?, matcher.captures)
    };
    let Some(found) = found else {
        return frame.push_nil().map(|()| 1);
    };
    frame.push_number(found.start as f64 + 1.0)?;
    frame.push_number(found.end as f64)?;
    for capture in &captures {
        push_capture(frame, &subject, capture.clone())?;
    }
    Ok(2 + captures.len())
}

pub(super) fn first_match(frame: &mut Frame<'_>) -> Result<usize> {
    let (subject, pattern) = (frame.text(1)?, frame.text(2)?);
    let start = start_offset(frame, &subject)?;
    let (mut matcher, end) = matcher_from(frame, &subject, &pattern, start)?;
    match matcher.find(frame, start..end)? {
        Some(found) => push_captures(frame, &matcher, &found),
        None => frame.push_nil().map(|()| 1),
    }
}

/// Returns an iterator whose upvalue is an array of the subject, the pattern and the next offset.
pub(super) fn gmatch(frame: &mut Frame<'_>) -> Result<usize> {
    frame.text(1)?;
    frame.text(2)?;
    frame.push_table()?;
    for index in 1..=2 {
        frame.push_copy(index)?;
        frame.set_item(-2, index)?;
    }
    frame.push_closure(next_match)?;
    Ok(1)
}

fn next_match(frame: &mut Frame<'_>) -> Result<usize> {
    frame.truncate(0);
    frame.push_upvalue()?;
    for position in 1..=3 {
        frame.push_item(1, position)?;
    }
    let (subject, pattern, start) = (frame.text(2)?, frame.text(3)?, frame.integer_or(4, 0)?);
    let mut matcher = Matcher::new(frame, &subject, &pattern)?;
    let Some(found) = matcher.find(frame, start as usize..subject.len() + 1)? else {
        return Ok(0);
    };
    frame.push_number(found.end.max(found.start + 1) as f64)?;
    frame.set_item(1, 3)?;
    push_captures(frame, &matcher, &found)
}

pub(super) fn gsub(frame: &mut Frame<'_>) -> Result<usize> {
    let (subject, pattern) = (frame.text(1)?, frame.text(2)?);
    let count_max = frame.integer_or(4, i32::MAX.into())? as i32;
    let template = match frame.kind(3) {
        Kind::String | Kind::Number => Some(frame.text(3)?),
        Kind::Table | Kind::Function => None,
        _ => return Err(Error::argument(3, "string/function/table expected")),
    };
    let (mut matcher, end) = matcher_from(frame, &subject, &pattern, 0)?;
    let (mut out, mut count, mut start, mut copied) = (Vec::new(), 0, 0, 0);
    while count < count_max
        && let Some(found) = matcher.find(frame, start..end)?
    {
        frame.append(&mut out, &subject[copied..found.start])?;
        match &template {
            Some(template) => expand(frame, &matcher, &found, template, &mut out)?,
            None => append_replacement(frame, &matcher, &found, &mut out)?,
        }
        (count, start, copied) = (count + 1, found.end.max(found.start + 1), found.end);
    }
    frame.append(&mut out, &subject[copied..])?;
    frame.push_buffer(out)?;
    frame.push_number(count.into())?;
    Ok(2)
}

/// Appends a replacement string, with captures in place of `%0` to `%9`.
fn expand(
    frame: &Frame<'_>,
    matcher: &Matcher<'_>,
    found: &Range<usize>,
    mut template: &[u8],
    out: &mut Vec<u8>,
) -> Result<()> {
    frame.spend(template.len())?;
    while let Some(percent) = template.iter().position(|&byte| byte == b'%') {
        frame.append(out, &template[..percent])?;
        match template.get(percent + 1).copied().unwrap_or(0) {
            b'0' => frame.append(out, &matcher.subject[found.clone()]),
            digit @ b'1'..=b'9' => match capture(matcher, found, usize::from(digit - b'1'))? {
                Capture::Text(range) => frame.append(out, &matcher.subject[range]),
                Capture::Position(at) => frame.append(out, (at + 1).to_string().as_bytes()),
            },
            byte => frame.append(out, &[byte]),
        }?;
        template = template.get(percent + 2..).unwrap_or_default();
    }
    frame.append(out, template)
}

/// Appends the replacement that the third argument, a table or a function, gives.
fn append_replacement(
    frame: &mut Frame<'_>,
    matcher: &Matcher<'_>,
    found: &Range<usize>,
    out: &mut Vec<u8>,
) -> Result<()> {
    if frame.kind(3) == Kind::Table {
        push_capture(frame, matcher.subject, capture(matcher, found, 0)?)?;
        frame.index(3)?;
    } else {
        frame.push_copy(3)?;
        let count = push_captures(frame, matcher, found)?;
        frame.call(count as i32, Some(1))?;
    }
    match frame.coerce(-1)? {
        Some(text) => frame.append(out, &text)?,
        None if !frame.is_true(-1) => frame.append(out, &matcher.subject[found.clone()])?,
        None => {
            return Err(Error::new(&format!(
                "invalid replacement value (a {})",
                frame.kind(-1).name()
            )));
        }
    }
    frame.pop();
    Ok(())
}

fn start_offset(frame: &Frame<'_>, subject: &[u8]) -> Result<usize> {
    Ok(absolute_position(frame.integer_or(3, 1)?, subject.len())
        .saturating_sub(1)
        .min(subject.len()))
}

/// Returns a matcher, and the offset before which a match must begin.
fn matcher_from<'a>(
    frame: &Frame<'_>,
    subject: &'a [u8],
    pattern: &'a [u8],
    start: usize,
) -> Result<(Matcher<'a>, usize)> {
    let (pattern, last) = match pattern {
        [b'^', rest @ ..] => (rest, start),
        _ => (pattern, subject.len()),
    };
    Ok((Matcher::new(frame, subject, pattern)?, last + 1))
}

fn find_plain(
    frame: &Frame<'_>,
    subject: &[u8],
    needle: &[u8],
    mut at: usize,
) -> Result<Option<Range<usize>>> {
    let Some(first) = needle.first() else {
        return Ok(Some(at..at));
    };
    while let Some(skipped) = subject[at..].iter().position(|byte| byte == first) {
        at += skipped;
        let pairs = subject[at..].iter().zip(needle);
        let common = pairs.take_while(|(left, right)| left == right).count();
        frame.spend(4 + skipped + common)?;
        if common == needle.len() {
            return Ok(Some(at..at + common));
        }
        at += 1;
    }
    frame.spend(subject.len() - at)?;
    Ok(None)
}

/// Returns a capture. If the pattern has none, the whole match is the first.
fn capture(matcher: &Matcher<'_>, found: &Range<usize>, index: usize) -> Result<Capture> {
    match matcher.captures.get(index) {
        Some(capture) => Ok(capture.clone()),
        None if index == 0 => Ok(Capture::Text(found.clone())),
        None => Err(Error::new("invalid capture index")),
    }
}

fn push_captures(frame: &Frame<'_>, matcher: &Matcher<'_>, found: &Range<usize>) -> Result<usize> {
    let count = matcher.captures.len().max(1);
    for index in 0..count {
        push_capture(frame, matcher.subject, capture(matcher, found, index)?)?;
    }
    Ok(count)
}

fn push_capture(frame: &Frame<'_>, subject: &[u8], capture: Capture) -> Result<()> {
    match capture {
        Capture::Text(range) => frame.push_string(&subject[range]),
        Capture::Position(at) => frame.push_number(at as f64 + 1.0),
    }
}
