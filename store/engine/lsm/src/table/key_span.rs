//! Estimates the distribution of a table's bytes over its keys from its index.

use bytes::Bytes;

use super::block::BlockIter;
use super::reader::{ReadPolicy, Table};
use crate::LsmError;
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

impl Table {
    /// Returns one stretch per index partition, including the partition's data and filter.
    pub(crate) fn partition_spans(&self) -> Vec<KeySpan> {
        let (mut after, mut offset) = (self.properties().smallest.clone(), 0);
        let stretches = self.partitions().iter().map(|partition| {
            let last = Bytes::copy_from_slice(key::user_key(self.top.last_key(partition)));
            let index = partition.index;
            let end = index.offset.saturating_add(u64::from(index.len));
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
            let handle = self.data_handle(partition.index, &index)?;
            let last = Bytes::copy_from_slice(key::user_key(index.key()));
            stretches.push(KeySpan {
                after: std::mem::replace(&mut after, last.clone()),
                last,
                bytes: u64::from(handle.len),
            });
            index.next().map_err(corrupt)?;
        }
        Ok(stretches)
    }
}
