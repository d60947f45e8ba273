//! A caller's write, from its validation until it is applied.

use bytes::Bytes;
use tinykv_lsm::{Operation, WriteBatch};

use crate::EngineError;

/// Maximum key length, in bytes.
const KEY_BYTES_MAX: usize = 64 << 10;

/// The operations of one call. A single put or delete needs no allocation.
#[derive(Debug)]
pub(super) enum Write {
    /// A put or a delete.
    Single(Operation),
    Batch(WriteBatch),
}

impl Write {
    pub(super) fn put(key: Bytes, value: Bytes) -> Write {
        Write::Single(Operation::Put { key, value })
    }

    pub(super) fn delete(key: Bytes) -> Write {
        Write::Single(Operation::Delete { key })
    }

    pub(super) fn operations(&self) -> &[Operation] {
        match self {
            Write::Single(operation) => std::slice::from_ref(operation),
            Write::Batch(batch) => batch.operations(),
        }
    }

    /// Returns the total size of all keys and values, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        match self {
            Write::Single(operation) => operation.bytes(),
            Write::Batch(batch) => batch.bytes(),
        }
    }

    /// Moves the operations to the end of `batch`.
    pub(super) fn add_to(self, batch: &mut WriteBatch) {
        match self {
            Write::Single(Operation::Put { key, value }) => _ = batch.put(key, value),
            Write::Single(Operation::Delete { key }) => _ = batch.delete(key),
            Write::Single(other) => unreachable!("{other:?} comes only in a batch"),
            Write::Batch(own) => batch.append(own),
        }
    }

    /// Checks that a standalone store accepts the write.
    pub(super) fn validate(&self, bytes_max: u64) -> Result<(), EngineError> {
        if self.bytes() > bytes_max {
            return Err(EngineError::BatchTooLarge {
                bytes: self.bytes(),
                bytes_max,
            });
        }
        if let Write::Batch(batch) = self
            && !batch.applied_changes().is_empty()
        {
            return Err(EngineError::InvalidInput(
                "a batch for a standalone store must not set an applied index".to_owned(),
            ));
        }
        for operation in self.operations() {
            let (Operation::Put { key, .. }
            | Operation::Delete { key }
            | Operation::DeleteRange { end: key, .. }) = operation
            else {
                return Err(EngineError::InvalidInput(
                    "a standalone store ingests no tables".to_owned(),
                ));
            };
            if key.is_empty() {
                return Err(EngineError::InvalidInput("a key is empty".to_owned()));
            }
            if key.len() > KEY_BYTES_MAX {
                return Err(EngineError::InvalidInput(format!(
                    "a key of {} bytes is longer than {KEY_BYTES_MAX}",
                    key.len()
                )));
            }
        }
        Ok(())
    }
}
