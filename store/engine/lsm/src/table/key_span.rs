//! Estimates the distribution of a table's bytes over its keys from its index.

use std::ops::Range;

use bytes::Bytes;

use super::block::BlockIter;
use super::format::Handle;
use super::reader::{ReadPolicy, Table};
use crate::LsmError;
use crate::codec::{Malformed, Reader};
use crate::key;

/// The keys after `after` and up to and including `last`, with their size.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeySpan {
    /// A user key at or before the stretch's first key.
    pub(crate) after: Bytes,
    /// The stretch's last user key, or a slightly greater key.
    pub(crate) last: Bytes,
    /// Size on disk or in memory, in bytes.
    pub(crate) bytes: u64,
}

/// Returns the positions of the data block to which an index entry points.
pub(super) fn block_positions(index: &BlockIter) -> Result<Range<u64>, Malformed> {
    let mut reader = Reader::new(index.value_slice());
    let handle = Handle::decode(&mut reader)?;
    let [start, end] = [(); 2].map(|()| handle.offset.saturating_add(reader.varint().unwrap_or(0)));
    Ok(start..end.saturating_add(handle.len.into()))
}

impl Table {
    /// Returns the approximate position of a user key. Without its index, that is its partition's end.
    pub(crate) fn position_of(&self, user: &[u8], fetch: ReadPolicy) -> u64 {
        let target = key::encode_seek(user, key::SEQUENCE_MAX);
        let Some(partition) = self.partitions().get(self.partition_at(&target)) else {
            return self
                .size()
                .saturating_add(self.properties().referenced_bytes);
        };
        let exact = self.index(partition.index, fetch).ok().and_then(|block| {
            let mut index = BlockIter::new(block, None);
            index
                .seek(&target)
                .and_then(|()| block_positions(&index))
                .ok()
        });
        exact.map_or(partition.data_end(), |it| it.start)
    }

    /// Returns one stretch per index partition, including the partition's data and filter.
    pub(crate) fn partition_spans(&self) -> Vec<KeySpan> {
        let (mut after, mut offset) = (self.properties().smallest.clone(), 0);
        let stretches = self.partitions().iter().map(|partition| {
            let last = Bytes::copy_from_slice(key::user_key(self.top.last_key(partition)));
            let end = partition.end();
            let stretch = KeySpan {
                after: std::mem::replace(&mut after, last.clone()),
                last,
                bytes: end.saturating_sub(offset),
            };
            offset = end;
            stretch
        });
        stretches.collect()
    }

    /// Returns one stretch per data block of a partition. The first one starts after `after`.
    pub(crate) fn block_spans(
        &self,
        partition: usize,
        mut after: Bytes,
    ) -> Result<Vec<KeySpan>, LsmError> {
        let Some(partition) = self.partitions().get(partition) else {
            return Ok(Vec::new());
        };
        let corrupt = |m| self.corrupt(partition.index, m);
        let mut index = BlockIter::new(self.index(partition.index, ReadPolicy::Read)?, None);
        let mut stretches = Vec::new();
        index.first().map_err(corrupt)?;
        while index.valid() {
            let positions = block_positions(&index).map_err(corrupt)?;
            let last = Bytes::copy_from_slice(key::user_key(index.key()));
            stretches.push(KeySpan {
                after: std::mem::replace(&mut after, last.clone()),
                last,
                bytes: positions.end.saturating_sub(positions.start),
            });
            index.next().map_err(corrupt)?;
        }
        Ok(stretches)
    }
}
