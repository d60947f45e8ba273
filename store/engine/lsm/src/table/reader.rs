//! Opens tables and reads their blocks.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tinykv_env::{Env, is_unreadable};

use super::block::{Block, BlockIter};
use super::filter::{self, Filter};
use super::format::{
    self, BLOCK_TRAILER_BYTES, FOOTER_BYTES, FORMAT_VERSION, Footer, FooterError, Handle,
    Properties,
};
use super::medium::TableStorage;
use super::read_ahead::ReadAhead;
use crate::LsmError;
use crate::cache::{BlockCache, CacheEntry, FilterCounters};
use crate::codec::{Malformed, Reader};
use crate::key::{self, Kind};
use crate::memtable::KeyVersion;
use crate::tombstone::Fragments;

/// Maximum size of a block that [`ReadPolicy::NoWait`] reads, in bytes. Verifying and uncompressing a
/// larger one would itself delay the calling thread.
const NO_WAIT_BYTES_MAX: u32 = 256 << 10;

/// The cache policy for reading blocks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadPolicy {
    /// Reads only from the cache.
    CacheOnly,
    /// Like `Read`, but reads from the file only what the operating system has in memory.
    NoWait,
    /// Reads from the cache or the file, and caches blocks read from the file.
    Read,
    /// Reads from the cache or the file without filling the cache. Used by background work.
    ReadOnce,
    /// Reads from the file, bypassing the cache. Used for verification.
    FileOnly,
}

impl ReadPolicy {
    /// Returns whether the read may wait for a disk. Only such a read always yields its block.
    pub(crate) fn may_wait(self) -> bool {
        !matches!(self, ReadPolicy::CacheOnly | ReadPolicy::NoWait)
    }

    fn fills_cache(self) -> bool {
        matches!(self, ReadPolicy::Read | ReadPolicy::NoWait)
    }
}

/// The result of looking up a key in a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    Found(KeyVersion),
    Missing,
    NeedsRead,
}

/// The location of a table and its expected metadata.
#[derive(Clone, Debug)]
pub(crate) struct TableSource {
    pub(crate) path: PathBuf,
    /// The file number, which identifies the table in the cache.
    pub(crate) number: u64,
    /// The footer checksum recorded in a version edit, or `None` for an external file.
    pub(crate) tag: Option<u32>,
    /// The size recorded in a version edit, or `None` for an external file.
    pub(crate) size: Option<u64>,
    /// The sequence number of all entries, if the table was ingested.
    pub(crate) sequence: Option<u64>,
}

/// One partition of the index.
#[derive(Debug)]
pub(super) struct Partition {
    /// The partition's last internal key, as stored.
    pub(super) last_key: Bytes,
    pub(super) index: Handle,
    pub(super) filter: Handle,
}

/// An open, immutable table. Its blocks are read on demand.
#[derive(Debug)]
pub(crate) struct Table {
    source: TableSource,
    medium: TableStorage,
    size: u64,
    tag: u32,
    salt: u64,
    partitions: Vec<Partition>,
    tombstones: Arc<Fragments>,
    properties: Properties,
    cache: Arc<BlockCache>,
}

impl Table {
    pub(crate) fn open(
        env: &Arc<dyn Env>,
        source: TableSource,
        cache: &Arc<BlockCache>,
    ) -> Result<Table, LsmError> {
        Table::open_in(TableStorage::Disk(env.clone()), source, cache)
    }

    pub(crate) fn open_in(
        medium: TableStorage,
        source: TableSource,
        cache: &Arc<BlockCache>,
    ) -> Result<Table, LsmError> {
        let path = &source.path;
        let size = medium.len(&source, &cache.files)?;
        if source.size.is_some_and(|recorded| recorded != size) {
            let reason = format!("{size} bytes long instead of {}", source.size.unwrap_or(0));
            return Err(LsmError::corruption(path, size, reason));
        }
        let footer_offset = size
            .checked_sub(FOOTER_BYTES as u64)
            .ok_or_else(|| LsmError::corruption(path, 0, "too short for a table"))?;
        let mut footer = [0; FOOTER_BYTES];
        medium.read(&source, &cache.files, &mut footer, footer_offset)?;
        let (footer, tag) = Footer::decode(&footer).map_err(|error| match error {
            FooterError::Malformed(Malformed(reason)) => {
                LsmError::corruption(path, footer_offset, reason)
            }
            FooterError::Newer(found) => LsmError::NewerFormat {
                file: path.clone(),
                found,
                known: FORMAT_VERSION,
            },
        })?;
        if source.tag.is_some_and(|recorded| recorded != tag) {
            let reason = "not the table that the MANIFEST names";
            return Err(LsmError::corruption(path, footer_offset, reason));
        }
        let mut table = Table {
            medium,
            size,
            tag,
            salt: footer.salt,
            partitions: Vec::new(),
            tombstones: Arc::new(Fragments::default()),
            properties: Properties::default(),
            cache: cache.clone(),
            source,
        };
        table.load(&footer)?;
        Ok(table)
    }

    fn load(&mut self, footer: &Footer) -> Result<(), LsmError> {
        let bytes = self.read(footer.properties)?;
        self.properties =
            Properties::decode(&bytes).map_err(|m| self.corrupt(footer.properties, m))?;
        if !footer.tombstones.is_none() {
            let bytes = self.read(footer.tombstones)?;
            let tombstones =
                Fragments::decode(&bytes).map_err(|m| self.corrupt(footer.tombstones, m))?;
            self.tombstones = Arc::new(tombstones);
        }
        if !footer.top_index.is_none() {
            let bytes = self.read(footer.top_index)?;
            self.partitions =
                decode_top_index(bytes).map_err(|m| self.corrupt(footer.top_index, m))?;
        }
        Ok(())
    }

    pub(crate) fn path(&self) -> &Path {
        &self.source.path
    }

    pub(crate) fn size(&self) -> u64 {
        self.size
    }

    pub(crate) fn tag(&self) -> u32 {
        self.tag
    }

    pub(crate) fn properties(&self) -> &Properties {
        &self.properties
    }

    pub(crate) fn tombstones(&self) -> &Arc<Fragments> {
        &self.tombstones
    }

    pub(super) fn partitions(&self) -> &[Partition] {
        &self.partitions
    }

    pub(super) fn sequence(&self) -> Option<u64> {
        self.source.sequence
    }

    /// Returns the hash of a user key for this table's filters.
    pub(super) fn filter_hash(&self, user: &[u8]) -> u64 {
        filter::hash(user, self.properties.prefix_rule.as_ref())
    }

    /// Returns the counters of filter checks.
    pub(super) fn filter_counters(&self) -> &FilterCounters {
        &self.cache.filters
    }

    /// Returns the partition that holds the first entry at or after `target`, comparing keys as
    /// they are stored.
    pub(super) fn partition_at(&self, target: &[u8]) -> usize {
        self.partitions
            .partition_point(|p| key::compare(&p.last_key, target).is_lt())
    }

    /// Translates a seek target to the stored form. An ingested table stores all entries with
    /// sequence number 0, regardless of their sequence number in the tree.
    pub(super) fn stored_target(&self, target: &[u8]) -> Vec<u8> {
        let Some(sequence) = self.source.sequence else {
            return target.to_vec();
        };
        let user = key::user_key(target);
        if key::sequence(target) >= sequence {
            key::encode_seek(user, 0)
        } else {
            // Seek past every version of the user key, because all are too new.
            key::encode(user, 0, Kind::Delete)
        }
    }

    /// Returns whether the filters may contain a key that consists of `prefix` and `suffix_bytes`
    /// more bytes. Reads only filters, never data. An unreadable filter counts as a match.
    pub(crate) fn may_contain_versions(&self, prefix: &[u8], suffix_bytes: usize) -> bool {
        let rule = self.properties.prefix_rule.as_ref();
        if !rule.is_some_and(|rule| rule.yields_prefix(prefix, suffix_bytes)) {
            return true;
        }
        let mut last = prefix.to_vec();
        last.resize(prefix.len() + suffix_bytes, 0xff);
        let first = self.partition_at(&key::encode_seek(prefix, key::SEQUENCE_MAX));
        let last = self.partition_at(&key::encode(&last, 0, Kind::Delete));
        let hash = filter::hash(prefix, None);
        let partitions = self.partitions.iter().take(last + 1).skip(first);
        let mut filters = partitions.map(|partition| partition.filter);
        let found = filters.any(|filter| {
            filter.is_none()
                || !matches!(self.filter(filter, ReadPolicy::Read), Ok(Some(f)) if !f.may_contain(hash))
        });
        self.cache.filters.record_check(found);
        found
    }

    /// Returns the handle of the data block that an index entry points to.
    pub(super) fn data_handle(
        &self,
        index_handle: Handle,
        index: &BlockIter,
    ) -> Result<Handle, LsmError> {
        Handle::decode(&mut Reader::new(index.value_slice()))
            .map_err(|m| self.corrupt(index_handle, m))
    }

    /// Returns the approximate file offset of the user key.
    pub(crate) fn offset_of(&self, user: &[u8]) -> u64 {
        let target = key::encode_seek(user, key::SEQUENCE_MAX);
        let Some(partition) = self.partitions.get(self.partition_at(&target)) else {
            return self.size;
        };
        // The partition's index gives the block's offset. If it is unreadable, fall back to the
        // index's own offset, which follows the partition's data.
        if let Ok(Some(index)) = self.try_block(partition.index, ReadPolicy::Read) {
            let mut index = BlockIter::new(index, None);
            if index.seek(&target).is_ok()
                && index.valid()
                && let Ok(handle) = Handle::decode(&mut Reader::new(index.value_slice()))
            {
                return handle.offset;
            }
        }
        partition.index.offset
    }

    /// Reads and verifies every block, and checks that the entries are in ascending order.
    pub(crate) fn verify(self: &Arc<Table>) -> Result<(), LsmError> {
        for partition in &self.partitions {
            if !partition.filter.is_none() {
                self.filter(partition.filter, ReadPolicy::FileOnly)?;
            }
        }
        let mut entries = 0;
        let mut last: Vec<u8> = Vec::new();
        let mut iter = super::TableIter::new(self.clone(), ReadPolicy::FileOnly);
        iter.first()?;
        while iter.valid() {
            if !last.is_empty() && key::compare(&last, iter.key()).is_ge() {
                return Err(LsmError::corruption(self.path(), 0, "keys out of order"));
            }
            last.clear();
            last.extend_from_slice(iter.key());
            entries += 1;
            iter.next()?;
        }
        if entries != self.properties.entries {
            let reason = "the entry count differs from the recorded one";
            return Err(LsmError::corruption(self.path(), 0, reason));
        }
        Ok(())
    }

    /// Returns a data or index block. `fetch` must be one that [may wait](ReadPolicy::may_wait).
    pub(super) fn block(&self, handle: Handle, fetch: ReadPolicy) -> Result<Arc<Block>, LsmError> {
        self.try_block(handle, fetch)?
            .ok_or_else(|| LsmError::corruption(self.path(), handle.offset, "not in the cache"))
    }

    /// Like `block`, but reads through an iterator's read-ahead buffer.
    pub(super) fn block_with_read_ahead(
        &self,
        handle: Handle,
        fetch: ReadPolicy,
        ahead: &mut ReadAhead,
    ) -> Result<Arc<Block>, LsmError> {
        self.find_block(handle, fetch, |table| ahead.read(table, handle))?
            .ok_or_else(|| LsmError::corruption(self.path(), handle.offset, "not in the cache"))
    }

    pub(super) fn try_block(
        &self,
        handle: Handle,
        fetch: ReadPolicy,
    ) -> Result<Option<Arc<Block>>, LsmError> {
        self.find_block(handle, fetch, |table| table.read_framed(handle))
    }

    fn find_block(
        &self,
        handle: Handle,
        fetch: ReadPolicy,
        read: impl FnOnce(&Table) -> Result<Bytes, LsmError>,
    ) -> Result<Option<Arc<Block>>, LsmError> {
        let cache_key = (self.source.number, handle.offset);
        if fetch != ReadPolicy::FileOnly
            && let Some(CacheEntry::Block(block)) = self.cache.get(cache_key)
        {
            return Ok(Some(block));
        }
        let Some(bytes) = self.read_uncached(handle, fetch, read)? else {
            return Ok(None);
        };
        let block = Arc::new(Block::parse(bytes).map_err(|m| self.corrupt(handle, m))?);
        if fetch.fills_cache() {
            self.cache
                .insert(cache_key, CacheEntry::Block(block.clone()));
        }
        Ok(Some(block))
    }

    pub(super) fn filter(
        &self,
        handle: Handle,
        fetch: ReadPolicy,
    ) -> Result<Option<Arc<Filter>>, LsmError> {
        let cache_key = (self.source.number, handle.offset);
        if fetch != ReadPolicy::FileOnly
            && let Some(CacheEntry::Filter(filter)) = self.cache.get(cache_key)
        {
            return Ok(Some(filter));
        }
        let read = |table: &Table| table.read_framed(handle);
        let Some(bytes) = self.read_uncached(handle, fetch, read)? else {
            return Ok(None);
        };
        let filter = Arc::new(Filter::parse(&bytes).map_err(|m| self.corrupt(handle, m))?);
        if fetch.fills_cache() {
            self.cache
                .insert(cache_key, CacheEntry::Filter(filter.clone()));
        }
        Ok(Some(filter))
    }

    /// Reads and verifies a block that the cache lacks, or returns `None` if `fetch` forbids the
    /// wait. `read` returns the framed block, and may wait.
    fn read_uncached(
        &self,
        handle: Handle,
        fetch: ReadPolicy,
        read: impl FnOnce(&Table) -> Result<Bytes, LsmError>,
    ) -> Result<Option<Bytes>, LsmError> {
        if fetch == ReadPolicy::CacheOnly {
            return Ok(None);
        }
        self.check_bounds(handle)?;
        let framed = match fetch {
            ReadPolicy::NoWait => self.try_read_framed(handle),
            _ => Some(read(self)?),
        };
        framed.map(|it| self.unframe(it, handle)).transpose()
    }

    fn try_read_framed(&self, handle: Handle) -> Option<Bytes> {
        if handle.len > NO_WAIT_BYTES_MAX {
            return None;
        }
        let mut bytes = vec![0; handle.len as usize + BLOCK_TRAILER_BYTES];
        self.medium
            .try_read(&self.source, &self.cache.files, &mut bytes, handle.offset)
            .then(|| Bytes::from(bytes))
    }

    /// Reads and verifies a block.
    fn read(&self, handle: Handle) -> Result<Bytes, LsmError> {
        self.check_bounds(handle)?;
        self.unframe(self.read_framed(handle)?, handle)
    }

    /// Verifies a block's checksum in the file, without uncompressing the block.
    pub(super) fn check_block(
        &self,
        handle: Handle,
        ahead: &mut ReadAhead,
    ) -> Result<(), LsmError> {
        self.check_bounds(handle)?;
        let checked = format::check_frame(&ahead.read(self, handle)?, self.salt, handle.offset);
        checked.map(drop).map_err(|m| self.corrupt(handle, m))
    }

    fn check_bounds(&self, handle: Handle) -> Result<(), LsmError> {
        let len = u64::from(handle.len) + BLOCK_TRAILER_BYTES as u64;
        let end = handle.offset.checked_add(len);
        if end.is_none_or(|end| end > self.size) {
            return Err(self.corrupt(handle, Malformed("a block beyond the end of the file")));
        }
        Ok(())
    }

    fn read_framed(&self, handle: Handle) -> Result<Bytes, LsmError> {
        let len = handle.len as usize + BLOCK_TRAILER_BYTES;
        self.read_bytes(handle.offset, len).map(Bytes::from)
    }

    /// Reads a byte range, which must be within the file.
    pub(super) fn read_bytes(&self, offset: u64, len: usize) -> Result<Vec<u8>, LsmError> {
        let mut bytes = vec![0; len];
        self.medium
            .read(&self.source, &self.cache.files, &mut bytes, offset)
            .inspect_err(|error| {
                if is_unreadable(error) {
                    self.suspect();
                }
            })?;
        Ok(bytes)
    }

    fn unframe(&self, framed: Bytes, handle: Handle) -> Result<Bytes, LsmError> {
        format::unframe(framed, self.salt, handle.offset).map_err(|m| self.corrupt(handle, m))
    }

    pub(super) fn corrupt(&self, handle: Handle, malformed: Malformed) -> LsmError {
        self.suspect();
        LsmError::corruption(self.path(), handle.offset, malformed.0)
    }

    fn suspect(&self) {
        self.cache.suspects.lock().insert(self.source.number);
    }
}

/// Closes the table's file, because a removed file uses disk space for as long as it is open.
impl Drop for Table {
    fn drop(&mut self) {
        self.cache.files.close(self.source.number);
    }
}

pub(super) fn decode_top_index(bytes: Bytes) -> Result<Vec<Partition>, Malformed> {
    let mut iter = BlockIter::new(Arc::new(Block::parse(bytes)?), None);
    let mut partitions: Vec<Partition> = Vec::new();
    iter.first()?;
    while iter.valid() {
        let value = iter.value();
        let mut reader = Reader::new(&value);
        let index = Handle::decode(&mut reader)?;
        let filter = Handle::decode(&mut reader)?;
        let last_key = Bytes::copy_from_slice(iter.key());
        let rises = partitions
            .last()
            .is_none_or(|last| key::compare(&last.last_key, &last_key).is_lt());
        if !rises {
            return Err(Malformed("partitions out of order"));
        }
        partitions.push(Partition {
            last_key,
            index,
            filter,
        });
        iter.next()?;
    }
    Ok(partitions)
}
