//! Point lookups, which search the memtables and then the tables, newest first.

use std::sync::Arc;

use bytes::Bytes;

use super::Snapshot;
use crate::LsmError;
use crate::key;
use crate::table::{Lookup, PointReader, ReadPolicy, Table};
use crate::values::{self, Part};
use crate::version::TableFile;

/// The result of a lookup that does not wait for a disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cached {
    /// The key has this value.
    Found(Bytes),
    /// The key does not exist.
    Missing,
    /// The result depends on a block that is not in memory.
    NeedsRead,
}

impl Snapshot {
    /// Returns the value of a key, or `None` if the key does not exist.
    ///
    /// # Errors
    /// Fails on an I/O error or corruption. The error names the file.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, LsmError> {
        match self.lookup(key, ReadPolicy::Read)? {
            Cached::Found(value) => Ok(Some(value)),
            Cached::Missing => Ok(None),
            Cached::NeedsRead => unreachable!("a lookup that may read does"),
        }
    }

    /// Looks up a key in memory only, without any I/O.
    ///
    /// # Errors
    /// Fails if a cached block is corrupt.
    pub fn get_cached(&self, key: &[u8]) -> Result<Cached, LsmError> {
        self.lookup(key, ReadPolicy::CacheOnly)
    }

    /// Like [`Snapshot::get_cached`], but also reads, verifies and caches the filter, index and data
    /// blocks that the operating system has in memory. A table that is not open yields
    /// [`Cached::NeedsRead`], and so does a block above 256 KiB.
    ///
    /// The operating system may start to load a missing block, and may briefly wait while it does.
    /// A thread that must never wait uses `get_cached`.
    ///
    /// # Errors
    /// Fails if a block is corrupt. An I/O error yields `NeedsRead`, and [`Snapshot::get`] reports
    /// it.
    pub fn try_get(&self, key: &[u8]) -> Result<Cached, LsmError> {
        self.lookup(key, ReadPolicy::NoWait)
    }

    /// Like [`Snapshot::get`], but returns only the [header](crate::CompactionFilter::header_bytes) of a
    /// value that is [stored beside the tree](crate::Lsm::separate_values).
    ///
    /// # Errors
    /// Same as [`Snapshot::get`].
    pub fn get_header(&self, key: &[u8]) -> Result<Option<Bytes>, LsmError> {
        match self.lookup_part(key, ReadPolicy::Read, Part::Header)? {
            Cached::Found(value) => Ok(Some(value)),
            Cached::Missing => Ok(None),
            Cached::NeedsRead => unreachable!("a lookup that may read does"),
        }
    }

    /// Like [`Snapshot::try_get`], but returns what [`Snapshot::get_header`] does.
    ///
    /// # Errors
    /// Same as [`Snapshot::try_get`].
    pub fn try_get_header(&self, key: &[u8]) -> Result<Cached, LsmError> {
        self.lookup_part(key, ReadPolicy::NoWait, Part::Header)
    }

    /// Prefetches the memory for a later lookup of `key`. Lookups mostly wait for memory, and
    /// announcing several keys together overlaps those waits.
    pub fn announce(&self, key: &[u8]) {
        self.state.memtables().for_each(|it| it.prefetch(key));
    }

    /// Returns the values of several keys, in the order of `keys`. Keys in the same block share one
    /// block read.
    ///
    /// # Errors
    /// Same as [`Snapshot::get`]. One unreadable key fails the whole call.
    pub fn multi_get<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<Bytes>>, LsmError> {
        // Sort the keys so that those in the same block are adjacent.
        let mut order: Vec<usize> = (0..keys.len()).collect();
        order.sort_by(|&a, &b| keys[a].as_ref().cmp(keys[b].as_ref()));
        let mut asked: Vec<KeyLookup<'_>> = order
            .iter()
            .map(|&index| KeyLookup::new(keys[index].as_ref(), self.sequence, Part::Whole))
            .collect();
        for asked in &mut asked {
            asked.answer = self.search_memtables(asked)?;
        }
        self.search_tables(&mut asked, ReadPolicy::Read)?;
        let mut values = vec![None; keys.len()];
        for (index, asked) in order.into_iter().zip(asked) {
            values[index] = match asked.answer {
                Some(Cached::Found(value)) => Some(value),
                _ => None,
            };
        }
        Ok(values)
    }

    pub(crate) fn lookup(&self, user: &[u8], fetch: ReadPolicy) -> Result<Cached, LsmError> {
        self.lookup_part(user, fetch, Part::Whole)
    }

    fn lookup_part(&self, user: &[u8], fetch: ReadPolicy, part: Part) -> Result<Cached, LsmError> {
        let mut asked = KeyLookup::new(user, self.sequence, part);
        asked.answer = self.search_memtables(&mut asked)?;
        if asked.answer.is_none() {
            self.search_tables(std::slice::from_mut(&mut asked), fetch)?;
        }
        Ok(asked.answer.unwrap_or(Cached::Missing))
    }

    /// Looks up a key in the memtables, newest first. Returns `None` if the tables must be
    /// searched.
    fn search_memtables(&self, asked: &mut KeyLookup<'_>) -> Result<Option<Cached>, LsmError> {
        for memtable in self.state.memtables() {
            asked.cover = asked
                .cover
                .max(memtable.covering_sequence(asked.user, self.sequence));
            if let Some(found) = memtable.get(asked.user, self.sequence)? {
                return Ok(Some(resolve_version(
                    found.sequence,
                    found.value,
                    asked.cover,
                )));
            }
            if asked.cover > 0 {
                // All remaining sources are older than the range delete.
                return Ok(Some(Cached::Missing));
            }
        }
        Ok(None)
    }

    /// Looks up sorted keys in the tables, newest first.
    fn search_tables(
        &self,
        asked: &mut [KeyLookup<'_>],
        fetch: ReadPolicy,
    ) -> Result<(), LsmError> {
        let version = &self.state.version;
        for file in version.level(0) {
            let mut getter = None;
            for asked in asked.iter_mut().filter(|asked| asked.answer.is_none()) {
                if file.meta().range.contains(asked.user) {
                    asked.search_table(file, &mut getter, PointReader::new, fetch)?;
                }
            }
        }
        for level in (1..version.level_count()).filter(|it| !version.level(*it).is_empty()) {
            let open = if level + 1 == version.level_count() {
                PointReader::for_last_level
            } else {
                PointReader::new
            };
            let mut last: Option<&Arc<TableFile>> = None;
            let mut getter = None;
            for asked in asked.iter_mut().filter(|asked| asked.answer.is_none()) {
                let Some(file) = version.find(level, asked.user) else {
                    continue;
                };
                if last.is_none_or(|last| !Arc::ptr_eq(last, file)) {
                    last = Some(file);
                    getter = None;
                }
                asked.search_table(file, &mut getter, open, fetch)?;
            }
        }
        Ok(())
    }
}

/// The state of one key's lookup.
struct KeyLookup<'a> {
    user: &'a [u8],
    sequence: u64,
    part: Part,
    /// The internal key to seek, built when the first table is searched.
    seek: Option<Vec<u8>>,
    /// The sequence number of the newest range delete that covers the key in the sources searched
    /// so far.
    cover: u64,
    answer: Option<Cached>,
}

impl<'a> KeyLookup<'a> {
    fn new(user: &'a [u8], sequence: u64, part: Part) -> KeyLookup<'a> {
        KeyLookup {
            user,
            sequence,
            part,
            seek: None,
            cover: 0,
            answer: None,
        }
    }

    /// Looks up the key in one table. `getter` caches that table's getter across keys.
    fn search_table(
        &mut self,
        file: &TableFile,
        getter: &mut Option<PointReader>,
        open: fn(Arc<Table>, ReadPolicy) -> PointReader,
        fetch: ReadPolicy,
    ) -> Result<(), LsmError> {
        if self.cover > file.meta().largest_sequence {
            return Ok(());
        }
        if !fetch.may_wait() && file.table_if_open().is_none() {
            self.answer = Some(Cached::NeedsRead);
            return Ok(());
        }
        let getter = match getter {
            Some(getter) => getter,
            None => getter.insert(open(file.table()?, fetch)),
        };
        if file.meta().range_tombstones > 0 {
            let tombstones = getter.table().tombstones();
            let cover = tombstones.covering_sequence(self.user, self.sequence);
            self.cover = self.cover.max(cover);
        }
        let seek = self
            .seek
            .get_or_insert_with(|| key::encode_seek(self.user, self.sequence));
        self.answer = match getter.get(self.user, seek)? {
            Lookup::Found(found) => Some(resolve_version(found.sequence, found.value, self.cover)),
            Lookup::Reference { sequence, .. } if sequence <= self.cover => Some(Cached::Missing),
            Lookup::Reference { encoded, .. } if self.part == Part::Header => {
                Some(Cached::Found(values::header(file, &encoded)?.0))
            }
            Lookup::Reference { encoded, .. } => {
                Some(match values::read(file, self.user, &encoded, fetch) {
                    Err(error) if error.is_would_block() && !fetch.may_wait() => Cached::NeedsRead,
                    read => Cached::Found(read?),
                })
            }
            Lookup::Missing => None,
            Lookup::NeedsRead => Some(Cached::NeedsRead),
        };
        Ok(())
    }
}

fn resolve_version(sequence: u64, value: Option<Bytes>, cover: u64) -> Cached {
    match value {
        Some(value) if cover < sequence => Cached::Found(value),
        _ => Cached::Missing,
    }
}
