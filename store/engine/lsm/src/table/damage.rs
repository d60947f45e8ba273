//! Determines which keys are lost when a block fails verification.

use bytes::Bytes;

use super::block::BlockIter;
use super::key_span::KeySpan;
use super::read_ahead::ReadAhead;
use super::reader::{ReadPolicy, Table};
use crate::range::KeyRange;
use crate::{LsmError, key};

/// An unreadable part of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Gap {
    /// The offset of the data block or index block; `None` if the table cannot be opened.
    pub(crate) offset: Option<u64>,
    /// The keys that the part may have held.
    pub(crate) keys: KeyRange,
}

/// The result of verifying parts of a table.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Bytes of data blocks read.
    pub(crate) bytes: u64,
    /// The first damage. Some damage, such as that of a filter, leaves no gap.
    pub(crate) error: Option<LsmError>,
    /// The gaps, in file order.
    pub(crate) gaps: Vec<Gap>,
}

impl Findings {
    /// Records the error and returns `None` if a read has met damage. Other errors pass through.
    pub(crate) fn record<T>(&mut self, read: Result<T, LsmError>) -> Result<Option<T>, LsmError> {
        match read {
            Err(error) if error.is_damage() => {
                self.error.get_or_insert(error);
                Ok(None)
            }
            other => other.map(Some),
        }
    }

    fn add_gap(&mut self, offset: u64, keys: KeyRange) {
        let offset = Some(offset);
        self.gaps.push(Gap { offset, keys });
    }
}

impl Table {
    pub(crate) fn partition_count(&self) -> usize {
        self.partitions().len()
    }

    /// Returns the keys that a partition may hold. A table has one version of each key, so
    /// partitions share none.
    pub(crate) fn partition_keys(&self, number: usize) -> KeyRange {
        let end_of = |number: usize| successor(self.top.last_key(&self.partitions()[number]));
        let start = number.checked_sub(1).map(end_of);
        let start = start.unwrap_or_else(|| self.properties().smallest.clone());
        KeyRange::half_open(start, end_of(number))
    }

    /// Verifies the checksums of all partitions.
    pub(crate) fn check(&self) -> Result<(), LsmError> {
        let mut findings = Findings::default();
        (0..self.partition_count()).try_for_each(|it| self.check_partition(it, &mut findings))?;
        findings.error.map_or(Ok(()), Err)
    }

    /// Verifies the checksums of a partition's blocks in the file, bypassing the cache.
    pub(crate) fn check_partition(
        &self,
        number: usize,
        findings: &mut Findings,
    ) -> Result<(), LsmError> {
        let (partition, keys) = (&self.partitions()[number], self.partition_keys(number));
        if !partition.filter.is_none() {
            findings.record(self.check_block(partition.filter, &mut ReadAhead::default()))?;
        }
        let Some(index) = findings.record(self.index(partition.index, ReadPolicy::FileOnly))?
        else {
            findings.add_gap(partition.index.offset, keys);
            return Ok(());
        };
        let corrupt = |m| self.corrupt(partition.index, m);
        let (mut index, mut ahead) = (BlockIter::new(index, None), ReadAhead::default());
        let mut start = keys.start;
        index.first().map_err(corrupt)?;
        while index.valid() {
            let (handle, end) = (
                self.data_handle(partition.index, &index)?,
                successor(index.key()),
            );
            findings.bytes += u64::from(handle.len);
            if findings
                .record(self.check_block(handle, &mut ahead))?
                .is_none()
            {
                findings.add_gap(handle.offset, KeyRange::half_open(start, end.clone()));
            }
            start = end;
            index.next().map_err(corrupt)?;
        }
        Ok(())
    }

    /// Returns the key range of the data block, or of the partition's index, at `offset`. Returns
    /// `None` if no key depends on that offset.
    pub(crate) fn key_range_at(&self, offset: u64) -> Option<KeySpan> {
        let stretches = self.partition_spans();
        let mut partitions = self.partitions().iter().zip(stretches);
        let (partition, whole) =
            partitions.find(|(partition, _)| offset <= partition.index.offset)?;
        let Ok(index) = self.index(partition.index, ReadPolicy::Read) else {
            return Some(whole);
        };
        let mut index = BlockIter::new(index, None);
        let mut after = whole.after.clone();
        let mut moved = index.first();
        while moved.is_ok() && index.valid() {
            let last = Bytes::copy_from_slice(key::user_key(index.key()));
            let handle = self.data_handle(partition.index, &index).ok()?;
            if handle.offset == offset {
                let bytes = u64::from(handle.len);
                return Some(KeySpan { after, last, bytes });
            }
            after = last;
            moved = index.next();
        }
        Some(whole)
    }
}

/// Returns the first user key after that of an internal key.
fn successor(internal: &[u8]) -> Bytes {
    [key::user_key(internal), &[0]].concat().into()
}
