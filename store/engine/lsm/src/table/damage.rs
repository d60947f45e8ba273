//! Determines which keys are lost when a block fails verification.

use bytes::Bytes;

use super::block::BlockIter;
use super::key_span::KeySpan;
use super::reader::{ReadPolicy, Table};
use crate::key;

impl Table {
    /// Returns the key range of the data block, or of the partition's index, at `offset`. Returns
    /// `None` if no key depends on that offset.
    pub(crate) fn key_range_at(&self, offset: u64) -> Option<KeySpan> {
        let stretches = self.partition_spans();
        let mut partitions = self.partitions().iter().zip(stretches);
        let (partition, whole) =
            partitions.find(|(partition, _)| offset <= partition.index.offset)?;
        let Ok(index) = self.block(partition.index, ReadPolicy::Read) else {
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
