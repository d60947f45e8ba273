//! Reads and writes the payloads of `DUMP` and of `FUNCTION DUMP`.
//!
//! ```text
//! payload = (tag value | (tag library)*) version:u16 checksum:u64
//! ```
//!
//! A payload is written in the plainest encoding, and with the lowest version since Redis 5 that has it.

mod encoder;
mod stream;

use std::ops::ControlFlow;

use bytes::Bytes;

use super::file::Ending;
use super::input::Input;
use super::value::ValueReader;
use super::{Error, check_version, checksum, ensure, tag};
use crate::portable::{Chunk, Element, Validator};

pub use super::packed::LengthForm;
pub use encoder::{Dialect, Encoder};

const REDIS_6_VERSION: u16 = 9;
const REDIS_7_VERSION: u16 = 10;

/// The contents of a payload.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// A string.
    String(Bytes),
    /// At least one element. They have passed a [`Validator`], but members may repeat.
    Collection(Vec<Element>),
}

/// Decodes the payload of a key. `charge` admits the bytes of each buffer and element.
///
/// # Errors
/// The payload is invalid or unsupported, or `charge` returned `false`.
pub fn decode(payload: &[u8], charge: &mut dyn FnMut(usize) -> bool) -> Result<Value, Error> {
    let mut elements = Vec::new();
    let ending = read(payload, charge, &mut |element| {
        match element {
            Element::Stream { .. } => elements.insert(0, element),
            _ => elements.push(element),
        }
        ControlFlow::Continue(())
    })?;
    let kind = match (ending, elements.first()) {
        (Ending::String(string), _) => return Ok(Value::String(string)),
        (Ending::Unsupported(reason), _) => return Err(Error::Unsupported(reason)),
        (Ending::Collection, None) => return Err(Error::Malformed("the collection is empty")),
        (Ending::Collection, Some(first)) => first.kind(),
    };
    let chunk = Chunk {
        kind,
        expires_at: None,
        offset: 0,
        is_last: true,
        elements,
    };
    Validator::default()
        .admit(&chunk)
        .map_err(Error::Malformed)?;
    Ok(Value::Collection(chunk.elements))
}

/// Like [`decode`], but passes the elements on as [a file has them](super::file::Event::Element).
///
/// # Errors
/// The payload is invalid, or one of the functions asked to stop.
pub fn read(
    payload: &[u8],
    charge: &mut dyn FnMut(usize) -> bool,
    each: &mut dyn FnMut(Element) -> ControlFlow<()>,
) -> Result<Ending, Error> {
    let (mut body, version) = open(payload)?;
    let input = &mut Input::new(&mut body, charge);
    let tag = input.byte()?;
    let each = &mut |element| each(element).continue_value().ok_or(Error::Stopped);
    let ending = ValueReader { input, each }.read(tag, version)?;
    ensure(body.is_empty(), "bytes follow the value")?;
    Ok(ending)
}

/// Returns whether a payload holds a hash with field expiry.
pub fn has_field_expiry(payload: &[u8]) -> bool {
    matches!(
        payload,
        [tag::VALKEY_EXPIRING_HASH..=tag::EXPIRING_HASH_LISTPACK, ..]
    )
}

/// Decodes the texts of libraries of functions. `charge` admits the bytes of each buffer.
///
/// # Errors
/// The payload is invalid, or `charge` returned `false`.
pub fn decode_libraries(
    payload: &[u8],
    charge: &mut dyn FnMut(usize) -> bool,
) -> Result<Vec<Bytes>, Error> {
    let (mut body, mut texts) = (open(payload)?.0, Vec::new());
    while let Some(&tag) = body.split_off_first() {
        if tag != tag::LIBRARY {
            return Err(Error::UnknownType { tag });
        }
        let mut input = Input::new(&mut body, charge);
        input.charge(size_of::<Bytes>())?;
        texts.push(input.library()?);
    }
    Ok(texts)
}

/// Encodes a string.
pub fn encode_string(value: &[u8]) -> Bytes {
    let mut out = vec![tag::STRING];
    put_string(&mut out, value);
    seal(out, REDIS_6_VERSION)
}

/// Encodes the texts of libraries of functions.
pub fn encode_libraries(texts: &[Bytes]) -> Bytes {
    let mut out = Vec::new();
    for text in texts {
        out.push(tag::LIBRARY);
        put_string(&mut out, text);
    }
    seal(out, REDIS_7_VERSION)
}

/// Appends the version and the checksum to the body of a payload.
pub fn seal(mut body: Vec<u8>, version: u16) -> Bytes {
    body.extend(version.to_le_bytes());
    body.extend(checksum::extend(0, &body).to_le_bytes());
    body.into()
}

/// Checks a payload's footer, and returns its body and version.
fn open(payload: &[u8]) -> Result<(&[u8], u16), Error> {
    let (summed, sum) = payload.split_last_chunk().ok_or(Error::Checksum)?;
    let (body, version) = summed.split_last_chunk().ok_or(Error::Checksum)?;
    if checksum::extend(0, summed) != u64::from_le_bytes(*sum) {
        return Err(Error::Checksum);
    }
    Ok((body, check_version(u16::from_le_bytes(*version))?))
}

fn put_number(out: &mut Vec<u8>, number: u64) {
    let bytes = number.to_be_bytes();
    let (first, rest) = match number {
        0..0x40 => (bytes[7], 8),
        0x40..0x4000 => (0x40 | bytes[6], 7),
        0x4000..=0xffff_ffff => (0x80, 4),
        _ => (0x81, 0),
    };
    out.push(first);
    out.extend_from_slice(&bytes[rest..]);
}

fn put_string(out: &mut Vec<u8>, string: &[u8]) {
    put_number(out, string.len() as u64);
    out.extend_from_slice(string);
}
