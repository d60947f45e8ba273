//! Reads the numbers and strings of RDB, and sums up the bytes.

use std::io::{ErrorKind, Read};

use bytes::Bytes;
use tinykv_command::value::PlacementTime;
use tinykv_keys::VALUE_BYTES_MAX;

use super::{Error, checksum, ensure};

/// Maximum length of a string that packs several elements. Redis's default settings keep them to kilobytes.
const PACKED_BYTES_MAX: usize = 32 << 20;

/// The most by which a buffer grows ahead of the input.
const STEP_BYTES: usize = 64 << 10;

/// LZF's longest reference takes 3 bytes, and stands for 264.
const COMPRESSION_RATIO_MAX: u64 = 88;

const BAD_COMPRESSION: &str = "a compressed string is invalid";

/// The unread input.
pub(super) struct Input<'a> {
    source: &'a mut dyn Read,
    /// Admits a number of bytes of memory.
    charge: &'a mut dyn FnMut(usize) -> bool,
    /// The checksum of the bytes so far.
    pub(super) checksum: u64,
    /// Whether a part of the current record was left out because of its size.
    pub(super) has_skipped: bool,
    /// Whether a stream had the ids by which Redis recognizes repeated `XADD` commands.
    pub(super) has_producer_ids: bool,
}

impl<'a> Input<'a> {
    pub(super) fn new(
        source: &'a mut dyn Read,
        charge: &'a mut dyn FnMut(usize) -> bool,
    ) -> Input<'a> {
        Input {
            source,
            charge,
            checksum: 0,
            has_skipped: false,
            has_producer_ids: false,
        }
    }

    pub(super) fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        (self.charge)(bytes).ok_or(Error::Stopped)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let mut array = [0; N];
        self.fill(&mut array)?;
        Ok(array)
    }

    pub(super) fn byte(&mut self) -> Result<u8, Error> {
        self.array().map(u8::from_le_bytes)
    }

    /// Reads a time in milliseconds. Returns `None` if it is negative.
    pub(super) fn time(&mut self) -> Result<Option<PlacementTime>, Error> {
        let ms = i64::from_le_bytes(self.array()?);
        Ok(u64::try_from(ms).ok().map(PlacementTime))
    }

    /// Reads a number in the encoding of lengths.
    pub(super) fn number(&mut self) -> Result<u64, Error> {
        let first = self.byte()?;
        self.number_from(first)
    }

    pub(super) fn skip_numbers(&mut self, count: usize) -> Result<(), Error> {
        (0..count).try_for_each(|_| self.number().map(drop))
    }

    /// Reads a string. One that is too long is [skipped](Input::has_skipped), and returned as empty.
    pub(super) fn string(&mut self) -> Result<Bytes, Error> {
        Ok(self.string_within(VALUE_BYTES_MAX)?.unwrap_or_default())
    }

    /// Reads a string that packs elements. Returns `None` if it is [skipped](Input::has_skipped).
    pub(super) fn packed(&mut self) -> Result<Option<Bytes>, Error> {
        self.string_within(PACKED_BYTES_MAX)
    }

    /// Reads the text of a library of functions.
    pub(super) fn library(&mut self) -> Result<Bytes, Error> {
        self.string_within(VALUE_BYTES_MAX)?.ok_or_else(|| {
            Error::Unsupported("a library of functions is longer than 8 MiB".to_owned())
        })
    }

    pub(super) fn bytes(&mut self, len: usize) -> Result<Vec<u8>, Error> {
        let mut bytes = Vec::new();
        while bytes.len() < len {
            let start = bytes.len();
            let step = STEP_BYTES.min(len - start);
            self.charge(step)?;
            bytes.resize(start + step, 0);
            self.fill(&mut bytes[start..])?;
        }
        Ok(bytes)
    }

    fn number_from(&mut self, first: u8) -> Result<u64, Error> {
        Ok(match first {
            0..0x40 => first.into(),
            0x40..0x80 => u16::from_be_bytes([first & 0x3f, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?).into(),
            0x81 => u64::from_be_bytes(self.array()?),
            _ => return Err(Error::Malformed("a length has an unknown encoding")),
        })
    }

    fn string_within(&mut self, len_max: usize) -> Result<Option<Bytes>, Error> {
        let digits = |number: i32| Ok(Some(number.to_string().into()));
        let (stored_len, plain_len) = match self.byte()? {
            0xc0 => return digits(i8::from_le_bytes(self.array()?).into()),
            0xc1 => return digits(i16::from_le_bytes(self.array()?).into()),
            0xc2 => return digits(i32::from_le_bytes(self.array()?)),
            0xc3 => (self.number()?, Some(self.number()?)),
            first => (self.number_from(first)?, None),
        };
        let len = plain_len.unwrap_or(stored_len);
        ensure(len / COMPRESSION_RATIO_MAX <= stored_len, BAD_COMPRESSION)?;
        if len.max(stored_len) > len_max as u64 {
            self.skip(stored_len)?;
            return Ok(None);
        }
        let mut bytes = self.bytes(stored_len as usize)?;
        if plain_len.is_some() {
            self.charge(len as usize)?;
            bytes = decompress(&bytes, len as usize).ok_or(Error::Malformed(BAD_COMPRESSION))?;
        }
        Ok(Some(bytes.into()))
    }

    fn skip(&mut self, mut len: u64) -> Result<(), Error> {
        self.has_skipped = true;
        let mut buffer = vec![0; STEP_BYTES];
        while len > 0 {
            let step = len.min(STEP_BYTES as u64);
            self.fill(&mut buffer[..step as usize])?;
            len -= step;
        }
        Ok(())
    }

    fn fill(&mut self, buffer: &mut [u8]) -> Result<(), Error> {
        self.source
            .read_exact(buffer)
            .map_err(|error| match error.kind() {
                ErrorKind::UnexpectedEof => Error::Truncated,
                _ => Error::Io(error),
            })?;
        self.checksum = checksum::extend(self.checksum, buffer);
        Ok(())
    }
}

/// Expands LZF data to exactly `len` bytes.
fn decompress(mut rest: &[u8], len: usize) -> Option<Vec<u8>> {
    let mut out = Vec::with_capacity(len);
    while let Some(&control) = rest.split_off_first() {
        let (high, low) = (usize::from(control >> 5), usize::from(control & 0x1f));
        let mut count = match high {
            0 => low + 1,
            7 => 9 + usize::from(*rest.split_off_first()?),
            _ => high + 2,
        };
        if out.len() + count > len {
            return None;
        }
        if high == 0 {
            out.extend_from_slice(rest.split_off(..count)?);
            continue;
        }
        let distance = (low << 8) + usize::from(*rest.split_off_first()?) + 1;
        let start = out.len().checked_sub(distance)?;
        // A reference may overlap the bytes that it produces.
        while count > 0 {
            let step = count.min(out.len() - start);
            out.extend_from_within(start..start + step);
            count -= step;
        }
    }
    (out.len() == len).then_some(out)
}
