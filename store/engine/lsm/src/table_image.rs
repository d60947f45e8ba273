//! A finished table as bytes in memory, for bulk loads that go through the caller's log.
//!
//! [`WriteBatch::ingest`](crate::WriteBatch::ingest) attaches the table to the active memtable.
//! This needs no I/O, and the table becomes visible and durable in write order, like any put. If
//! possible, the flush writes its bytes unchanged.

use std::sync::Arc;

use bytes::Bytes;

use crate::cache::BlockCache;
use crate::iter::{Merge, Source};
use crate::key;
use crate::memtable::Memtable;
use crate::range::KeyRange;
use crate::sst_writer::add_external;
use crate::table::{
    ReadPolicy, Table, TableIter, TableSettings, TableSource, TableStorage, TableWriter,
};
use crate::tombstone::Fragments;
use crate::version::{FileMeta, TableFile};
use crate::{LsmError, LsmOptions};

/// Maximum number of keys of one memtable or file that a flush looks up in an attached table.
const LOOKUPS_MAX: usize = 256;

/// A finished, non-empty table in memory. It is cheap to clone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableImage {
    bytes: Bytes,
    /// The table's metadata, without a file number or sequence number.
    meta: Arc<FileMeta>,
}

/// A table image attached to a memtable.
#[derive(Debug)]
pub(crate) struct AttachedTable {
    pub(crate) image: TableImage,
    /// The sequence number of all its entries.
    pub(crate) sequence: u64,
    pub(crate) table: Arc<Table>,
}

impl TableImage {
    /// Builds a table from key-value pairs, with the settings of the last level. `salt` is a random
    /// number for its checksums.
    ///
    /// # Errors
    /// Returns `InvalidInput` if there are no pairs, or if one is too long or out of order.
    pub fn build<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        options: &LsmOptions,
        salt: u64,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Result<TableImage, LsmError> {
        options.validate()?;
        let mut writer = TableWriter::in_memory(TableSettings::new(options, true), salt, true);
        for (key, value) in pairs {
            add_external(&mut writer, key.as_ref(), Some(value.as_ref()))?;
        }
        TableImage::parse(writer.into_bytes()?)
    }

    /// Parses the output of [`TableImage::bytes`]. Data blocks are verified only when they are
    /// read.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid, non-empty table built for ingestion.
    pub fn parse(bytes: Bytes) -> Result<TableImage, LsmError> {
        let table = open_standalone(&bytes)?;
        let meta = Arc::new(FileMeta::from_parts(
            0,
            table.size(),
            table.tag(),
            table.properties(),
        ));
        if table.properties().external && meta.entries > 0 {
            Ok(TableImage { bytes, meta })
        } else {
            Err(LsmError::invalid(
                "the table is empty, or not made for ingest",
            ))
        }
    }

    /// Returns the table in its file format.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Returns the first and the last key.
    pub fn bounds(&self) -> [&Bytes; 2] {
        [&self.meta.range.start, &self.meta.range.end]
    }

    /// Returns whether a key is within the table's bounds.
    pub fn spans(&self, key: &[u8]) -> bool {
        self.meta.range.contains(key)
    }

    /// Returns all keys and values, in order.
    ///
    /// # Errors
    /// Fails if a block is damaged.
    pub fn pairs(&self) -> Result<Vec<(Bytes, Bytes)>, LsmError> {
        let (mut pairs, mut iter) = (
            Vec::new(),
            TableIter::new(open_standalone(&self.bytes)?, ReadPolicy::FileOnly),
        );
        iter.first()?;
        while iter.valid() {
            pairs.push((
                Bytes::copy_from_slice(key::user_key(iter.key())),
                iter.value(),
            ));
            iter.next()?;
        }
        Ok(pairs)
    }

    pub(crate) fn meta(&self) -> &FileMeta {
        &self.meta
    }

    /// Opens the table for use in a tree. `number` identifies it in the cache.
    pub(crate) fn attach(
        &self,
        sequence: u64,
        number: u64,
        cache: &Arc<BlockCache>,
    ) -> AttachedTable {
        let table = open(&self.bytes, Some(sequence), number, cache).expect("it was opened before");
        AttachedTable {
            image: self.clone(),
            sequence,
            table,
        }
    }
}

impl AttachedTable {
    pub(crate) fn range(&self) -> &KeyRange {
        &self.image.meta.range
    }

    pub(crate) fn source(&self, fetch: ReadPolicy) -> Source {
        Source::Table(TableIter::new(Arc::clone(&self.table), fetch))
    }

    /// Returns whether a memtable's own writes may concern one of this table's keys.
    pub(crate) fn may_meet_memtable(&self, memtable: &Memtable) -> bool {
        self.meets_tombstones(&memtable.fragments())
            || self
                .may_share_key(Source::Memtable(memtable.iter()))
                .unwrap_or(true)
    }

    /// Returns whether a file may concern one of this table's keys. An unreadable file may hold any key.
    pub(crate) fn may_meet_file(&self, file: &TableFile) -> bool {
        let meets = |table: Arc<Table>| {
            let keys = Source::Table(TableIter::new(Arc::clone(&table), ReadPolicy::Read));
            Ok(self.meets_tombstones(table.tombstones()) || self.may_share_key(keys)?)
        };
        file.meta().range.overlaps(self.range()) && file.table().and_then(meets).unwrap_or(true)
    }

    fn meets_tombstones(&self, tombstones: &Fragments) -> bool {
        let KeyRange { start, end, .. } = self.range();
        tombstones
            .iter()
            .any(|it| it.start <= end && it.end > start)
    }

    /// Looks up the keys that `other` has in this table's range. Assumes a match if there are too many.
    fn may_share_key(&self, other: Source) -> Result<bool, LsmError> {
        let mut own = TableIter::new(Arc::clone(&self.table), ReadPolicy::ReadOnce);
        let mut other = Merge::new(vec![other]);
        other.seek(&key::encode_seek(&self.range().start, key::SEQUENCE_MAX))?;
        for _ in 0..LOOKUPS_MAX {
            if !other.valid() || !self.range().contains(key::user_key(other.key())) {
                return Ok(false);
            }
            let user = key::user_key(other.key());
            own.seek(&key::encode_seek(user, key::SEQUENCE_MAX))?;
            if own.valid() && key::user_key(own.key()) == user {
                return Ok(true);
            }
            other.step()?;
        }
        Ok(true)
    }
}

fn open_standalone(bytes: &Bytes) -> Result<Arc<Table>, LsmError> {
    open(bytes, None, 0, &Arc::new(BlockCache::new(0, 0)))
}

fn open(
    bytes: &Bytes,
    sequence: Option<u64>,
    number: u64,
    cache: &Arc<BlockCache>,
) -> Result<Arc<Table>, LsmError> {
    let source = TableSource {
        path: "a table in memory".into(),
        number,
        tag: None,
        size: None,
        sequence,
    };
    Table::open_in(TableStorage::Memory(bytes.clone()), source, cache).map(Arc::new)
}
