//! The library `bit`: operations on 32-bit integers.

use super::Member::Rust;
use super::{Members, return_number, return_string};
use crate::vm::Result;
use crate::vm::frame::Frame;

pub(super) const MEMBERS: Members = &[
    (
        "arshift",
        Rust(|frame| shift(frame, |bits, count| (bits as i32 >> count) as u32)),
    ),
    (
        "band",
        Rust(|frame| fold(frame, |left, right| left & right)),
    ),
    (
        "bnot",
        Rust(|frame| return_bits(frame, !bits_argument(frame, 1)?)),
    ),
    ("bor", Rust(|frame| fold(frame, |left, right| left | right))),
    (
        "bswap",
        Rust(|frame| return_bits(frame, bits_argument(frame, 1)?.swap_bytes())),
    ),
    (
        "bxor",
        Rust(|frame| fold(frame, |left, right| left ^ right)),
    ),
    ("lshift", Rust(|frame| shift(frame, u32::wrapping_shl))),
    ("rol", Rust(|frame| shift(frame, u32::rotate_left))),
    ("ror", Rust(|frame| shift(frame, u32::rotate_right))),
    ("rshift", Rust(|frame| shift(frame, u32::wrapping_shr))),
    (
        "tobit",
        Rust(|frame| return_bits(frame, bits_argument(frame, 1)?)),
    ),
    ("tohex", Rust(to_hex)),
];

fn fold(frame: &Frame<'_>, operation: fn(u32, u32) -> u32) -> Result<usize> {
    let mut result = bits_argument(frame, 1)?;
    for index in (2..=frame.argument_count()).rev() {
        result = operation(result, bits_argument(frame, index)?);
    }
    return_bits(frame, result)
}

fn shift(frame: &Frame<'_>, operation: fn(u32, u32) -> u32) -> Result<usize> {
    return_bits(
        frame,
        operation(bits_argument(frame, 1)?, bits_argument(frame, 2)? % 32),
    )
}

fn to_hex(frame: &mut Frame<'_>) -> Result<usize> {
    let value = bits_argument(frame, 1)?;
    let digits = if frame.argument_count() < 2 {
        8
    } else {
        bits_argument(frame, 2)? as i32
    };
    let text = if digits < 0 {
        format!("{value:08X}")
    } else {
        format!("{value:08x}")
    };
    return_string(
        frame,
        &text.as_bytes()[8 - digits.unsigned_abs().min(8) as usize..],
    )
}

fn bits_argument(frame: &Frame<'_>, index: i32) -> Result<u32> {
    // The addition rounds the number and moves its integer part to the lowest bits.
    Ok((frame.number(index)? + (3_u64 << 51) as f64).to_bits() as u32)
}

fn return_bits(frame: &Frame<'_>, bits: u32) -> Result<usize> {
    return_number(frame, f64::from(bits as i32))
}
