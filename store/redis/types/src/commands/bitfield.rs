//! `BITFIELD`, which treats a string as packed integers.

use std::ops::Range;

use bytes::Bytes;

use super::arguments::{Options, keyword, parse_integer};
use super::bitmaps::{bit, parse_offset, put_bit, read_bytes};
use crate::context::Context;
use crate::failure::{Outcome, ensure, error, syntax_error};
use crate::number;
use crate::reply::Reply;

/// An operation on one integer.
struct Step {
    bits: Range<u64>,
    is_signed: bool,
    action: Action,
    overflow: Overflow,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Get,
    Put(i64),
    Add(i64),
}

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

impl Step {
    fn parse(name: &str, options: &mut Options<'_>, overflow: Overflow) -> Outcome<Step> {
        let (is_signed, width) = match options
            .value()?
            .split_first()
            .map(|(sign, width)| (sign, number::parse(width)))
        {
            Some((b'i', Some(width @ 1..=64))) => (true, width as u64),
            Some((b'u', Some(width @ 1..=63))) => (false, width as u64),
            _ => {
                return Err(error(
                    "Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but i64 is.",
                ));
            }
        };
        let start = match &options.value()?[..] {
            [b'#', index @ ..] => parse_offset(index, width)?,
            word => parse_offset(word, 1)?,
        };
        let action = match name {
            "get" => Action::Get,
            "set" => Action::Put(parse_integer(options.value()?)?),
            _ => Action::Add(parse_integer(options.value()?)?),
        };
        Ok(Step {
            bits: start..start + width,
            is_signed,
            action,
            overflow,
        })
    }

    /// Returns the values that the integer can have.
    fn value_range(&self) -> Range<i128> {
        let size = 1 << (self.bits.end - self.bits.start);
        if self.is_signed {
            -size / 2..size / 2
        } else {
            0..size
        }
    }

    fn wrap(&self, number: i128) -> i64 {
        let Range { start, end } = self.value_range();
        ((number - start).rem_euclid(end - start) + start) as i64
    }

    /// Returns the integer's bits within the bytes that hold it.
    fn local_bits(&self) -> Range<u64> {
        self.bits.start % 8..self.bits.end - self.bits.start / 8 * 8
    }

    fn read(&self, bytes: &[u8]) -> i64 {
        self.wrap(
            self.local_bits()
                .fold(0, |number, at| number << 1 | i128::from(bit(bytes, at))),
        )
    }

    fn apply(&self, bytes: &mut [u8]) -> Reply {
        let (old, domain) = (self.read(bytes), self.value_range());
        let exact = match self.action {
            Action::Get => return Reply::Integer(old),
            Action::Put(number) if self.is_signed => i128::from(number),
            Action::Put(number) => i128::from(number as u64),
            Action::Add(delta) => i128::from(old) + i128::from(delta),
        };
        let new = match self.overflow {
            Overflow::Fail if !domain.contains(&exact) => return Reply::Null,
            Overflow::Saturate => exact.clamp(domain.start, domain.end - 1) as i64,
            _ => self.wrap(exact),
        };
        for (shift, at) in self.local_bits().rev().enumerate() {
            put_bit(bytes, at, (new >> shift & 1) as u8);
        }
        Reply::Integer(if matches!(self.action, Action::Put(_)) {
            old
        } else {
            new
        })
    }
}

pub(super) fn bitfield(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let (mut options, mut overflow, mut steps) = (Options(&words[2..]), Overflow::Wrap, Vec::new());
    while let Some(name) = options.name() {
        cx.meter
            .charge_for_command(size_of::<Step>() + size_of::<Reply>())?;
        match (&*name, options.0.len()) {
            ("get", 2..) | ("set" | "incrby", 3..) => {
                steps.push(Step::parse(&name, &mut options, overflow)?)
            }
            ("overflow", _) => {
                overflow = match &*keyword(options.value()?) {
                    "wrap" => Overflow::Wrap,
                    "sat" => Overflow::Saturate,
                    "fail" => Overflow::Fail,
                    _ => return Err(error("Invalid OVERFLOW type specified")),
                };
            }
            _ => return Err(syntax_error()),
        }
    }
    let writes = steps.iter().filter(|step| step.action != Action::Get);
    let end = writes.map(|step| step.bits.end).max();
    ensure(
        end.is_none() || keyword(&words[0]) == "bitfield",
        "BITFIELD_RO only supports the GET subcommand",
    )?;
    let (key, mut replies) = (cx.key(&words[1])?, Vec::new());
    // Every error arises here, before the first step.
    match end {
        Some(end) => drop(cx.overwrite(key, end.div_ceil(8), &[])?),
        None => drop(cx.string_len(key)?),
    }
    for step in steps {
        let mut bytes = read_bytes(cx, key, &step.bits)?;
        replies.push(step.apply(&mut bytes));
        if step.action != Action::Get {
            cx.overwrite(key, step.bits.start / 8, &bytes)?;
        }
    }
    Ok(Reply::Array(replies))
}
