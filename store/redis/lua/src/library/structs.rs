//! The library `struct`, with the sizes and the byte order of x86-64 on every machine.

use super::Member::Rust;
use super::{Members, return_buffer, return_number};
use crate::convert::until_nul;
use crate::number;
use crate::vm::frame::Frame;
use crate::vm::{Error, Result};

const INTEGER_BYTES_MAX: usize = 32;

pub(super) const MEMBERS: Members = &[
    ("pack", Rust(pack)),
    ("size", Rust(size)),
    ("unpack", Rust(unpack)),
];

/// The unread part of a format, and the options that are in force.
struct Format<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

struct Field {
    letter: u8,
    /// The size in bytes, or 0 if it depends on the value.
    size: usize,
    /// The bytes before the field that align it.
    padding: usize,
}

impl<'a> Format<'a> {
    fn new(frame: &Frame<'_>, text: &'a [u8]) -> Result<Self> {
        frame.spend(10 * text.len())?;
        Ok(Format {
            rest: until_nul(text),
            is_big_endian: false,
            alignment: 1,
        })
    }

    /// Returns the next field, which follows `offset` bytes.
    fn next(&mut self, offset: usize) -> Result<Option<Field>> {
        while let Some(&letter) = self.rest.split_off_first() {
            let size = match letter {
                b's' => 0,
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b'c' => self.count(1)?,
                b'i' | b'I' => match self.count(4)? {
                    size @ ..=INTEGER_BYTES_MAX => size,
                    size => {
                        return Err(Error::new(&format!(
                            "integral size {size} is larger than limit of {INTEGER_BYTES_MAX}"
                        )));
                    }
                },
                _ => {
                    self.set_option(letter)?;
                    continue;
                }
            };
            let unit = if letter == b'c' {
                1
            } else {
                size.clamp(1, self.alignment)
            };
            let padding = (unit - (offset & (unit - 1))) & (unit - 1);
            return Ok(Some(Field {
                letter,
                size,
                padding,
            }));
        }
        Ok(None)
    }

    fn set_option(&mut self, letter: u8) -> Result<()> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => match self.count(8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                other => {
                    return Err(Error::new(&format!(
                        "alignment {other} is not a power of 2"
                    )));
                }
            },
            _ => {
                return Err(Error::argument(
                    1,
                    &format!("invalid format option '{}'", char::from(letter)),
                ));
            }
        }
        Ok(())
    }

    fn count(&mut self, default: usize) -> Result<usize> {
        let mut count = None;
        while let [digit @ b'0'..=b'9', rest @ ..] = self.rest {
            count = Some(10 * count.unwrap_or(0) + usize::from(digit - b'0'));
            if count > Some(i32::MAX as usize) {
                return Err(Error::new("integral size overflow"));
            }
            self.rest = rest;
        }
        Ok(count.unwrap_or(default))
    }

    /// Converts between little-endian bytes and the format's order, padded with zeroes.
    fn reorder(&self, bytes: &[u8], size: usize) -> [u8; INTEGER_BYTES_MAX] {
        let mut result = [0; INTEGER_BYTES_MAX];
        result[..bytes.len()].copy_from_slice(bytes);
        if self.is_big_endian {
            result[..size].reverse();
        }
        result
    }

    fn number(&self, letter: u8, bytes: &[u8]) -> f64 {
        let bits = u64::from_le_bytes(self.reorder(bytes, bytes.len()).as_chunks().0[0]);
        let unused = 64 - 8 * bytes.len().clamp(1, 8);
        match letter {
            b'f' => f32::from_bits(bits as u32).into(),
            b'd' => f64::from_bits(bits),
            b'a'..=b'z' => ((bits << unused) as i64 >> unused) as f64,
            _ => bits as f64,
        }
    }
}

fn pack(frame: &mut Frame<'_>) -> Result<usize> {
    let text = frame.text(1)?;
    let mut format = Format::new(frame, &text)?;
    let (mut out, mut index) = (Vec::new(), 1);
    // Redis reports a missing value as `nil`.
    frame.push_nil()?;
    while let Some(Field {
        letter,
        size,
        padding,
    }) = format.next(out.len())?
    {
        frame.append(&mut out, &[0; INTEGER_BYTES_MAX][..padding])?;
        index += i32::from(letter != b'x');
        let bits = match letter {
            b'c' | b's' => {
                let value = frame.text(index)?;
                let bytes = if size == 0 {
                    Some(&*value)
                } else {
                    value.get(..size)
                };
                let bytes = bytes.ok_or_else(|| Error::argument(index + 1, "string too short"))?;
                frame.append(&mut out, bytes)?;
                frame.append(&mut out, if letter == b's' { &[0] } else { &[] })?;
                continue;
            }
            b'x' => 0,
            b'f' => (frame.number(index)? as f32).to_bits().into(),
            b'd' => frame.number(index)?.to_bits(),
            _ => number::to_unsigned(frame.number(index)?),
        };
        frame.append(&mut out, &format.reorder(&bits.to_le_bytes(), size)[..size])?;
    }
    return_buffer(frame, out)
}

fn unpack(frame: &mut Frame<'_>) -> Result<usize> {
    let (text, data) = (frame.text(1)?, frame.text(2)?);
    let mut format = Format::new(frame, &text)?;
    let start = (frame.integer_or(3, 1)? as usize).checked_sub(1);
    let mut at = start.ok_or_else(|| Error::argument(3, "offset must be 1 or greater"))?;
    let too_short = || Error::argument(2, "data string too short");
    while let Some(Field {
        letter,
        mut size,
        padding,
    }) = format.next(at)?
    {
        at = at.saturating_add(padding);
        let rest = data.get(at..).ok_or_else(too_short)?;
        if letter == b'c' && size == 0 {
            size = pop_size(frame)?;
        }
        let bytes = rest.get(..size).ok_or_else(too_short)?;
        match letter {
            b'x' => {}
            b'c' => frame.push_string(bytes)?,
            b's' => {
                size = until_nul(rest).len() + 1;
                frame.spend(size / 4)?;
                if size > rest.len() {
                    return Err(Error::new("unfinished string in data"));
                }
                frame.push_string(&rest[..size - 1])?;
            }
            _ => frame.push_number(format.number(letter, bytes))?,
        }
        at += size;
    }
    frame.push_number(at as i64 as f64 + 1.0)?;
    Ok((frame.top() - frame.argument_count()) as usize)
}

/// Pops the previous result as the size of a `c0`.
fn pop_size(frame: &mut Frame<'_>) -> Result<usize> {
    match frame.number(-1) {
        Ok(size) if frame.top() > frame.argument_count() => {
            frame.pop();
            Ok(number::to_unsigned(size) as usize)
        }
        Err(Error::Stopped) => Err(Error::Stopped),
        _ => Err(Error::new("format 'c0' needs a previous size")),
    }
}

fn size(frame: &mut Frame<'_>) -> Result<usize> {
    let text = frame.text(1)?;
    let mut format = Format::new(frame, &text)?;
    let mut total = 0;
    while let Some(field) = format.next(total)? {
        match (field.letter, field.size) {
            (b's', _) => return Err(Error::argument(1, "option 's' has no fixed size")),
            (b'c', 0) => return Err(Error::argument(1, "option 'c0' has no fixed size")),
            _ => total += field.padding + field.size,
        }
    }
    return_number(frame, total as f64)
}
