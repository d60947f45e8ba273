//! A finished table as bytes in memory, for bulk loads that go through the caller's log.
//!
//! [`WriteBatch::ingest`](crate::WriteBatch::ingest) attaches it to the active memtable. So it needs no I/O, and is
//! visible and durable in the order of writes like any put. The flush writes its bytes as they are, if it can.

use std::sync::Arc;

use bytes::Bytes;

use crate::cache::BlockCache;
use crate::iter::Source;
use crate::key;
use crate::range::KeyRange;
use crate::sst_writer::add_external;
use crate::table::{Fetch, Medium, Table, TableIter, TableSettings, TableSource, TableWriter};
use crate::version::FileMeta;
use crate::{LsmError, LsmOptions};

/// See the module. It has at least one key. Cloning is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TableImage {
    bytes: Bytes,
    /// Without number and sequence.
    meta: Arc<FileMeta>,
}

/// An image in a memtable.
#[derive(Debug)]
pub(crate) struct AttachedTable {
    pub(crate) image: TableImage,
    /// Of all its entries.
    pub(crate) sequence: u64,
    pub(crate) table: Arc<Table>,
}

impl TableImage {
    /// The table of these pairs, laid out for the last level. `salt` is a random number for its checksums.
    ///
    /// # Errors
    /// `InvalidInput` if there is no pair, or one is too long or out of order.
    pub fn build<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        options: &LsmOptions,
        salt: u64,
        pairs: impl IntoIterator<Item = (K, V)>,
    ) -> Result<TableImage, LsmError> {
        options.validate()?;
        let mut writer = TableWriter::in_memory(TableSettings::new(options, true), salt, true);
        for (key, value) in pairs {
            add_external(&mut writer, key.as_ref(), value.as_ref())?;
        }
        TableImage::parse(writer.into_bytes()?)
    }

    /// Takes what [`TableImage::bytes`] gave. Blocks of data are checked when they are read.
    ///
    /// # Errors
    /// The bytes are no such table.
    pub fn parse(bytes: Bytes) -> Result<TableImage, LsmError> {
        let table = open_alone(&bytes)?;
        let meta = Arc::new(FileMeta::from_parts(
            0,
            table.size(),
            table.tag(),
            table.properties(),
        ));
        match table.properties().external && meta.entries > 0 {
            true => Ok(TableImage { bytes, meta }),
            false => Err(LsmError::invalid(
                "the table is empty, or not made for ingest",
            )),
        }
    }

    /// The table as it would stand in a file.
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }

    /// Its first and its last key.
    pub fn bounds(&self) -> [&Bytes; 2] {
        [&self.meta.range.start, &self.meta.range.end]
    }

    /// Whether a key lies within its bounds.
    pub fn spans(&self, key: &[u8]) -> bool {
        self.meta.range.contains(key)
    }

    /// Its keys and values, in order.
    ///
    /// # Errors
    /// A block is damaged.
    pub fn pairs(&self) -> Result<Vec<(Bytes, Bytes)>, LsmError> {
        let (mut pairs, mut iter) = (
            Vec::new(),
            TableIter::new(open_alone(&self.bytes)?, Fetch::FileOnly),
        );
        iter.first()?;
        while iter.valid() {
            pairs.push((Bytes::copy_from_slice(key::user(iter.key())), iter.value()));
            iter.next()?;
        }
        Ok(pairs)
    }

    pub(crate) fn meta(&self) -> &FileMeta {
        &self.meta
    }

    /// Opens it for a tree; `number` names it in the cache.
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

    pub(crate) fn source(&self, fetch: Fetch) -> Source {
        Source::Table(TableIter::new(Arc::clone(&self.table), fetch))
    }
}

fn open_alone(bytes: &Bytes) -> Result<Arc<Table>, LsmError> {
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
    Table::open_in(Medium::Memory(bytes.clone()), source, cache).map(Arc::new)
}
