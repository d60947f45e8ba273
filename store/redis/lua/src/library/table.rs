//! The library `table`.

use super::Member::{Guarded, Rust};
use super::read_only::{guard_read, guard_write};
use super::{CONSTANT_COST, Members, return_buffer, return_number};
use crate::vm::frame::{Frame, Kind};
use crate::vm::{Error, Result};

/// The work of moving an element by one position.
const SHIFT_WORK: usize = 8;

/// The largest length that Lua's own functions get, since they add positions without checking for
/// overflow. Only a table with holes can be longer.
const LENGTH_MAX: i32 = 1 << 29;

pub(super) const MEMBERS: Members = &[
    ("concat", Rust(concat)),
    // These two and `sort` call a function for each element, which is charged.
    ("foreach", Guarded(guard_read)),
    ("foreachi", Guarded(|frame| length(frame).map(drop))),
    ("getn", CONSTANT_COST),
    ("insert", Guarded(insert)),
    ("maxn", Rust(largest_key)),
    ("remove", Guarded(remove)),
    ("setn", CONSTANT_COST),
    ("sort", Guarded(sort)),
];

/// Returns the number of entries of the table on top, and its largest key if all are positive integers.
pub(super) fn measure_table(frame: &mut Frame<'_>) -> Result<(i32, Option<i32>)> {
    let (mut count, mut largest) = (0, Some(0));
    frame.for_each(-1, &mut |frame| {
        let key = if frame.kind(-2) == Kind::Number {
            frame.number(-2)?
        } else {
            0.0
        };
        let is_position = key >= 1.0 && key.floor() == key;
        largest = largest
            .filter(|_| is_position)
            .map(|largest| (key as i32).max(largest));
        count += 1;
        Ok(())
    })?;
    Ok((count, largest))
}

fn concat(frame: &mut Frame<'_>) -> Result<usize> {
    let separator = if frame.is_absent(2) {
        b"".into()
    } else {
        frame.text(2)?
    };
    frame.require(1, Kind::Table)?;
    let first = frame.integer_or(3, 1)? as i32;
    let last = frame.integer_or(4, frame.length(1).into())? as i32;
    let mut out = Vec::new();
    for position in first..=last {
        let kind = frame.push_item(1, position)?.name();
        let Some(text) = frame.coerce(-1)? else {
            return Err(Error::new(&format!(
                "invalid value ({kind}) at index {position} in table for 'concat'"
            )));
        };
        frame.append(&mut out, &text)?;
        if position < last {
            frame.append(&mut out, &separator)?;
        }
        frame.pop();
    }
    return_buffer(frame, out)
}

fn largest_key(frame: &mut Frame<'_>) -> Result<usize> {
    frame.require(1, Kind::Table)?;
    let mut largest = 0.0_f64;
    frame.for_each(1, &mut |frame| {
        if frame.kind(-2) == Kind::Number {
            largest = largest.max(frame.number(-2)?);
        }
        Ok(())
    })?;
    return_number(frame, largest)
}

fn insert(frame: &mut Frame<'_>) -> Result<()> {
    guard_write(frame)?;
    let length = length(frame)?;
    if frame.argument_count() != 3 {
        return Ok(());
    }
    let position = frame.integer(2)? as i32;
    if position < -LENGTH_MAX {
        return Err(Error::argument(2, "position out of bounds"));
    }
    frame.spend(SHIFT_WORK * (length + 1 - position).max(0) as usize)
}

fn remove(frame: &mut Frame<'_>) -> Result<()> {
    let length = length(frame)?;
    let position = frame.integer_or(2, length.into())? as i32;
    let shifted = if (1..length).contains(&position) {
        length - position
    } else {
        0
    };
    frame.spend(SHIFT_WORK * shifted as usize)
}

/// Supplies a comparison that is charged, since the number of comparisons can be quadratic.
fn sort(frame: &mut Frame<'_>) -> Result<()> {
    length(frame)?;
    if frame.is_absent(2) {
        frame.truncate(1);
        frame.push_less_than()?;
        frame.guard(|frame| {
            let length = |index| frame.string(index).map_or(0, <[u8]>::len);
            frame.spend(length(1).min(length(2)) / 4)
        })?;
    }
    Ok(())
}

fn length(frame: &Frame<'_>) -> Result<i32> {
    frame.require(1, Kind::Table)?;
    match frame.length(1) {
        length @ 0..=LENGTH_MAX => Ok(length),
        _ => Err(Error::argument(1, "array too big")),
    }
}
