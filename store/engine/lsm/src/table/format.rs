//! Footer, properties, block handles, and the frame around every block.

use bytes::Bytes;
use crc32c::crc32c_append;

use super::compress::{Codec, uncompress};
use crate::PrefixRule;
use crate::codec::{Malformed, Reader, put_bytes, put_varint};

/// The newest version of the table format.
pub(crate) const FORMAT_VERSION: u32 = 1;
const MAGIC: u64 = u64::from_le_bytes(*b"TinyKVst");
/// Size of the footer, in bytes.
pub(crate) const FOOTER_BYTES: usize = 60;
/// Size of a block's trailer (codec and checksum), in bytes.
pub(crate) const BLOCK_TRAILER_BYTES: usize = 5;

/// The offset and length of a block, excluding its trailer. A length of 0 means no block.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Handle {
    pub(crate) offset: u64,
    pub(crate) len: u32,
}

impl Handle {
    pub(crate) fn is_none(self) -> bool {
        self.len == 0
    }

    pub(crate) fn encode_into(self, out: &mut Vec<u8>) {
        put_varint(out, self.offset);
        put_varint(out, u64::from(self.len));
    }

    pub(crate) fn decode(reader: &mut Reader<'_>) -> Result<Handle, Malformed> {
        let offset = reader.varint()?;
        let len = u32::try_from(reader.varint()?).map_err(|_| Malformed("a block is too long"))?;
        Ok(Handle { offset, len })
    }

    fn put_fixed(self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.offset.to_le_bytes());
        out.extend_from_slice(&self.len.to_le_bytes());
    }

    fn read_fixed(reader: &mut Reader<'_>) -> Result<Handle, Malformed> {
        Ok(Handle {
            offset: reader.u64()?,
            len: reader.u32()?,
        })
    }
}

/// The fixed-size footer at the end of a table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Footer {
    /// A random value that is included in the checksum of every block in the file.
    pub(crate) salt: u64,
    pub(crate) top_index: Handle,
    pub(crate) tombstones: Handle,
    pub(crate) properties: Handle,
}

/// An error from decoding a footer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum FooterError {
    Malformed(Malformed),
    Newer(u32),
}

impl From<Malformed> for FooterError {
    fn from(malformed: Malformed) -> FooterError {
        FooterError::Malformed(malformed)
    }
}

impl Footer {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(FOOTER_BYTES);
        out.extend_from_slice(&self.salt.to_le_bytes());
        for handle in [self.top_index, self.tombstones, self.properties] {
            handle.put_fixed(&mut out);
        }
        out.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
        let checksum = crc32c_append(0, &out);
        out.extend_from_slice(&checksum.to_le_bytes());
        out.extend_from_slice(&MAGIC.to_le_bytes());
        out
    }

    /// Decodes a footer. Also returns its checksum, which identifies the file in version edits.
    pub(crate) fn decode(bytes: &[u8]) -> Result<(Footer, u32), FooterError> {
        let mut reader = Reader::new(bytes);
        let footer = Footer {
            salt: reader.u64()?,
            top_index: Handle::read_fixed(&mut reader)?,
            tombstones: Handle::read_fixed(&mut reader)?,
            properties: Handle::read_fixed(&mut reader)?,
        };
        let version = reader.u32()?;
        let checksum = reader.u32()?;
        if reader.u64()? != MAGIC {
            return Err(Malformed("not the footer of a table").into());
        }
        let covered = bytes.get(..FOOTER_BYTES - 12).unwrap_or(&[]);
        if crc32c_append(0, covered) != checksum {
            return Err(Malformed("the footer's checksum does not match").into());
        }
        if version > FORMAT_VERSION {
            return Err(FooterError::Newer(version));
        }
        Ok((footer, checksum))
    }
}

fn checksum(salt: u64, offset: u64, framed: &[u8]) -> u32 {
    let crc = crc32c_append(0, &salt.to_le_bytes());
    crc32c_append(crc32c_append(crc, &offset.to_le_bytes()), framed)
}

/// Appends an encoded block and its trailer, checksummed for `offset` in the file. Returns the
/// block's length without the trailer.
pub(super) fn frame_into(
    out: &mut Vec<u8>,
    codec: Codec,
    body: &[u8],
    salt: u64,
    offset: u64,
) -> u32 {
    let begin = out.len();
    out.extend_from_slice(body);
    let len = out.len() - begin;
    out.push(codec as u8);
    let checksum = checksum(salt, offset, &out[begin..]);
    out.extend_from_slice(&checksum.to_le_bytes());
    u32::try_from(len).expect("keys and values are limited to far less than 4 GiB")
}

/// Verifies a framed block. Returns its codec and its length without the trailer.
pub(super) fn check_frame(
    framed: &[u8],
    salt: u64,
    offset: u64,
) -> Result<(Codec, usize), Malformed> {
    let body_end = framed
        .len()
        .checked_sub(BLOCK_TRAILER_BYTES)
        .ok_or(Malformed("too short for a block"))?;
    let mut trailer = Reader::new(&framed[body_end..]);
    let codec = trailer.u8()?;
    if trailer.u32()? != checksum(salt, offset, &framed[..=body_end]) {
        return Err(Malformed("the block's checksum does not match"));
    }
    Ok((Codec::from_byte(codec)?, body_end))
}

/// Verifies a framed block and returns its uncompressed contents.
pub(super) fn unframe(framed: Bytes, salt: u64, offset: u64) -> Result<Bytes, Malformed> {
    let (codec, body_end) = check_frame(&framed, salt, offset)?;
    match codec {
        Codec::Stored => Ok(framed.slice(..body_end)),
        codec => uncompress(codec, &framed[..body_end]).map(Bytes::from),
    }
}

/// A table's metadata, available without reading its keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Properties {
    /// The number of key versions.
    pub(crate) entries: u64,
    /// The number of those versions that are deletes.
    pub(crate) deletes: u64,
    /// The number of range tombstone fragments.
    pub(crate) range_tombstones: u64,
    /// The number of data blocks.
    pub(crate) data_blocks: u64,
    /// Bytes of user keys and values.
    pub(crate) raw_bytes: u64,
    /// The stored size of the values to which entries refer.
    pub(crate) referenced_bytes: u64,
    /// The oldest sequence number.
    pub(crate) smallest_sequence: u64,
    /// The newest sequence number.
    pub(crate) largest_sequence: u64,
    /// The first user key, or the start of the first range tombstone.
    pub(crate) smallest: Bytes,
    /// The last user key, or the end of the last range tombstone.
    pub(crate) largest: Bytes,
    /// Whether `largest` is exclusive, because it is the end of a range tombstone.
    pub(crate) largest_excluded: bool,
    /// Whether the table was written outside a tree for ingestion. If so, all stored sequence
    /// numbers are 0.
    pub(crate) external: bool,
    /// The rule that extracts the prefixes in the table's filters, or `None` if they index whole
    /// keys.
    pub(crate) prefix_rule: Option<PrefixRule>,
}

impl Properties {
    /// Returns whether the table keeps its meaning in another tree.
    pub(crate) fn is_copyable(&self) -> bool {
        self.entries > 0 && self.range_tombstones == 0 && self.referenced_bytes == 0
    }

    /// Encodes the properties as pairs of tag and bytes. Decoding skips unknown tags and defaults
    /// missing ones to zero.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        let numbers = [
            self.entries,
            self.deletes,
            self.range_tombstones,
            self.data_blocks,
            self.raw_bytes,
            self.smallest_sequence,
            self.largest_sequence,
            u64::from(self.largest_excluded),
            u64::from(self.external),
        ];
        for (tag, number) in (1u64..).zip(numbers) {
            put_varint(&mut out, tag);
            put_bytes(&mut out, &number.to_le_bytes());
        }
        for (tag, bytes) in [(32u64, &self.smallest), (33, &self.largest)] {
            put_varint(&mut out, tag);
            put_bytes(&mut out, bytes);
        }
        if self.referenced_bytes > 0 {
            put_varint(&mut out, 10);
            put_bytes(&mut out, &self.referenced_bytes.to_le_bytes());
        }
        if let Some(rule) = &self.prefix_rule {
            put_varint(&mut out, 34);
            put_bytes(&mut out, &rule.encode());
        }
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Properties, Malformed> {
        let mut properties = Properties::default();
        let mut reader = Reader::new(bytes);
        while !reader.is_empty() {
            let tag = reader.varint()?;
            let bytes = reader.bytes()?;
            let number = || Reader::new(bytes).u64();
            match tag {
                1 => properties.entries = number()?,
                2 => properties.deletes = number()?,
                3 => properties.range_tombstones = number()?,
                4 => properties.data_blocks = number()?,
                5 => properties.raw_bytes = number()?,
                6 => properties.smallest_sequence = number()?,
                7 => properties.largest_sequence = number()?,
                8 => properties.largest_excluded = number()? != 0,
                9 => properties.external = number()? != 0,
                10 => properties.referenced_bytes = number()?,
                32 => properties.smallest = Bytes::copy_from_slice(bytes),
                33 => properties.largest = Bytes::copy_from_slice(bytes),
                34 => properties.prefix_rule = Some(PrefixRule::decode(bytes)?),
                _ => {}
            }
        }
        Ok(properties)
    }
}
