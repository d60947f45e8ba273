//! Counts the keys in a part of a table.
//!
//! The index has the sizes of blocks, but not their numbers of entries, and those vary a hundredfold
//! with the sizes of values. The size of a partition's filter depends only on its number of keys, so it
//! gives an estimate without I/O. Within a partition, only reading the blocks does.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use tinykv_sync::Mutex;

use super::block::{Block, BlockIter};
use super::filter;
use super::format::Handle;
use super::read_ahead::ReadAhead;
use super::reader::{ReadPolicy, Table};
use super::top_index::Partition;
use crate::LsmError;
use crate::key::{self, Kind};
use crate::range::KeyRange;

/// The number of values in each block of the partitions that have been counted, by partition. It takes
/// at most four bytes for each block of an open table. The lock is a leaf lock.
#[derive(Debug, Default)]
pub(super) struct BlockCounts(Mutex<BTreeMap<usize, Arc<[u32]>>>);

impl Table {
    /// Returns the partitions that may hold keys of a range.
    pub(crate) fn partitions_in(&self, range: &KeyRange) -> Range<usize> {
        let at = |user| self.partition_at(&key::encode_seek(user, key::SEQUENCE_MAX));
        at(&range.start)..self.partitions().len().min(at(&range.end) + 1)
    }

    /// Estimates the number of entries in each partition. Performs no I/O.
    pub(crate) fn entries_by_partition(&self) -> Vec<f64> {
        let entries = self.properties().entries as f64;
        let average = entries / self.partitions().len() as f64;
        let estimate = |it: &Partition| {
            if it.filter.is_none() {
                average
            } else {
                filter::capacity(it.filter.len)
            }
        };
        let estimates = Vec::from_iter(self.partitions().iter().map(estimate));
        // The sizes of filters are rounded up. A sum below the table's count comes from versions instead.
        let scale = (entries / estimates.iter().sum::<f64>()).min(1.0);
        Vec::from_iter(estimates.into_iter().map(|it| it * scale))
    }

    /// Returns the share of a partition's bytes that is in a range. May read index blocks.
    pub(crate) fn share_of_partition(&self, number: usize, range: &KeyRange) -> f64 {
        let first = self.partitions()[..number].last().map_or(0, Partition::end);
        let last = self.partitions()[number].data_end().max(first);
        let position = |user| self.position_of(user, ReadPolicy::Read).clamp(first, last);
        let inside = position(&range.end).saturating_sub(position(&range.start));
        inside as f64 / (last - first).max(1) as f64
    }

    /// Counts the keys of a partition that are in a range and have a value. Reads the blocks at the
    /// range's bounds. If the range has further blocks, the first call reads the whole partition.
    pub(crate) fn count_values(&self, number: usize, range: &KeyRange) -> Result<u64, LsmError> {
        let handle = self.partitions()[number].index;
        let corrupt = |m| self.corrupt(handle, m);
        let mut index = BlockIter::new(self.index(handle, ReadPolicy::Read)?, None);
        let (mut blocks, mut first, mut last) = (Vec::new(), 0, 0);
        index.first().map_err(corrupt)?;
        while index.valid() {
            let last_key = key::user_key(index.key());
            first += usize::from(last_key < &range.start[..]);
            last += usize::from(!range.ends_before(last_key));
            blocks.push(self.data_handle(handle, &index)?);
            index.next().map_err(corrupt)?;
        }
        let count_at_bound = |data: Handle| {
            let block = self.block(data, ReadPolicy::Read, None)?;
            self.count_in_block(data, block, |user| range.contains(user))
        };
        let counts = match blocks[first..blocks.len().min(last.max(first) + 1)] {
            [] => Vec::new(),
            [only] => vec![count_at_bound(only)?],
            [start, ref inner @ .., end] => {
                let mut counts = vec![count_at_bound(start)?, count_at_bound(end)?];
                if !inner.is_empty() {
                    let known = self.block_counts(number, &blocks)?;
                    counts.extend(known.iter().skip(first + 1).take(inner.len()));
                }
                counts
            }
        };
        Ok(counts.into_iter().map(u64::from).sum())
    }

    /// Returns the number of values in each of a partition's blocks.
    fn block_counts(&self, number: usize, blocks: &[Handle]) -> Result<Arc<[u32]>, LsmError> {
        let known = self.counts.0.lock().get(&number).cloned();
        if let Some(counts) = known {
            return Ok(counts);
        }
        let mut ahead = ReadAhead::default();
        let counts = blocks.iter().map(|data| {
            let block = self.block(*data, ReadPolicy::ReadOnce, Some(&mut ahead))?;
            self.count_in_block(*data, block, |_| true)
        });
        let counts = counts.collect::<Result<Arc<[u32]>, LsmError>>()?;
        self.counts.0.lock().insert(number, Arc::clone(&counts));
        Ok(counts)
    }

    /// Counts the wanted keys whose newest version in the block is not a delete.
    fn count_in_block(
        &self,
        handle: Handle,
        block: Arc<Block>,
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Result<u32, LsmError> {
        let corrupt = |m| self.corrupt(handle, m);
        let mut entry = BlockIter::new(block, None);
        let (mut count, mut previous, mut is_first) = (0, Vec::new(), true);
        entry.first().map_err(corrupt)?;
        while entry.valid() {
            let user = key::user_key(entry.key());
            // The newest version of a key comes first.
            if std::mem::take(&mut is_first) || previous != user {
                let is_value = key::kind(entry.key()) != Some(Kind::Delete);
                count += u32::from(is_value && is_wanted(user));
                user.clone_into(&mut previous);
            }
            entry.next().map_err(corrupt)?;
        }
        Ok(count)
    }
}
