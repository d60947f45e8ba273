//! The strings in which Redis packs small collections, and the nodes of lists and streams.
//!
//! ```text
//! listpack = bytes:u32 count:u16 (encoding data own_len)* 0xff
//! ziplist  = bytes:u32 tail:u32 count:u16 (previous_len encoding data)* 0xff
//! intset   = width:u32 count:u32 integer*
//! ```

use bytes::Bytes;

use super::Error;
use crate::number;

const INVALID: Error = Error::Malformed("a listpack, ziplist or intset is invalid");
const END: u8 = 0xff;

/// The layout of a packed string.
#[derive(Clone, Copy)]
pub(super) enum Packing {
    Listpack,
    Ziplist,
    Intset,
}

/// The unread entries of a packed string.
pub(super) struct Entries<'a> {
    packing: Packing,
    /// The size of an intset's entries.
    width: usize,
    rest: &'a [u8],
}

enum Entry<'a> {
    String(&'a [u8]),
    Integer(i64),
}

/// The form of the lengths 2^14 - 1 and 2^21 - 1 after a listpack's entry. Servers differ in it within one version of
/// RDB, and may crash on the other form.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LengthForm {
    /// With a leading zero byte, as in Redis up to 7.4.
    #[default]
    Padded,
    /// Without it, as in Valkey 9.1.
    Minimal,
}

/// A listpack that is being written.
pub(super) struct Listpack {
    length_form: LengthForm,
    entries: Vec<u8>,
    count: usize,
}

impl<'a> Entries<'a> {
    pub(super) fn new(packing: Packing, packed: &'a [u8]) -> Result<Entries<'a>, Error> {
        let mut entries = Entries {
            packing,
            width: 0,
            rest: packed,
        };
        let first = u32::from_le_bytes(entries.array()?) as usize;
        let is_valid = if let Packing::Intset = packing {
            let count = u32::from_le_bytes(entries.array()?) as usize;
            entries.width = first;
            matches!(first, 2 | 4 | 8) && count.checked_mul(first) == Some(entries.rest.len())
        } else {
            entries.take(if let Packing::Ziplist = packing { 6 } else { 2 })?;
            first == packed.len() && entries.rest.split_off_last() == Some(&END)
        };
        is_valid.then_some(entries).ok_or(INVALID)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Returns a copy of the next entry, which does not keep the packed string in memory.
    pub(super) fn string(&mut self) -> Result<Bytes, Error> {
        Ok(match self.entry()? {
            Entry::String(bytes) => Bytes::copy_from_slice(bytes),
            Entry::Integer(number) => number.to_string().into(),
        })
    }

    pub(super) fn integer(&mut self) -> Result<i64, Error> {
        match self.entry()? {
            Entry::String(digits) => number::parse(digits).ok_or(INVALID),
            Entry::Integer(number) => Ok(number),
        }
    }

    /// Reads the number of entries that follow.
    pub(super) fn count(&mut self) -> Result<usize, Error> {
        let count = usize::try_from(self.integer()?).ok();
        count.filter(|it| *it <= self.rest.len()).ok_or(INVALID)
    }

    fn entry(&mut self) -> Result<Entry<'a>, Error> {
        match self.packing {
            Packing::Listpack => self.listpack_entry(),
            Packing::Ziplist => self.ziplist_entry(),
            Packing::Intset => self.signed(self.width),
        }
    }

    fn listpack_entry(&mut self) -> Result<Entry<'a>, Error> {
        let before = self.rest.len();
        let first = self.byte()?;
        let entry = match first {
            0..0x80 => Entry::Integer(first.into()),
            0x80..0xc0 => Entry::String(self.take(usize::from(first & 0x3f))?),
            0xc0..0xe0 => {
                Entry::Integer((i16::from_be_bytes([first, self.byte()?]) << 3 >> 3).into())
            }
            0xe0..0xf0 => {
                let len = u16::from_be_bytes([first & 0x0f, self.byte()?]);
                Entry::String(self.take(len.into())?)
            }
            0xf0 => {
                let len = u32::from_le_bytes(self.array()?);
                Entry::String(self.take(len as usize)?)
            }
            0xf1..=0xf3 => self.signed(usize::from(first - 0xf0) + 1)?,
            0xf4 => self.signed(8)?,
            _ => return Err(INVALID),
        };
        // The entry's length follows in groups of 7 bits, of which the first may be 0.
        let (len, mut stated) = (before - self.rest.len(), 0);
        while stated < len {
            stated = stated << 7 | usize::from(self.byte()? & 0x7f);
        }
        (stated == len).then_some(entry).ok_or(INVALID)
    }

    fn ziplist_entry(&mut self) -> Result<Entry<'a>, Error> {
        if self.byte()? == 0xfe {
            self.take(4)?;
        }
        let first = self.byte()?;
        let len = match first {
            0..0x40 => first.into(),
            0x40..0x80 => u16::from_be_bytes([first & 0x3f, self.byte()?]).into(),
            0x80 => u32::from_be_bytes(self.array()?) as usize,
            0xfe => return self.signed(1),
            0xc0 => return self.signed(2),
            0xf0 => return self.signed(3),
            0xd0 => return self.signed(4),
            0xe0 => return self.signed(8),
            0xf1..=0xfd => return Ok(Entry::Integer((first - 0xf1).into())),
            _ => return Err(INVALID),
        };
        self.take(len).map(Entry::String)
    }

    /// Reads a little-endian integer of 1 to 8 bytes.
    fn signed(&mut self, width: usize) -> Result<Entry<'a>, Error> {
        let mut bytes = [0; 8];
        bytes[8 - width..].copy_from_slice(self.take(width)?);
        Ok(Entry::Integer(
            i64::from_le_bytes(bytes) >> (64 - 8 * width),
        ))
    }

    fn byte(&mut self) -> Result<u8, Error> {
        self.array().map(u8::from_le_bytes)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        self.take(N)?.try_into().map_err(|_| INVALID)
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], Error> {
        self.rest.split_off(..len).ok_or(INVALID)
    }
}

impl Listpack {
    pub(super) fn new(length_form: LengthForm) -> Listpack {
        Listpack {
            length_form,
            entries: Vec::new(),
            count: 0,
        }
    }

    pub(super) fn size(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn push_string(&mut self, string: &[u8]) {
        match (string.len() as u32).to_le_bytes() {
            [len @ 0..0x40, 0, 0, 0] => self.push(&[0x80 | len], string),
            [low, high @ 0..0x10, 0, 0] => self.push(&[0xe0 | high, low], string),
            [a, b, c, d] => self.push(&[0xf0, a, b, c, d], string),
        }
    }

    pub(super) fn push_integer(&mut self, number: i64) {
        let bytes = number.to_le_bytes();
        match number {
            0..0x80 => self.push(&bytes[..1], &[]),
            -0x80_0000..0x80_0000 => self.push(&[0xf2], &bytes[..3]),
            _ => self.push(&[0xf4], &bytes),
        }
    }

    /// Returns the packed string of these entries, followed by those of `rest`.
    pub(super) fn finish(self, rest: &Listpack) -> Vec<u8> {
        let len = ((7 + self.size() + rest.size()) as u32).to_le_bytes();
        let count = u16::try_from(self.count + rest.count).unwrap_or(u16::MAX);
        [
            &len[..],
            &count.to_le_bytes(),
            &self.entries,
            &rest.entries,
            &[END],
        ]
        .concat()
    }

    fn push(&mut self, encoding: &[u8], data: &[u8]) {
        self.count += 1;
        self.entries.extend_from_slice(encoding);
        self.entries.extend_from_slice(data);
        let len = encoding.len() + data.len();
        let is_padded = self.length_form == LengthForm::Padded && len >= 0x80;
        let first = (len + usize::from(is_padded)).ilog2() / 7;
        self.entries.push((len >> (7 * first)) as u8);
        self.entries.extend(
            (0..first)
                .rev()
                .map(|group| (len >> (7 * group)) as u8 | 0x80),
        );
    }
}
