//! Reads a damaged tree, recording and skipping the unreadable parts.
//!
//! A salvaging iterator skips any block, partition or table that fails verification. The lost data
//! may have overwritten or deleted older versions in other tables. Within the lost key range, the
//! iterator therefore returns only versions that are newer than everything in the damaged table.

use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_sync::Mutex;

use crate::LsmError;
use crate::version::TableFile;

/// A part of a table that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Loss {
    /// The table's file.
    pub file: PathBuf,
    /// The offset of the part in the file, in bytes, or 0 if it is unknown.
    pub offset: u64,
    /// A description of the damage.
    pub reason: String,
    /// An inclusive lower bound of the keys that the part may have held.
    pub first: Bytes,
    /// An inclusive upper bound of the keys that the part may have held.
    pub last: Bytes,
    /// Versions of these keys up to this sequence may be outdated.
    sequence: u64,
}

/// The damage found by salvaging iterators. Clones share the same list.
#[derive(Clone, Debug, Default)]
pub struct Losses(Arc<Mutex<Vec<Loss>>>);

impl Losses {
    /// Returns the losses found so far, in order of discovery.
    pub fn all(&self) -> Vec<Loss> {
        self.0.lock().clone()
    }

    /// Records that a part of a table is unreadable. Returns the last key that it may have held, or
    /// `None` if the error is not specific to this table.
    pub(crate) fn record(&self, file: &TableFile, error: &LsmError) -> Option<Bytes> {
        let (offset, reason) = match error {
            LsmError::Corruption { offset, reason, .. } => (*offset, reason.clone()),
            LsmError::Io { source } => (0, source.to_string()),
            _ => return None,
        };
        let range = &file.meta().range;
        let is_damage = matches!(error, LsmError::Corruption { .. });
        let table = file.table().ok().filter(|_| is_damage);
        let (first, last) = match table.and_then(|table| table.key_range_at(offset)) {
            Some(stretch) => (stretch.after, stretch.last),
            None => (range.start.clone(), range.end.clone()),
        };
        let loss = Loss {
            file: file.path(),
            offset,
            reason,
            first,
            last: last.clone(),
            sequence: file.meta().largest_sequence,
        };
        let mut all = self.0.lock();
        if !all.contains(&loss) {
            all.push(loss);
        }
        Some(last)
    }

    /// Records that a key's value is unreadable. The losses of one value file are combined.
    pub(crate) fn record_value(&self, file: &TableFile, key: &[u8], error: &LsmError) {
        let (offset, reason) = match error {
            LsmError::Corruption { offset, reason, .. } => (*offset, reason.clone()),
            _ => (0, error.to_string()),
        };
        let (file, key, mut all) = (file.path(), Bytes::copy_from_slice(key), self.0.lock());
        match all.iter_mut().find(|it| it.file == file) {
            Some(loss) if key < loss.first => loss.first = key,
            Some(loss) => loss.last = key.max(loss.last.clone()),
            // The reference still hides the key's older versions.
            None => all.push(Loss {
                file,
                offset,
                reason,
                first: key.clone(),
                last: key,
                sequence: 0,
            }),
        }
    }

    /// Returns whether lost data may have overwritten or deleted this version of a key.
    pub(crate) fn may_shadow(&self, key: &[u8], sequence: u64) -> bool {
        let all = self.0.lock();
        all.iter().any(|loss| {
            sequence <= loss.sequence && loss.first.as_ref() <= key && key <= loss.last.as_ref()
        })
    }
}
