//! Large values, which are stored beside the tree so that compactions do not copy them.
//!
//! A *value file* is a table that belongs to no level, and has one value in each block. A table of
//! the tree has a [`Reference`] in place of such a value, and the value is found by its key. Value
//! files therefore share the checksums, the cache and the verification of tables.
//!
//! A table's metadata lists its [uses](ValueUse) of value files. A value file is synced before the
//! edit that adds its first use, and becomes obsolete with the edit that removes its last one.

mod collection;
mod writer;

use bytes::Bytes;

use crate::codec::{Malformed, Reader, put_varint};
use crate::key::{self, Kind};
use crate::table::{Lookup, PointReader, ReadPolicy, TableIter};
use crate::version::TableFile;
use crate::{CompactionFilter, LsmError};

pub(crate) use collection::{Round, ValueFiles};
pub(crate) use writer::ValueWriter;

/// The contents of an entry of [`Kind::Reference`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reference<'a> {
    /// The number of the value file.
    pub(crate) file: u64,
    /// The length of the value.
    pub(crate) len: u32,
    /// The bytes that the value takes in its file.
    pub(crate) stored: u32,
    /// The start of the value, for the compaction filter.
    pub(crate) header: &'a [u8],
}

/// A value file, and the part of it to which one table refers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ValueUse {
    pub(crate) number: u64,
    pub(crate) size: u64,
    /// The checksum of the file's footer.
    pub(crate) tag: u32,
    /// The sum of [`Reference::stored`] for all its values, and for those of this table.
    pub(crate) total_bytes: u64,
    pub(crate) used_bytes: u64,
}

/// The part of a large value that a read needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Part {
    Whole,
    /// The bytes that its reference holds.
    Header,
}

impl<'a> Reference<'a> {
    /// Returns the reference in an entry, if the entry is a valid one.
    pub(crate) fn of(internal: &[u8], value: &'a [u8]) -> Option<Reference<'a>> {
        (key::kind(internal)? == Kind::Reference).then(|| Reference::decode(value).ok())?
    }

    /// Returns whether the header is all that `filter` needs of the value.
    pub(crate) fn suffices_for(&self, filter: &dyn CompactionFilter, user: &[u8]) -> bool {
        filter
            .header_bytes(user)
            .is_some_and(|it| it.min(self.len as usize) <= self.header.len())
    }

    fn decode(bytes: &'a [u8]) -> Result<Reference<'a>, Malformed> {
        let mut reader = Reader::new(bytes);
        Ok(Reference {
            file: reader.varint()?,
            len: reader.u32()?,
            stored: reader.u32()?,
            header: reader.take(reader.remaining())?,
        })
    }

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.file);
        out.extend_from_slice(&self.len.to_le_bytes());
        out.extend_from_slice(&self.stored.to_le_bytes());
        out.extend_from_slice(self.header);
        out
    }
}

/// Decodes a reference of `table`. Also returns the position of its file among the table's uses.
pub(crate) fn locate<'a>(
    table: &TableFile,
    encoded: &'a [u8],
) -> Result<(Reference<'a>, usize), LsmError> {
    let found = Reference::decode(encoded).ok().and_then(|reference| {
        Some((
            reference,
            table
                .meta()
                .values
                .binary_search_by_key(&reference.file, |it| it.number)
                .ok()?,
        ))
    });
    found.ok_or_else(|| {
        LsmError::corruption(&table.path(), 0, "a reference to an unknown value file")
    })
}

/// Returns the header and the length of the value to which an entry of `table` refers.
pub(crate) fn header(table: &TableFile, encoded: &Bytes) -> Result<(Bytes, usize), LsmError> {
    let (reference, _) = locate(table, encoded)?;
    Ok((encoded.slice_ref(reference.header), reference.len as usize))
}

/// Reads the value to which an entry of `table` refers. Fails if `fetch` forbids a necessary wait.
pub(crate) fn read(
    table: &TableFile,
    user: &[u8],
    encoded: &[u8],
    fetch: ReadPolicy,
) -> Result<Bytes, LsmError> {
    let (reference, at) = locate(table, encoded)?;
    let file = &table.values[at];
    let value = match PointReader::new(file.table_for(fetch)?, fetch)
        .get(user, &key::encode_seek(user, key::SEQUENCE_MAX))?
    {
        Lookup::Found(found) => found.value.filter(|it| it.len() == reference.len as usize),
        Lookup::NeedsRead => return Err(LsmError::would_block()),
        Lookup::Missing | Lookup::Reference { .. } => None,
    };
    value.ok_or_else(|| LsmError::corruption(&file.path(), 0, "a value is missing"))
}

/// Calls `each` with the key, the reference and the value file of the references in `lower..upper`.
/// `entries` iterates over `table`. An empty `upper` means no upper bound.
pub(crate) fn for_each_reference(
    table: &TableFile,
    mut entries: TableIter,
    lower: &[u8],
    upper: &[u8],
    each: &mut Visitor<'_>,
) -> Result<(), LsmError> {
    entries.seek(&key::encode_seek(lower, key::SEQUENCE_MAX))?;
    while entries.valid() && (upper.is_empty() || key::user_key(entries.key()) < upper) {
        if key::kind(entries.key()) == Some(Kind::Reference) {
            let encoded = entries.value();
            each(
                key::user_key(entries.key()),
                &encoded,
                &table.values[locate(table, &encoded)?.1],
            )?;
        }
        entries.next()?;
    }
    Ok(())
}

type Visitor<'a> = dyn FnMut(&[u8], &[u8], &TableFile) -> Result<(), LsmError> + 'a;
