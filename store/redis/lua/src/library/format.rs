//! `string.format`.

use super::return_buffer;
use crate::convert::until_nul;
use crate::number;
use crate::vm::frame::Frame;
use crate::vm::{Error, Result};

/// The length from which Lua copies a string whole, including its zero bytes.
const LONG_STRING_BYTES: usize = 100;

/// A conversion, such as `%-5.2f`.
struct Directive<'a> {
    /// The text between `%` and the conversion.
    options: &'a [u8],
    width: usize,
    precision: Option<usize>,
    conversion: u8,
}

pub(super) fn format(frame: &mut Frame<'_>) -> Result<usize> {
    let template = frame.text(1)?;
    frame.spend(template.len())?;
    let (mut rest, mut out, mut index) = (&*template, Vec::new(), 1);
    while let Some(percent) = rest.iter().position(|&byte| byte == b'%') {
        frame.append(&mut out, &rest[..percent])?;
        rest = &rest[percent + 1..];
        if let [b'%', tail @ ..] = rest {
            frame.append(&mut out, b"%")?;
            rest = tail;
            continue;
        }
        index += 1;
        if index > frame.argument_count() {
            return Err(Error::argument(index, "no value"));
        }
        let directive = Directive::parse(rest)?;
        directive.write(frame, index, &mut out)?;
        rest = &rest[directive.options.len() + 1..];
    }
    frame.append(&mut out, rest)?;
    return_buffer(frame, out)
}

impl Directive<'_> {
    fn parse(text: &[u8]) -> Result<Directive<'_>> {
        let mut at = text
            .iter()
            .take_while(|byte| b"-+ #0".contains(byte))
            .count();
        if at > 5 {
            return Err(Error::new("invalid format (repeated flags)"));
        }
        let two_digits = |at: &mut usize| {
            let digits = text[*at..]
                .iter()
                .take(2)
                .take_while(|byte| byte.is_ascii_digit());
            digits.fold(0, |number, digit| {
                *at += 1;
                10 * number + usize::from(digit - b'0')
            })
        };
        let width = two_digits(&mut at);
        let precision = (text.get(at) == Some(&b'.')).then(|| {
            at += 1;
            two_digits(&mut at)
        });
        match text.get(at) {
            None | Some(0) => Err(Error::new("invalid option '%' to 'format'")),
            Some(b'0'..=b'9') => Err(Error::new("invalid format (width or precision too long)")),
            Some(&conversion) => Ok(Directive {
                options: &text[..at],
                width,
                precision,
                conversion,
            }),
        }
    }

    fn write(&self, frame: &Frame<'_>, index: i32, out: &mut Vec<u8>) -> Result<()> {
        match self.conversion {
            b'q' => quote(frame, &frame.text(index)?, out),
            b's' => self.write_string(frame, &frame.text(index)?, out),
            conversion if b"cdiouxXeEfgG".contains(&conversion) => {
                let text = number::printf(self.options, conversion, frame.number(index)?);
                frame.spend(150 + 20 * text.len())?;
                frame.append(out, until_nul(&text))
            }
            other => Err(Error::new(&format!(
                "invalid option '%{}' to 'format'",
                char::from(other)
            ))),
        }
    }

    fn write_string(&self, frame: &Frame<'_>, text: &[u8], out: &mut Vec<u8>) -> Result<()> {
        let text = match self.precision {
            None if text.len() >= LONG_STRING_BYTES => text,
            None => until_nul(text),
            Some(precision) => until_nul(&text[..precision.min(text.len())]),
        };
        let padding = &[b' '; LONG_STRING_BYTES][..self.width.saturating_sub(text.len())];
        let (left, right) = if self.options.contains(&b'-') {
            (text, padding)
        } else {
            (padding, text)
        };
        frame.append(out, left)?;
        frame.append(out, right)
    }
}

fn quote(frame: &Frame<'_>, text: &[u8], out: &mut Vec<u8>) -> Result<()> {
    frame.append(out, b"\"")?;
    for &byte in text {
        match byte {
            b'"' | b'\\' | b'\n' => frame.append(out, &[b'\\', byte]),
            b'\r' => frame.append(out, b"\\r"),
            0 => frame.append(out, b"\\000"),
            _ => frame.append(out, &[byte]),
        }?;
    }
    frame.append(out, b"\"")
}
