//! Opens tables and reads their blocks.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use tinykv_env::{Env, is_unreadable};

use super::block::{Block, BlockIter};
use super::compress::Codec;
use super::counts::BlockCounts;
use super::filter::{self, Filter};
use super::format::{
    self, BLOCK_TRAILER_BYTES, FOOTER_BYTES, FORMAT_VERSION, Footer, FooterError, Handle,
    Properties,
};
use super::medium::TableStorage;
use super::read_ahead::ReadAhead;
use super::top_index::{Partition, TopIndex};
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
    /// The key has a value in a [value file](crate::values).
    Reference {
        sequence: u64,
        encoded: Bytes,
    },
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

/// An open, immutable table. Its blocks are read on demand.
#[derive(Debug)]
pub(crate) struct Table {
    source: TableSource,
    medium: TableStorage,
    size: u64,
    tag: u32,
    salt: u64,
    pub(super) top: TopIndex,
    pub(super) counts: BlockCounts,
    /// Whether this handle has put index or filter partitions into the cache.
    has_cached: AtomicBool,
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
            top: TopIndex::default(),
            counts: BlockCounts::default(),
            has_cached: AtomicBool::new(false),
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
            self.top = TopIndex::decode(bytes).map_err(|m| self.corrupt(footer.top_index, m))?;
            self.cache.on_open(self.top.bytes());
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
        &self.top.partitions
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
        self.top
            .partitions
            .partition_point(|p| key::compare(self.top.last_key(p), target).is_lt())
    }

    /// Translates a seek target to the stored form. An ingested table has one version of each key,
    /// whose stored sequence number has no meaning.
    pub(super) fn stored_target(&self, target: &[u8]) -> Vec<u8> {
        let Some(sequence) = self.source.sequence else {
            return target.to_vec();
        };
        let user = key::user_key(target);
        if key::sequence(target) >= sequence {
            key::encode_seek(user, key::SEQUENCE_MAX)
        } else {
            // The key's version is too new, so seek to the next possible key.
            key::encode_seek(&[user, &[0]].concat(), key::SEQUENCE_MAX)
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
        let partitions = self.top.partitions.iter().take(last + 1).skip(first);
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

    /// Reads and verifies every block, and checks that the entries are in ascending order.
    pub(crate) fn verify(self: &Arc<Table>) -> Result<(), LsmError> {
        for partition in &self.top.partitions {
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
            let user = key::user_key(iter.key());
            if user < self.properties.smallest || user > self.properties.largest {
                return Err(LsmError::corruption(
                    self.path(),
                    0,
                    "a key outside the bounds",
                ));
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

    /// Returns an index partition. Fails if `fetch` forbids a necessary wait.
    pub(super) fn index(&self, handle: Handle, fetch: ReadPolicy) -> Result<Arc<Block>, LsmError> {
        self.try_index(handle, fetch)?
            .ok_or_else(LsmError::would_block)
    }

    pub(super) fn try_index(
        &self,
        handle: Handle,
        fetch: ReadPolicy,
    ) -> Result<Option<Arc<Block>>, LsmError> {
        let parse = |bytes| Ok(CacheEntry::Index(Arc::new(Block::parse(bytes)?)));
        match self.metadata(handle, fetch, parse)? {
            Some(CacheEntry::Index(block)) => Ok(Some(block)),
            Some(_) => Err(self.corrupt(handle, Malformed("not an index"))),
            None => Ok(None),
        }
    }

    pub(super) fn filter(
        &self,
        handle: Handle,
        fetch: ReadPolicy,
    ) -> Result<Option<Arc<Filter>>, LsmError> {
        let parse = |bytes: Bytes| Ok(CacheEntry::Filter(Arc::new(Filter::parse(&bytes)?)));
        match self.metadata(handle, fetch, parse)? {
            Some(CacheEntry::Filter(filter)) => Ok(Some(filter)),
            Some(_) => Err(self.corrupt(handle, Malformed("not a filter"))),
            None => Ok(None),
        }
    }

    pub(super) fn is_filter_cached(&self, handle: Handle) -> bool {
        self.cache.has_metadata((self.source.number, handle.offset))
    }

    fn metadata(
        &self,
        handle: Handle,
        fetch: ReadPolicy,
        parse: fn(Bytes) -> Result<CacheEntry, Malformed>,
    ) -> Result<Option<CacheEntry>, LsmError> {
        let cache_key = (self.source.number, handle.offset);
        if fetch != ReadPolicy::FileOnly
            && let Some(entry) = self.cache.metadata(cache_key)
        {
            return Ok(Some(entry));
        }
        let Some(framed) = self.read_uncached(handle, fetch, None)? else {
            return Ok(None);
        };
        let entry = parse(self.unframe(framed, handle)?).map_err(|m| self.corrupt(handle, m))?;
        if fetch.fills_cache() {
            self.has_cached.store(true, Ordering::Relaxed);
            self.cache.insert(cache_key, entry.clone());
        }
        Ok(Some(entry))
    }

    /// Returns a data block. Fails if `fetch` forbids a necessary wait.
    pub(super) fn block(
        &self,
        handle: Handle,
        fetch: ReadPolicy,
        ahead: Option<&mut ReadAhead>,
    ) -> Result<Arc<Block>, LsmError> {
        self.try_block(handle, fetch, ahead)?
            .ok_or_else(LsmError::would_block)
    }

    pub(super) fn try_block(
        &self,
        handle: Handle,
        fetch: ReadPolicy,
        ahead: Option<&mut ReadAhead>,
    ) -> Result<Option<Arc<Block>>, LsmError> {
        let cache_key = (self.source.number, handle.offset);
        if fetch != ReadPolicy::FileOnly
            && let Some(CacheEntry::Data(block)) = self.cache.data(cache_key)
        {
            return Ok(Some(block));
        }
        let Some(framed) = self.read_uncached(handle, fetch, ahead)? else {
            return Ok(None);
        };
        let len = handle.len as usize;
        let compressed = (fetch == ReadPolicy::ReadOnce && framed[len] == Codec::Zstd as u8)
            .then(|| framed.slice(..len));
        let mut block =
            Block::parse(self.unframe(framed, handle)?).map_err(|m| self.corrupt(handle, m))?;
        block.compressed = compressed;
        let block = Arc::new(block);
        if fetch.fills_cache() {
            self.cache
                .insert(cache_key, CacheEntry::Data(block.clone()));
        }
        Ok(Some(block))
    }

    /// Reads a framed, unverified block, or returns `None` if `fetch` forbids the wait.
    fn read_uncached(
        &self,
        handle: Handle,
        fetch: ReadPolicy,
        ahead: Option<&mut ReadAhead>,
    ) -> Result<Option<Bytes>, LsmError> {
        self.check_bounds(handle)?;
        match (fetch, ahead) {
            (ReadPolicy::CacheOnly, _) => Ok(None),
            (ReadPolicy::NoWait, _) => Ok(self.try_read_framed(handle)),
            (_, Some(ahead)) => ahead.read(self, handle).map(Some),
            (_, None) => self.read_framed(handle).map(Some),
        }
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
    pub(crate) fn read_bytes(&self, offset: u64, len: usize) -> Result<Vec<u8>, LsmError> {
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
        let cached = if *self.has_cached.get_mut() {
            self.partitions()
        } else {
            &[]
        };
        let offsets = cached
            .iter()
            .flat_map(|it| [it.index.offset, it.filter.offset]);
        self.cache
            .on_close(self.top.bytes(), offsets.map(|it| (self.source.number, it)));
    }
}
