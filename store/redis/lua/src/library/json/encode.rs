//! `cjson.encode`.

use super::{DEPTH_MAX, Setting, require_one_argument};
use crate::library::{return_buffer, table};
use crate::vm::frame::{Frame, Kind};
use crate::vm::{Error, Result};

struct Encoder {
    out: Vec<u8>,
    depth_max: i32,
    precision: u32,
}

pub(super) fn encode(frame: &mut Frame<'_>) -> Result<usize> {
    require_one_argument(frame)?;
    let mut encoder = Encoder {
        out: Vec::new(),
        depth_max: Setting::EncodeDepth.get(frame)?.min(DEPTH_MAX),
        precision: Setting::Precision.get(frame)? as u32,
    };
    encoder.value(frame, 1)?;
    return_buffer(frame, encoder.out)
}

impl Encoder {
    /// Appends the value on top of the stack.
    fn value(&mut self, frame: &mut Frame<'_>, depth: i32) -> Result<()> {
        match frame.kind(-1) {
            Kind::None | Kind::Nil | Kind::Null => self.write(frame, b"null"),
            Kind::Boolean => self.write(frame, if frame.is_true(-1) { b"true" } else { b"false" }),
            Kind::Number => self.number(frame, -1),
            Kind::String => self.string(frame, -1),
            Kind::Function => Err(encode_error(Kind::Function, "type not supported")),
            Kind::Table if depth > self.depth_max => Err(too_deep(depth)),
            Kind::Table => match array_length(frame)? {
                Some(length) => self.array(frame, length, depth + 1),
                None => self.object(frame, depth + 1),
            },
        }
    }

    fn array(&mut self, frame: &mut Frame<'_>, length: i32, depth: i32) -> Result<()> {
        for position in 1..=length {
            self.write(frame, if position == 1 { b"[" } else { b"," })?;
            frame.push_item(-1, position)?;
            self.value(frame, depth)?;
            frame.pop();
        }
        self.write(frame, b"]")
    }

    fn object(&mut self, frame: &mut Frame<'_>, depth: i32) -> Result<()> {
        self.write(frame, b"{")?;
        frame.for_each(-1, &mut |frame| {
            self.key(frame)?;
            self.value(frame, depth)
        })?;
        self.write(frame, b"}")
    }

    fn key(&mut self, frame: &mut Frame<'_>) -> Result<()> {
        if !self.out.ends_with(b"{") {
            self.write(frame, b",")?;
        }
        match frame.kind(-2) {
            Kind::String => self.string(frame, -2)?,
            Kind::Number => {
                self.write(frame, b"\"")?;
                self.number(frame, -2)?;
                self.write(frame, b"\"")?;
            }
            kind => return Err(encode_error(kind, "table key must be a number or string")),
        }
        self.write(frame, b":")
    }

    fn number(&mut self, frame: &mut Frame<'_>, index: i32) -> Result<()> {
        let number = frame.number(index)?;
        if !number.is_finite() {
            match Setting::EncodeInvalid.get(frame)? {
                0 => return Err(encode_error(Kind::Number, "must not be NaN or Inf")),
                1 if number.is_nan() => return self.write(frame, b"nan"),
                1 => {}
                _ => return self.write(frame, b"null"),
            }
        }
        self.write(frame, &frame.format_number(index, self.precision)?)
    }

    fn string(&mut self, frame: &Frame<'_>, index: i32) -> Result<()> {
        let mut rest = frame.string(index).unwrap_or_default();
        frame.spend(rest.len())?;
        self.write(frame, b"\"")?;
        let needs_escape = |byte: &u8| matches!(byte, 0..0x20 | b'"' | b'/' | b'\\' | 0x7f);
        let hex = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
        while let Some(at) = rest.iter().position(needs_escape) {
            self.write(frame, &rest[..at])?;
            match rest[at] {
                byte @ (b'"' | b'/' | b'\\') => self.write(frame, &[b'\\', byte]),
                0x08 => self.write(frame, b"\\b"),
                b'\t' => self.write(frame, b"\\t"),
                b'\n' => self.write(frame, b"\\n"),
                0x0c => self.write(frame, b"\\f"),
                b'\r' => self.write(frame, b"\\r"),
                byte => self.write(
                    frame,
                    &[b'\\', b'u', b'0', b'0', hex(byte / 16), hex(byte % 16)],
                ),
            }?;
            rest = &rest[at + 1..];
        }
        self.write(frame, rest)?;
        self.write(frame, b"\"")
    }

    fn write(&mut self, frame: &Frame<'_>, bytes: &[u8]) -> Result<()> {
        frame.append(&mut self.out, bytes)
    }
}

/// Returns the length of the table on top if it is written as an array. An empty table is an object.
fn array_length(frame: &mut Frame<'_>) -> Result<Option<i32>> {
    let (count, Some(length @ 1..)) = table::measure_table(frame)? else {
        return Ok(None);
    };
    if length == count {
        return Ok(Some(length));
    }
    let ratio = Setting::SparseRatio.get(frame)?;
    if ratio == 0
        || length <= count.saturating_mul(ratio)
        || length <= Setting::SparseSafe.get(frame)?
    {
        return Ok(Some(length));
    }
    match Setting::SparseConvert.get(frame)? {
        0 => Err(encode_error(Kind::Table, "excessively sparse array")),
        _ => Ok(None),
    }
}

fn encode_error(kind: Kind, reason: &str) -> Error {
    Error::new(&format!("Cannot serialise {}: {reason}", kind.name()))
}

fn too_deep(depth: i32) -> Error {
    Error::new(&format!("Cannot serialise, excessive nesting ({depth})"))
}
