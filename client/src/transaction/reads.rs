//! The reads of a serializable transaction, which its commit [repeats](super::validation).
//!
//! Values are kept as digests, so a key or a scan needs the same memory whatever it returned.

use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;

use super::TransactionError;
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

/// The keys and ranges that a transaction has read from its snapshot.
#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The digest of an empty sequence.
    pub(super) seed: Digest,
    keys: BTreeMap<Bytes, Digest>,
    scans: Vec<ScanRead>,
    bytes: usize,
}

/// A read to repeat.
#[derive(Debug)]
pub(super) enum Read {
    Key(Bytes),
    Scan(Scan),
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
}

impl Digest {
    pub(super) fn with(self, value: &impl Hash) -> Digest {
        let mut hasher = DefaultHasher::new();
        (self.0, value).hash(&mut hasher);
        Digest(hasher.finish())
    }
}

impl Reads {
    pub(super) fn new(seed: Digest) -> Reads {
        Reads {
            seed,
            ..Reads::default()
        }
    }

    pub(super) fn on_get(&mut self, key: &[u8], value: Option<&Bytes>) {
        if !self.keys.contains_key(key) {
            // A copy, because the key may share the buffer of a whole page.
            self.keys
                .insert(Bytes::copy_from_slice(key), self.seed.with(&value));
            self.charge(key.len() + KEY_OVERHEAD_BYTES);
        }
    }

    /// Forgets a read if the key still had the same value when it was locked.
    pub(super) fn on_locked(&mut self, key: &[u8], value: Option<&Bytes>) {
        if self.keys.get(key) == Some(&self.seed.with(&value)) {
            self.keys.remove(key);
        }
    }

    pub(super) fn on_scan(&mut self, scan: &Scan) -> ScanCursor {
        let cursor = ScanCursor {
            index: self.scans.len(),
            left: scan.limit.unwrap_or(u64::MAX),
            buffered: VecDeque::new(),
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
        let growth = read.last_key.capacity() - capacity;
        self.charge(growth);
    }

    /// Returns the reads to repeat, with their digests. It leaves out the keys that the commit itself
    /// checks for conflicts.
    pub(super) fn finish(
        self,
        is_checked: impl Fn(&Bytes) -> bool,
    ) -> Result<Vec<(Read, Digest)>, TransactionError> {
        if self.bytes > BYTES_MAX {
            return Err(TransactionError::TooManyReads {
                bytes_max: BYTES_MAX,
            });
        }
        let keys = self.keys.into_iter().filter(|(key, _)| !is_checked(key));
        let scans = self.scans.into_iter().filter_map(ScanRead::finish);
        Ok(keys
            .map(|(key, digest)| (Read::Key(key), digest))
            .chain(scans)
            .collect())
    }

    fn charge(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_add(bytes);
        if self.bytes > BYTES_MAX {
            (self.keys, self.scans) = Default::default();
        }
    }
}

impl ScanRead {
    fn finish(self) -> Option<(Read, Digest)> {
        // One more pair is enough to show a difference.
        let mut scan = self.scan.limit(self.pairs + 1);
        match scan.direction {
            _ if self.is_exhausted => {}
            _ if self.last_key.is_empty() => return None,
            Direction::Forward => scan.upper = bound_after(&self.last_key),
            Direction::Reverse => scan.lower = self.last_key.into(),
        }
        Some((Read::Scan(scan), self.digest))
    }
}

#[cfg(test)]
mod tests;
