//! Atomic write batches. A batch becomes visible all at once, and a crash preserves all of it or
//! none.

use bytes::Bytes;

use crate::{LsmError, TableImage, key};

/// Identifies the owner of an applied index: a Raft group, or the local log of a standalone engine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OriginId(pub u64);

/// One operation in a batch. Later operations override earlier ones.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Operation {
    /// Sets the value of a key.
    Put {
        /// The key.
        key: Bytes,
        /// The value, which may be empty.
        value: Bytes,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: Bytes,
    },
    /// Removes every key in `start..end`.
    DeleteRange {
        /// The start of the range, inclusive.
        start: Bytes,
        /// The end of the range, exclusive. It is never empty.
        end: Bytes,
    },
    /// Sets every key in the table to its value there.
    Ingest(TableImage),
}

impl Operation {
    pub(crate) fn first_key(&self) -> &[u8] {
        match self {
            Operation::Put { key, .. }
            | Operation::Delete { key }
            | Operation::DeleteRange { start: key, .. } => key,
            Operation::Ingest(table) => table.bounds()[0],
        }
    }

    /// Returns the size of the operation's keys and value, in bytes.
    pub fn bytes(&self) -> u64 {
        let len = match self {
            Operation::Put { key, value } => key.len() + value.len(),
            Operation::Delete { key } => key.len(),
            Operation::DeleteRange { start, end } => start.len() + end.len(),
            Operation::Ingest(table) => table.bytes().len(),
        };
        len as u64
    }
}

/// A batch's change to the applied index of an origin.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AppliedChange {
    /// Advances the index. All of the origin's entries up to it are in this batch or an earlier
    /// one.
    Advance(u64),
    /// Removes the index, because the origin's group was destroyed on this store.
    Forget,
}

/// Operations and applied index changes that take effect atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WriteBatch {
    operations: Vec<Operation>,
    applied: Vec<(OriginId, AppliedChange)>,
    /// Total size of all keys and values, in bytes.
    bytes: u64,
}

impl WriteBatch {
    /// Creates an empty batch.
    pub fn new() -> WriteBatch {
        WriteBatch::default()
    }

    /// Sets the value of a key. The memtable may keep the key's and the value's allocations alive,
    /// so neither should be a small slice of a large buffer.
    pub fn put(&mut self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> &mut WriteBatch {
        let (key, value) = (key.into(), value.into());
        self.bytes += (key.len() + value.len()) as u64;
        self.operations.push(Operation::Put { key, value });
        self
    }

    /// Removes a key. Removing a missing key is not an error.
    pub fn delete(&mut self, key: impl Into<Bytes>) -> &mut WriteBatch {
        let key = key.into();
        self.bytes += key.len() as u64;
        self.operations.push(Operation::Delete { key });
        self
    }

    /// Removes every key in `start..end`, at a cost independent of the number of keys. Does nothing
    /// if `start >= end`, so the range cannot be unbounded.
    pub fn delete_range(
        &mut self,
        start: impl Into<Bytes>,
        end: impl Into<Bytes>,
    ) -> &mut WriteBatch {
        let (start, end) = (start.into(), end.into());
        if start < end {
            self.bytes += (start.len() + end.len()) as u64;
            self.operations.push(Operation::DeleteRange { start, end });
        }
        self
    }

    /// Adds all entries of a finished table, at a cost independent of the number of keys.
    pub fn ingest(&mut self, table: TableImage) -> &mut WriteBatch {
        self.bytes += table.bytes().len() as u64;
        self.operations.push(Operation::Ingest(table));
        self
    }

    /// Advances the applied index of an origin. `index` must not be below the current applied
    /// index.
    pub fn applied(&mut self, origin: OriginId, index: u64) -> &mut WriteBatch {
        self.applied.push((origin, AppliedChange::Advance(index)));
        self
    }

    /// Removes the applied index of an origin that this batch destroys.
    pub fn forget(&mut self, origin: OriginId) -> &mut WriteBatch {
        self.applied.push((origin, AppliedChange::Forget));
        self
    }

    /// Appends the contents of `other` to this batch.
    pub fn append(&mut self, other: WriteBatch) {
        self.operations.extend(other.operations);
        self.applied.extend(other.applied);
        self.bytes += other.bytes;
    }

    /// Empties the batch, keeping its allocations.
    pub fn clear(&mut self) {
        self.operations.clear();
        self.applied.clear();
        self.bytes = 0;
    }

    /// Returns whether the batch has no operations and no applied index changes.
    pub fn is_empty(&self) -> bool {
        self.operations.is_empty() && self.applied.is_empty()
    }

    /// Returns the number of operations.
    pub fn len(&self) -> usize {
        self.operations.len()
    }

    /// Returns the total size of all keys and values, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the operations, oldest first.
    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    /// Returns the applied index changes, oldest first.
    pub fn applied_changes(&self) -> &[(OriginId, AppliedChange)] {
        &self.applied
    }

    /// Checks that all keys and values fit the file format. [`Lsm::write`](crate::Lsm::write)
    /// checks this too, but a caller with a log should check before appending the batch to it.
    ///
    /// # Errors
    /// Returns `InvalidInput` for a key over 1 MiB or a value over 1 GiB.
    pub fn validate(&self) -> Result<(), LsmError> {
        for operation in &self.operations {
            match operation {
                Operation::Put { key, value } => key::check_lengths(key.len(), value.len())?,
                Operation::Delete { key } => key::check_lengths(key.len(), 0)?,
                Operation::DeleteRange { start, end } => {
                    key::check_lengths(start.len().max(end.len()), 0)?;
                }
                Operation::Ingest(_) => {}
            }
        }
        Ok(())
    }
}
