//! Commands on the bits of strings. Bit 0 is the highest bit of the first byte.

use std::ops::Range;

use bytes::Bytes;

use super::arguments::{integer_at_least, keyword, parse_integer};
use super::strings::{self, resolve_byte_range};
use crate::context::Context;
use crate::failure::{Outcome, SYNTAX, ensure, error, syntax_error};
use crate::reply::Reply;
use crate::state::Key;

const BAD_OFFSET: &str = "bit offset is not an integer or out of range";

/// A range of a string's bits, with the bytes that hold them.
struct BitRange {
    bits: Range<u64>,
    bytes: Bytes,
}

/// Parses an offset in units of `width` bits, and returns it in bits.
pub(super) fn parse_offset(word: &[u8], width: u64) -> Outcome<u64> {
    let offset = integer_at_least(word, 0, BAD_OFFSET)?.saturating_mul(width);
    ensure(offset <= u32::MAX.into(), BAD_OFFSET)?;
    Ok(offset)
}

pub(super) fn bit(bytes: &[u8], offset: u64) -> u8 {
    bytes[(offset / 8) as usize] >> (7 - offset % 8) & 1
}

pub(super) fn put_bit(bytes: &mut [u8], offset: u64, new: u8) {
    bytes[(offset / 8) as usize] ^= (bit(bytes, offset) ^ new) << (7 - offset % 8);
}

/// Returns a copy of the bytes that hold a short range of bits. Those after the end are 0.
pub(super) fn read_bytes(cx: &mut Context<'_>, key: Key, bits: &Range<u64>) -> Outcome<Vec<u8>> {
    let (start, end) = (bits.start / 8, bits.end.div_ceil(8));
    let mut bytes = cx.substring(key, start..end)?.to_vec();
    bytes.resize((end - start) as usize, 0);
    Ok(bytes)
}

pub(super) fn getbit(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let offset = parse_offset(&words[2], 1)?;
    let key = cx.key(&words[1])?;
    let byte = read_bytes(cx, key, &(offset..offset + 1))?;
    Ok(Reply::Integer(bit(&byte, offset % 8).into()))
}

pub(super) fn setbit(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let offset = parse_offset(&words[2], 1)?;
    let [digit @ (b'0' | b'1')] = words[3][..] else {
        return Err(error("bit is not an integer or out of range"));
    };
    let key = cx.key(&words[1])?;
    let mut byte = read_bytes(cx, key, &(offset..offset + 1))?;
    let old = bit(&byte, offset % 8);
    put_bit(&mut byte, offset % 8, digit - b'0');
    cx.overwrite(key, offset / 8, &byte)?;
    Ok(Reply::Integer(old.into()))
}

pub(super) fn bitcount(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let key = cx.key(&words[1])?;
    let Some(len) = cx.string_len(key)? else {
        return Ok(Reply::Integer(0));
    };
    let (first, last) = match words.len() {
        2 => (0, -1),
        4 | 5 => (parse_integer(&words[2])?, parse_integer(&words[3])?),
        _ => return Err(syntax_error()),
    };
    if last < first && first < 0 {
        return Ok(Reply::Integer(0));
    }
    let unit = parse_unit_bits(words.get(4))?;
    let range = BitRange::read(cx, key, len, first, last, unit)?;
    Ok(Reply::count(range.count_ones()))
}

pub(super) fn bitpos(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let wanted @ 0..=1 = parse_integer(&words[2])? else {
        return Err(error("The bit argument must be 1 or 0."));
    };
    let key = cx.key(&words[1])?;
    let Some(len) = cx.string_len(key)? else {
        return Ok(Reply::Integer(-wanted));
    };
    ensure(words.len() <= 6, SYNTAX)?;
    let index = |at: usize, default| {
        words
            .get(at)
            .map_or(Ok(default), |word| parse_integer(word))
    };
    let (first, unit, last) = (index(3, 0)?, parse_unit_bits(words.get(5))?, index(4, -1)?);
    let range = BitRange::read(cx, key, len, first, last, unit)?;
    if let Some(offset) = range.position(wanted == 1) {
        return Ok(Reply::count(offset));
    }
    // A range without an end continues with zeros.
    Ok(Reply::Integer(
        if wanted == 0 && words.len() < 5 && !range.bytes.is_empty() {
            len as i64 * 8
        } else {
            -1
        },
    ))
}

pub(super) fn bitop(cx: &mut Context<'_>, words: &[Bytes]) -> Outcome {
    let operation: fn(u8, u8) -> u8 = match &*keyword(&words[1]) {
        "and" => |left, right| left & right,
        "or" => |left, right| left | right,
        "xor" => |left, right| left ^ right,
        "not" if words.len() == 4 => |_, right| !right,
        "not" => return Err(error("BITOP NOT must be called with a single source key.")),
        _ => return Err(syntax_error()),
    };
    let mut inputs = Vec::new();
    for word in &words[3..] {
        inputs.push(strings::read(cx, word)?);
    }
    let len = inputs.iter().map(Bytes::len).max().unwrap_or(0);
    cx.meter.charge_for_command(len)?;
    cx.meter.spend(2 * len as u64 * inputs.len() as u64)?;
    let mut result = vec![
        if keyword(&words[1]) == "and" {
            u8::MAX
        } else {
            0
        };
        len
    ];
    for input in inputs {
        for (at, byte) in result.iter_mut().enumerate() {
            *byte = operation(*byte, input.get(at).copied().unwrap_or(0));
        }
    }
    let key = cx.key(&words[2])?;
    cx.delete(key)?;
    if len > 0 {
        cx.set_string(key, result.into(), None)?;
    }
    Ok(Reply::count(len as u64))
}

/// Parses the unit of a range, and returns its bits.
fn parse_unit_bits(word: Option<&Bytes>) -> Outcome<u64> {
    match word.map(|word| keyword(word)).as_deref() {
        None | Some("byte") => Ok(8),
        Some("bit") => Ok(1),
        Some(_) => Err(syntax_error()),
    }
}

impl BitRange {
    fn read(
        cx: &mut Context<'_>,
        key: Key,
        len: u64,
        first: i64,
        last: i64,
        unit: u64,
    ) -> Outcome<BitRange> {
        let range = resolve_byte_range(first, last, len * 8 / unit);
        let bits = range.start * unit..range.end * unit;
        let bytes = cx.substring(key, bits.start / 8..bits.end.div_ceil(8))?;
        cx.meter.charge_pass(bytes.len())?;
        Ok(BitRange { bits, bytes })
    }

    fn count_ones(&self) -> u64 {
        let (words, rest) = self.bytes.as_chunks();
        let in_words = words.iter().map(|it| u64::from_ne_bytes(*it).count_ones());
        let counts = in_words.chain(rest.iter().map(|it| it.count_ones()));
        let Range { start, end } = self.relative_bits();
        let outside = (0..start).chain(end..8 * self.bytes.len() as u64);
        counts.map(u64::from).sum::<u64>()
            - outside.filter(|at| bit(&self.bytes, *at) == 1).count() as u64
    }

    /// Returns the offset of the first bit with this value.
    fn position(&self, is_set: bool) -> Option<u64> {
        let (bits, skipped) = (self.relative_bits(), [if is_set { 0 } else { u8::MAX }; 8]);
        let (words, _) = self.bytes.as_chunks();
        let candidates = (0..=words.len()).filter(|at| words.get(*at) != Some(&skipped));
        let found = candidates
            .flat_map(|at| 64 * at as u64..64 * (at as u64 + 1))
            .find(|at| bits.contains(at) && bit(&self.bytes, *at) == u8::from(is_set))?;
        Some(self.bits.start + found - bits.start)
    }

    /// Returns the range as offsets into `bytes`.
    fn relative_bits(&self) -> Range<u64> {
        let start = self.bits.start % 8;
        start..start + self.bits.end - self.bits.start
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_and_positions_equal_those_of_single_bits_in_all_ranges() {
        let string = Bytes::from([&[0x90][..], &[0; 17], &[0x0b], &[0xff; 17], &[0xe5]].concat());
        let len = 8 * string.len() as u64;
        for bits in (0..len).flat_map(|start| (start..=len).map(move |end| start..end)) {
            let bytes = string.slice(bits.start as usize / 8..bits.end.div_ceil(8) as usize);
            let range = BitRange { bits, bytes };
            let (ones, zeros): (Vec<_>, Vec<_>) =
                range.bits.clone().partition(|at| bit(&string, *at) == 1);
            assert_eq!(range.count_ones(), ones.len() as u64);
            assert_eq!(range.position(true), ones.first().copied());
            assert_eq!(range.position(false), zeros.first().copied());
        }
    }
}
