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
