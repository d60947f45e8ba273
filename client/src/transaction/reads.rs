//! The reads of a serializable transaction, which it [repeats](super::validation) at a later timestamp.
//!
//! Values are kept as digests, so a key or a scan needs the same memory whatever it returned.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;

use super::{Timestamp, TransactionError};
use crate::batch::{PART_BYTES_MAX, PART_KEYS_MAX};
use crate::range::{Scan, bound_after};
use crate::walk::Direction;

/// The memory for one transaction's reads. Beyond it, the transaction can commit only if it writes nothing.
const BYTES_MAX: usize = 32 << 20;
/// The memory of a record beside its keys.
const KEY_OVERHEAD_BYTES: usize = 80;
const SCAN_OVERHEAD_BYTES: usize = 256;

/// A digest of a sequence of values. It starts from a random number, so no writer can choose a collision.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Digest(pub(super) u64);

/// The keys and ranges that a transaction has read. All have the same results at `version`.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The timestamp at which the transaction reads. It begins as the start timestamp, and only rises.
    pub(super) version: Timestamp,
    /// The digest of an empty sequence.
    pub(super) seed: Digest,
    /// The number of results so far. It shows whether a list of [`Reads::to_repeat`] is still complete.
    pub(super) results: u64,
    keys: BTreeMap<Bytes, KeyRead>,
    scans: Vec<ScanRead>,
    bytes: usize,
}

/// A read to repeat.
#[derive(Debug)]
pub(super) enum Read {
    /// Sorted keys for one request, with the digests of their values.
    Keys(Vec<(Bytes, Digest)>),
    Scan(Scan, Digest),
}

/// The value that the program has seen in a key.
#[derive(Debug)]
struct KeyRead {
    digest: Digest,
    len: usize,
}

/// The part of a scan that the program has consumed.
#[derive(Debug)]
struct ScanRead {
    scan: Scan,
    /// The last key that was returned, or empty.
    last_key: Vec<u8>,
    /// Whether the program knows that the range has no further key.
    is_exhausted: bool,
    /// The number and the digest of the stored pairs in the consumed part.
    pairs: u64,
    digest: Digest,
}

/// The state of a scan in progress.
#[derive(Debug)]
pub(super) struct ScanCursor {
    index: usize,
    /// The number of pairs until the scan's limit.
    left: u64,
    /// The stored pairs that were read ahead.
    pub(super) buffered: VecDeque<(Bytes, Bytes)>,
    /// The last key that was returned.
    pub(super) last_key: Option<Bytes>,
}

impl Digest {
    pub(super) fn with(self, value: &impl Hash) -> Digest {
        let mut hasher = DefaultHasher::new();
        (self.0, value).hash(&mut hasher);
        Digest(hasher.finish())
    }
}

impl Reads {
    pub(super) fn new(version: Timestamp, seed: Digest) -> Reads {
        Reads {
            version,
            seed,
            ..Reads::default()
        }
    }

    pub(super) fn on_get(&mut self, key: &[u8], value: Option<&Bytes>) {
        if !self.keys.contains_key(key) {
            // A copy, because the key may share the buffer of a whole page.
            self.insert(Bytes::copy_from_slice(key), value);
            self.charge(key.len() + KEY_OVERHEAD_BYTES);
        }
    }

    /// Records the value of a locked key, because the lock may expire. Like the transaction's writes, which
    /// share the key, it does not count toward the limit.
    pub(super) fn on_locked(&mut self, key: Bytes, value: Option<&Bytes>) {
        self.insert(key, value);
    }

    pub(super) fn on_scan(&mut self, scan: &Scan) -> ScanCursor {
        let cursor = ScanCursor {
            index: self.scans.len(),
            left: scan.limit.unwrap_or(u64::MAX),
            buffered: VecDeque::new(),
            last_key: None,
        };
        self.scans.push(ScanRead {
            scan: scan.clone(),
            last_key: Vec::new(),
            is_exhausted: false,
            pairs: 0,
            digest: self.seed,
        });
        self.charge(scan.lower.len() + scan.upper.len() + SCAN_OVERHEAD_BYTES);
        cursor
    }

    /// Records that a scan has returned a key, which may be the transaction's own, or its end.
    pub(super) fn on_next(&mut self, cursor: &mut ScanCursor, key: Option<&Bytes>) {
        let Some(read) = self.scans.get_mut(cursor.index).filter(|_| cursor.left > 0) else {
            return cursor.buffered.clear();
        };
        let is_passed = |(stored, _): &mut (Bytes, Bytes)| match (key, read.scan.direction) {
            (None, _) => true,
            (Some(key), Direction::Forward) => *stored <= *key,
            (Some(key), Direction::Reverse) => *stored >= *key,
        };
        while let Some(pair) = cursor.buffered.pop_front_if(is_passed) {
            (read.pairs, read.digest) = (read.pairs + 1, read.digest.with(&pair));
        }
        let capacity = read.last_key.capacity();
        match key {
            Some(key) => key[..].clone_into(&mut read.last_key),
            None => read.is_exhausted = true,
        }
        cursor.left -= 1;
        cursor.last_key = key.cloned();
        self.results += 1;
        let growth = read.last_key.capacity() - capacity;
        self.charge(growth);
    }

    /// Returns the reads to repeat. It leaves out the keys that the commit itself checks for conflicts.
    pub(super) fn to_repeat(
        &self,
        is_checked: impl Fn(&Bytes) -> bool,
    ) -> Result<Vec<Read>, TransactionError> {
        if self.bytes > BYTES_MAX {
            return Err(TransactionError::TooManyReads {
                bytes_max: BYTES_MAX,
            });
        }
        let (mut reads, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
        for (key, read) in self.keys.iter().filter(|(key, _)| !is_checked(key)) {
            batch.push((key.clone(), read.digest));
            bytes += key.len() + read.len;
            if batch.len() == PART_KEYS_MAX || bytes >= PART_BYTES_MAX {
                reads.push(Read::Keys(std::mem::take(&mut batch)));
                bytes = 0;
            }
        }
        reads.extend((!batch.is_empty()).then_some(Read::Keys(batch)));
        reads.extend(self.scans.iter().filter_map(ScanRead::to_repeat));
        Ok(reads)
    }

    fn insert(&mut self, key: Bytes, value: Option<&Bytes>) {
        self.results += 1;
        self.keys.entry(key).or_insert(KeyRead {
            digest: self.seed.with(&value),
            len: value.map_or(0, Bytes::len),
        });
    }

    fn charge(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > BYTES_MAX {
            (self.keys, self.scans) = Default::default();
        }
    }
}

impl ScanRead {
    fn to_repeat(&self) -> Option<Read> {
        // One more pair is enough to show a difference.
        let mut scan = self.scan.clone().limit(self.pairs + 1);
        match scan.direction {
            _ if self.is_exhausted => {}
            _ if self.last_key.is_empty() => return None,
            Direction::Forward => scan.upper = bound_after(&self.last_key),
            Direction::Reverse => scan.lower = self.last_key.clone().into(),
        }
        Some(Read::Scan(scan, self.digest))
    }
}

#[cfg(test)]
mod tests;
