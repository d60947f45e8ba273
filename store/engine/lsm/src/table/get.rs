//! Point lookups in a table.

use std::sync::Arc;

use super::block::BlockIter;
use super::filter::Filter;
use super::format::Handle;
use super::reader::{Lookup, ReadPolicy, Table};
use crate::LsmError;
use crate::codec::Malformed;
use crate::key::{self, Kind};
use crate::memtable::KeyVersion;

/// A reader for successive point lookups. It keeps the last filter, index block and data block, so
/// that lookups in key order share them.
#[derive(Debug)]
pub(crate) struct PointReader {
    table: Arc<Table>,
    fetch: ReadPolicy,
    /// Whether a filter is loaded only after a lookup in its partition has found nothing.
    defers_filters: bool,
    partition: Option<PartitionParts>,
    data: Option<(Handle, BlockIter)>,
}

/// The loaded filter and index of one partition.
#[derive(Debug)]
struct PartitionParts {
    number: usize,
    filter: Option<Arc<Filter>>,
    index: Option<BlockIter>,
}

impl PointReader {
    pub(crate) fn new(table: Arc<Table>, fetch: ReadPolicy) -> PointReader {
        PointReader {
            table,
            fetch,
            defers_filters: false,
            partition: None,
            data: None,
        }
    }

    /// Creates a reader for the last level, where most keys that are looked up exist.
    pub(crate) fn for_last_level(table: Arc<Table>, fetch: ReadPolicy) -> PointReader {
        PointReader {
            defers_filters: true,
            ..PointReader::new(table, fetch)
        }
    }

    pub(crate) fn table(&self) -> &Table {
        &self.table
    }

    /// Returns whether `seek` leads to the same data block as the previous seek key, which must not
    /// be greater.
    pub(crate) fn stays_in_block(&self, seek: &[u8]) -> bool {
        let index = self.partition.as_ref().and_then(|it| it.index.as_ref());
        index.is_some_and(|index| index.valid() && key::compare(seek, index.key()).is_le())
    }

    /// Returns the newest version of `user` at or before the sequence number in its seek key
    /// `seek`.
    pub(crate) fn get(&mut self, user: &[u8], seek: &[u8]) -> Result<Lookup, LsmError> {
        let translated;
        let target = match self.table.sequence() {
            None => seek,
            Some(_) => {
                translated = self.table.stored_target(seek);
                &translated
            }
        };
        let number = self.table.partition_at(target);
        let Some(partition) = self.table.partitions().get(number) else {
            return Ok(Lookup::Missing);
        };
        let (filter, index) = (partition.filter, partition.index);
        if self.partition.as_ref().is_none_or(|p| p.number != number) {
            self.partition = Some(PartitionParts {
                number,
                filter: None,
                index: None,
            });
        }
        if self.defers_filters && !filter.is_none() && !self.table.is_filter_cached(filter) {
            match self.search(index, user, target) {
                // The filter may rule out a key whose block is unreadable.
                Ok(Lookup::Missing) | Err(_) => {}
                found => return found,
            }
        }
        let is_counted = self.fetch != ReadPolicy::ReadOnce;
        let passes = filter.is_none() || {
            let Some(passes) = self.check_filter(filter, user)? else {
                return Ok(Lookup::NeedsRead);
            };
            if is_counted {
                self.table.filter_counters().record_check(passes);
            }
            passes
        };
        if !passes {
            return Ok(Lookup::Missing);
        }
        let found = self.search(index, user, target)?;
        if found == Lookup::Missing && !filter.is_none() && is_counted {
            self.table.filter_counters().record_false_positive();
        }
        Ok(found)
    }

    fn search(&mut self, index: Handle, user: &[u8], target: &[u8]) -> Result<Lookup, LsmError> {
        let Some(handle) = self.seek_index(index, target)? else {
            return Ok(Lookup::NeedsRead);
        };
        Ok(self
            .seek_data(handle, user, target)?
            .unwrap_or(Lookup::NeedsRead))
    }

    /// Returns whether the filter may contain the key, or `None` if the filter is not cached and
    /// may not be read.
    fn check_filter(&mut self, handle: Handle, user: &[u8]) -> Result<Option<bool>, LsmError> {
        let Some(parts) = &mut self.partition else {
            return Ok(None);
        };
        if parts.filter.is_none() {
            parts.filter = self.table.filter(handle, self.fetch)?;
        }
        let hash = self.table.filter_hash(user);
        let filter = parts.filter.as_ref();
        Ok(filter.map(|filter| filter.may_contain(hash)))
    }

    /// Returns the data block that may hold the target, or `None` if the index is not cached and
    /// may not be read.
    fn seek_index(&mut self, handle: Handle, target: &[u8]) -> Result<Option<Handle>, LsmError> {
        let Some(parts) = &mut self.partition else {
            return Ok(None);
        };
        if parts.index.is_none() {
            let block = self.table.try_index(handle, self.fetch)?;
            parts.index = block.map(|block| BlockIter::new(block, None));
        }
        let Some(index) = &mut parts.index else {
            return Ok(None);
        };
        let sought = index.seek(target);
        sought.map_err(|m| self.table.corrupt(handle, m))?;
        if !index.valid() {
            let reason = Malformed("the index ends before its last key");
            return Err(self.table.corrupt(handle, reason));
        }
        self.table.data_handle(handle, index).map(Some)
    }

    /// Looks up the key in a data block. Returns `None` if the block is not cached and may not be
    /// read.
    fn seek_data(
        &mut self,
        handle: Handle,
        user: &[u8],
        target: &[u8],
    ) -> Result<Option<Lookup>, LsmError> {
        if self
            .data
            .as_ref()
            .is_none_or(|(loaded, _)| *loaded != handle)
        {
            let block = self.table.try_block(handle, self.fetch, None)?;
            let sequence = self.table.sequence();
            self.data = block.map(|block| (handle, BlockIter::new(block, sequence)));
        }
        let Some((_, data)) = &mut self.data else {
            return Ok(None);
        };
        let sought = data.seek(target);
        sought.map_err(|m| self.table.corrupt(handle, m))?;
        if !data.valid() || key::user_key(data.key()) != user {
            return Ok(Some(Lookup::Missing));
        }
        let (sequence, kind) = key::split_trailer(data.key()).unwrap_or((0, u8::MAX));
        let value = match Kind::from_byte(kind) {
            Some(Kind::Put) => Some(data.value()),
            Some(Kind::Delete) => None,
            Some(Kind::Reference) => {
                return Ok(Some(Lookup::Reference {
                    sequence,
                    encoded: data.value(),
                }));
            }
            None => {
                let reason = Malformed("an unknown kind of entry");
                return Err(self.table.corrupt(handle, reason));
            }
        };
        Ok(Some(Lookup::Found(KeyVersion { sequence, value })))
    }
}
