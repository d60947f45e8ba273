//! Lookups of single keys: in the memtables, then in the tables, newest first.

use std::sync::Arc;

use bytes::Bytes;

use super::Snapshot;
use crate::LsmError;
use crate::key;
use crate::table::{Fetch, Getter, Lookup};
use crate::version::TableFile;

/// What can be said about a key without I/O.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Cached {
    /// It has this value.
    Found(Bytes),
    /// It has none.
    Missing,
    /// A block that is not in memory has to be read to know.
    NeedsRead,
}

impl Snapshot {
    /// The value of a key.
    ///
    /// # Errors
    /// I/O and damage; both name the file.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, LsmError> {
        match self.lookup(key, Fetch::Read)? {
            Cached::Found(value) => Ok(Some(value)),
            Cached::Missing => Ok(None),
            Cached::NeedsRead => unreachable!("a lookup that may read does"),
        }
    }

    /// The value of a key as far as memory knows it. Does no I/O.
    ///
    /// # Errors
    /// Damage found in a block that is in memory.
    pub fn get_cached(&self, key: &[u8]) -> Result<Cached, LsmError> {
        self.lookup(key, Fetch::CacheOnly)
    }

    /// Announces a lookup. Lookups mostly wait for memory; those that are announced together wait at the same time.
    pub fn announce(&self, key: &[u8]) {
        self.state.memtables().for_each(|it| it.prefetch(key));
    }

    /// The values of several keys, in the order asked. Keys that stand in one block are found in it
    /// together.
    ///
    /// # Errors
    /// As [`Snapshot::get`]; one key that cannot be read spoils all.
    pub fn multi_get<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<Bytes>>, LsmError> {
        // In key order those that meet in a block follow each other.
        let mut order: Vec<usize> = (0..keys.len()).collect();
        order.sort_by(|&a, &b| keys[a].as_ref().cmp(keys[b].as_ref()));
        let mut asked: Vec<Asked<'_>> = order
            .iter()
            .map(|&index| Asked::new(keys[index].as_ref(), self.sequence))
            .collect();
        for asked in &mut asked {
            asked.answer = self.look_into_memtables(asked)?;
        }
        self.look_into_tables(&mut asked, Fetch::Read)?;
        let mut values = vec![None; keys.len()];
        for (index, asked) in order.into_iter().zip(asked) {
            values[index] = match asked.answer {
                Some(Cached::Found(value)) => Some(value),
                _ => None,
            };
        }
        Ok(values)
    }

    fn lookup(&self, user: &[u8], fetch: Fetch) -> Result<Cached, LsmError> {
        let mut asked = Asked::new(user, self.sequence);
        asked.answer = self.look_into_memtables(&mut asked)?;
        if asked.answer.is_none() {
            self.look_into_tables(std::slice::from_mut(&mut asked), fetch)?;
        }
        Ok(asked.answer.unwrap_or(Cached::Missing))
    }

    /// What the memtables, newest first, decide about a key; `None`: look further.
    fn look_into_memtables(&self, asked: &mut Asked<'_>) -> Result<Option<Cached>, LsmError> {
        for memtable in self.state.memtables() {
            asked.cover = asked.cover.max(memtable.cover(asked.user, self.sequence));
            if let Some(found) = memtable.get(asked.user, self.sequence)? {
                return Ok(Some(decide(found.sequence, found.value, asked.cover)));
            }
            if asked.cover > 0 {
                // All there is further on is older.
                return Ok(Some(Cached::Missing));
            }
        }
        Ok(None)
    }

    /// Asks the tables, newest first, about keys in their order.
    fn look_into_tables(&self, asked: &mut [Asked<'_>], fetch: Fetch) -> Result<(), LsmError> {
        let version = &self.state.version;
        for file in version.level(0) {
            let mut getter = None;
            for asked in asked.iter_mut().filter(|asked| asked.answer.is_none()) {
                if file.meta().range.contains(asked.user) {
                    asked.look_into(file, &mut getter, fetch)?;
                }
            }
        }
        for level in (1..version.level_count()).filter(|it| !version.level(*it).is_empty()) {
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
                asked.look_into(file, &mut getter, fetch)?;
            }
        }
        Ok(())
    }
}

/// A key and what is known about it so far.
struct Asked<'a> {
    user: &'a [u8],
    sequence: u64,
    /// The internal key to seek; made for the first table that is asked.
    seek: Option<Vec<u8>>,
    /// The newest range delete that covers the key, among the sources looked at.
    cover: u64,
    answer: Option<Cached>,
}

impl<'a> Asked<'a> {
    fn new(user: &'a [u8], sequence: u64) -> Asked<'a> {
        Asked {
            user,
            sequence,
            seek: None,
            cover: 0,
            answer: None,
        }
    }

    /// Takes what a table decides; `getter` is of the table, if any key was looked up there.
    fn look_into(
        &mut self,
        file: &TableFile,
        getter: &mut Option<Getter>,
        fetch: Fetch,
    ) -> Result<(), LsmError> {
        if self.cover > file.meta().largest_sequence {
            return Ok(());
        }
        if fetch == Fetch::CacheOnly && file.opened().is_none() {
            self.answer = Some(Cached::NeedsRead);
            return Ok(());
        }
        let getter = match getter {
            Some(getter) => getter,
            None => getter.insert(Getter::new(file.table()?, fetch)),
        };
        if file.meta().range_tombstones > 0 {
            let tombstones = getter.table().tombstones();
            let cover = tombstones.cover(self.user, self.sequence);
            self.cover = self.cover.max(cover);
        }
        let seek = self
            .seek
            .get_or_insert_with(|| key::encode_seek(self.user, self.sequence));
        self.answer = match getter.get(self.user, seek)? {
            Lookup::Found(found) => Some(decide(found.sequence, found.value, self.cover)),
            Lookup::Missing => None,
            Lookup::NeedsRead => Some(Cached::NeedsRead),
        };
        Ok(())
    }
}

fn decide(sequence: u64, value: Option<Bytes>, cover: u64) -> Cached {
    match value {
        Some(value) if cover < sequence => Cached::Found(value),
        _ => Cached::Missing,
    }
}
