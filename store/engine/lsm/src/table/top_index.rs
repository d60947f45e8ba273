//! The top index of an open table, which leads to its index and filter partitions.

use std::sync::Arc;

use bytes::Bytes;

use super::block::{Block, BlockIter};
use super::format::Handle;
use crate::codec::{Malformed, Reader};
use crate::key;

/// The partitions of a table. Their keys share one allocation.
#[derive(Debug, Default)]
pub(super) struct TopIndex {
    keys: Box<[u8]>,
    pub(super) partitions: Box<[Partition]>,
}

/// One partition of the index.
#[derive(Debug)]
pub(super) struct Partition {
    /// The start and the end of the last key in [`TopIndex::keys`].
    key: [u32; 2],
    pub(super) index: Handle,
    pub(super) filter: Handle,
    /// The size of the values to which this and all earlier partitions refer.
    referenced: u64,
}

impl Partition {
    /// Returns the position after the partition's data blocks.
    pub(super) fn data_end(&self) -> u64 {
        let next = if self.filter.is_none() {
            self.index
        } else {
            self.filter
        };
        next.offset.saturating_add(self.referenced)
    }

    /// Returns the position after the partition.
    pub(super) fn end(&self) -> u64 {
        self.index
            .offset
            .saturating_add(self.referenced)
            .saturating_add(self.index.len.into())
    }
}

impl TopIndex {
    pub(super) fn decode(bytes: Bytes) -> Result<TopIndex, Malformed> {
        let mut iter = BlockIter::new(Arc::new(Block::parse(bytes)?), None);
        let (mut keys, mut partitions) = (Vec::new(), Vec::<Partition>::new());
        iter.first()?;
        while iter.valid() {
            if partitions
                .last()
                .is_some_and(|it| key::compare(&keys[it.key[0] as usize..], iter.key()).is_ge())
            {
                return Err(Malformed("partitions out of order"));
            }
            let start = keys.len() as u32;
            keys.extend_from_slice(iter.key());
            let end =
                u32::try_from(keys.len()).map_err(|_| Malformed("the top index is too large"))?;
            let mut reader = Reader::new(iter.value_slice());
            partitions.push(Partition {
                key: [start, end],
                index: Handle::decode(&mut reader)?,
                filter: Handle::decode(&mut reader)?,
                referenced: reader.varint().unwrap_or(0),
            });
            iter.next()?;
        }
        Ok(TopIndex {
            keys: keys.into(),
            partitions: partitions.into(),
        })
    }

    /// Returns a partition's last internal key, as stored.
    pub(super) fn last_key(&self, partition: &Partition) -> &[u8] {
        &self.keys[partition.key[0] as usize..partition.key[1] as usize]
    }

    /// Returns the memory in use, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        (self.keys.len() + size_of_val(&*self.partitions)) as u64
    }
}
