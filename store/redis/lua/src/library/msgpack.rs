//! The library `cmsgpack`. As in Redis, it has no binary or extension types.

use super::Member::{Rust, Text};
use super::{Members, return_buffer};
use crate::number;
use crate::vm::frame::{Frame, Kind};
use crate::vm::{Error, Result};

/// The depth at which a table is packed as `nil`.
const PACK_DEPTH_MAX: usize = 16;

/// Maximum nesting of the input.
const UNPACK_DEPTH_MAX: usize = 1_000;

pub(super) const MEMBERS: Members = &[
    ("_NAME", Text("cmsgpack")),
    ("_VERSION", Text("lua-cmsgpack 0.4.0")),
    ("pack", Rust(pack)),
    ("unpack", Rust(|frame| unpack(frame, 0, 0))),
    (
        "unpack_one",
        Rust(|frame| unpack(frame, 1, frame.integer_or(2, 0)? as i32)),
    ),
    (
        "unpack_limit",
        Rust(|frame| {
            unpack(
                frame,
                frame.integer(2)? as i32,
                frame.integer_or(3, 0)? as i32,
            )
        }),
    ),
];

/// The start of an encoded value.
enum Head {
    /// A value without parts, which is already on the stack.
    Scalar,
    Array(u64),
    Map(u64),
}

fn pack(frame: &mut Frame<'_>) -> Result<usize> {
    if frame.argument_count() == 0 {
        return Err(Error::argument(0, "MessagePack pack needs input."));
    }
    let mut out = Vec::new();
    for index in 1..=frame.argument_count() {
        frame.push_copy(index)?;
        encode(frame, 0, &mut out)?;
    }
    return_buffer(frame, out)
}

/// Pops a value and appends its encoding.
fn encode(frame: &mut Frame<'_>, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    match frame.kind(-1) {
        Kind::Boolean => frame.append(out, &[0xc2 + u8::from(frame.is_true(-1))])?,
        Kind::Number => {
            let (tag, size, bits) = number_head(frame.number(-1)?);
            write_head(frame, tag, size, bits, out)?;
        }
        Kind::String => {
            let text = frame.string(-1).unwrap_or_default();
            let (tag, size) = match text.len() {
                length @ 0..32 => (0xa0 | length as u8, 0),
                32..0x100 => (0xd9, 1),
                0x100..0x1_0000 => (0xda, 2),
                _ => (0xdb, 4),
            };
            write_head(frame, tag, size, text.len() as u64, out)?;
            frame.append(out, text)?;
        }
        Kind::Table if depth < PACK_DEPTH_MAX => encode_table(frame, depth + 1, out)?,
        _ => frame.append(out, &[0xc0])?,
    }
    frame.pop();
    Ok(())
}

/// Returns the tag, the size and the bits of a number's shortest encoding.
fn number_head(value: f64) -> (u8, usize, u64) {
    let integer = number::to_signed(value);
    if integer as f64 != value {
        let single = value as f32;
        return if f64::from(single) == value {
            (0xca, 4, single.to_bits().into())
        } else {
            (0xcb, 8, value.to_bits())
        };
    }
    let (tag, size) = match integer {
        -32..0x80 => (integer as u8, 0),
        0x80..0x100 => (0xcc, 1),
        0x100..0x1_0000 => (0xcd, 2),
        0x1_0000..0x1_0000_0000 => (0xce, 4),
        0x1_0000_0000.. => (0xcf, 8),
        -0x80..-32 => (0xd0, 1),
        -0x8000..-0x80 => (0xd1, 2),
        -0x8000_0000..-0x8000 => (0xd2, 4),
        _ => (0xd3, 8),
    };
    (tag, size, integer as u64)
}

fn encode_table(frame: &mut Frame<'_>, depth: usize, out: &mut Vec<u8>) -> Result<()> {
    let (count, largest) = super::table::measure_table(frame)?;
    let is_array = largest == Some(count);
    let (short, long) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
    let (tag, size) = match count {
        0..16 => (short | count as u8, 0),
        16..0x1_0000 => (long, 2),
        _ => (long + 1, 4),
    };
    write_head(frame, tag, size, count as u64, out)?;
    if !is_array {
        return frame.for_each(-1, &mut |frame| {
            frame.push_copy(-2)?;
            encode(frame, depth, out)?;
            encode(frame, depth, out)
        });
    }
    for position in 1..=count {
        frame.push_item(-1, position)?;
        encode(frame, depth, out)?;
    }
    Ok(())
}

fn write_head(frame: &Frame<'_>, tag: u8, size: usize, bits: u64, out: &mut Vec<u8>) -> Result<()> {
    frame.append(out, &[tag])?;
    frame.append(out, &bits.to_be_bytes()[8 - size..])
}

/// Returns the next offset and up to `limit` values. If both numbers are 0, returns just all values.
fn unpack(frame: &mut Frame<'_>, limit: i32, offset: i32) -> Result<usize> {
    let data = frame.text(1)?;
    let length = data.len();
    if limit < 0 || offset < 0 {
        // Redis prints the length in place of the limit.
        return Err(Error::new(&format!(
            "Invalid request to unpack with offset of {offset} and limit of {length}."
        )));
    }
    let Some(mut rest) = data.get(offset as usize..) else {
        return Err(Error::new(&format!(
            "Start offset {offset} greater than input length {length}."
        )));
    };
    let takes_all = limit == 0 && offset == 0;
    frame.truncate(1);
    while !rest.is_empty() && (takes_all || frame.top() <= limit) {
        decode(frame, &mut rest, 0)?;
    }
    if !takes_all {
        frame.push_number(if rest.is_empty() {
            -1.0
        } else {
            (length - rest.len()) as f64
        })?;
        frame.insert(2);
    }
    Ok(frame.top() as usize - 1)
}

fn decode(frame: &mut Frame<'_>, rest: &mut &[u8], depth: usize) -> Result<()> {
    match read_head(frame, rest)? {
        Head::Scalar => {}
        _ if depth == UNPACK_DEPTH_MAX => {
            return Err(Error::new("Input is nested more than 1000 levels deep."));
        }
        Head::Array(count) => {
            frame.push_table()?;
            for position in 1..=count {
                decode(frame, rest, depth + 1)?;
                frame.set_item(-2, position as i32)?;
            }
        }
        Head::Map(count) => {
            frame.push_table()?;
            for _ in 0..count {
                decode(frame, rest, depth + 1)?;
                decode(frame, rest, depth + 1)?;
                frame.set(-3)?;
            }
        }
    }
    Ok(())
}

fn read_head(frame: &Frame<'_>, rest: &mut &[u8]) -> Result<Head> {
    let tag = take(rest, 1)?[0];
    match tag {
        0x00..=0x7f | 0xe0..=0xff => frame.push_number((tag as i8).into()),
        0x80..=0x8f => return Ok(Head::Map((tag & 0x0f).into())),
        0x90..=0x9f => return Ok(Head::Array((tag & 0x0f).into())),
        0xa0..=0xbf => frame.push_string(take(rest, (tag & 0x1f).into())?),
        0xc0 => frame.push_nil(),
        0xc2 | 0xc3 => frame.push_boolean(tag == 0xc3),
        0xca => frame.push_number(f32::from_bits(take_bits(rest, 4)? as u32).into()),
        0xcb => frame.push_number(f64::from_bits(take_bits(rest, 8)?)),
        // Redis reads 64 bits as signed in both forms.
        0xcc..=0xcf => frame.push_number(take_bits(rest, 1 << (tag - 0xcc))? as i64 as f64),
        0xd0..=0xd3 => {
            let size = 1 << (tag - 0xd0);
            let unused = 64 - 8 * size;
            frame.push_number(((take_bits(rest, size)? << unused) as i64 >> unused) as f64)
        }
        0xd9..=0xdb => {
            let length = take_bits(rest, 1 << (tag - 0xd9))?;
            frame.push_string(take(rest, length as usize)?)
        }
        0xdc | 0xdd => return take_bits(rest, 2 << (tag - 0xdc)).map(Head::Array),
        0xde | 0xdf => return take_bits(rest, 2 << (tag - 0xde)).map(Head::Map),
        _ => Err(Error::new("Bad data format in input.")),
    }?;
    Ok(Head::Scalar)
}

fn take<'a>(rest: &mut &'a [u8], size: usize) -> Result<&'a [u8]> {
    rest.split_off(..size)
        .ok_or_else(|| Error::new("Missing bytes in input."))
}

fn take_bits(rest: &mut &[u8], size: usize) -> Result<u64> {
    Ok(take(rest, size)?
        .iter()
        .fold(0, |bits, &byte| bits << 8 | u64::from(byte)))
}
