//! The writes of a transaction before its commit, and reads that see them.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Bound;

use bytes::Bytes;
use tinykv_keys::{check_key, check_value};

use super::TransactionError;
use crate::batch::Item;
use crate::error::Error;
use crate::range::Scan;
use crate::walk::Direction;

/// The length up to which any key suits as the primary key, in bytes.
const SHORT_KEY_BYTES_MAX: usize = 256;

/// A transaction's buffered operation on a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Write {
    /// Stores a value.
    Put(Bytes),
    /// Stores a value; the key must not exist before the transaction.
    Insert(Bytes),
    /// Removes the value.
    Delete,
    /// Changes nothing, but requires that the key does not exist. Results from an insert followed
    /// by a delete.
    CheckMissing,
    /// Changes nothing, but prevents other transactions from changing the value that was read.
    Lock(Option<Bytes>),
}

/// A key and its operation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mutation {
    pub(crate) key: Bytes,
    pub(crate) write: Write,
}

impl Item for Mutation {
    fn key(&self) -> &Bytes {
        &self.key
    }

    fn size(&self) -> usize {
        self.key.len() + self.write.value().map_or(0, Bytes::len)
    }
}

impl Write {
    /// Returns the value that the transaction itself sees.
    fn value(&self) -> Option<&Bytes> {
        match self {
            Write::Put(value) | Write::Insert(value) => Some(value),
            Write::Lock(seen) => seen.as_ref(),
            Write::Delete | Write::CheckMissing => None,
        }
    }
}

/// The writes of a transaction, by key.
#[derive(Clone, Debug, Default)]
pub(crate) struct Writes {
    by_key: BTreeMap<Bytes, Write>,
    /// The error of the first invalid write, which the commit returns.
    refused: Option<TransactionError>,
}

impl Writes {
    pub(crate) fn put(&mut self, key: Bytes, value: Bytes) {
        let write = match self.by_key.get(&key) {
            Some(Write::Insert(_) | Write::CheckMissing) => Write::Insert(value),
            _ => Write::Put(value),
        };
        self.write(key, write);
    }

    pub(crate) fn insert(&mut self, key: Bytes, value: Bytes) {
        let write = match self.by_key.get(&key) {
            None | Some(Write::CheckMissing | Write::Lock(None)) => Write::Insert(value),
            // This transaction has deleted any previous value.
            Some(Write::Delete) => Write::Put(value),
            Some(Write::Put(_) | Write::Insert(_) | Write::Lock(Some(_))) => {
                self.refuse(TransactionError::AlreadyExists { key });
                return;
            }
        };
        self.write(key, write);
    }

    pub(crate) fn delete(&mut self, key: Bytes) {
        let write = match self.by_key.get(&key) {
            Some(Write::Insert(_) | Write::CheckMissing) => Write::CheckMissing,
            _ => Write::Delete,
        };
        self.write(key, write);
    }

    /// Records that a key was read for update.
    pub(crate) fn lock(&mut self, key: Bytes, seen: Option<Bytes>) {
        self.by_key.entry(key).or_insert(Write::Lock(seen));
    }

    /// Returns a key's buffered value: `Some(None)` if it has no value, and `None` if the
    /// transaction has not written the key.
    pub(crate) fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        Some(self.by_key.get(key)?.value().cloned())
    }

    /// Returns the buffered values of a range, in scan order.
    pub(crate) fn scan(&self, scan: &Scan) -> VecDeque<(Bytes, Option<Bytes>)> {
        let upper = if scan.upper.is_empty() {
            Bound::Unbounded
        } else {
            Bound::Excluded(&scan.upper)
        };
        if !scan.upper.is_empty() && scan.lower >= scan.upper {
            return VecDeque::new();
        }
        let written = self
            .by_key
            .range::<Bytes, _>((Bound::Included(&scan.lower), upper));
        let shown = |value: &Bytes| {
            if scan.keys_only {
                Bytes::new()
            } else {
                value.clone()
            }
        };
        let written = written.map(|(key, write)| (key.clone(), write.value().map(shown)));
        match scan.direction {
            Direction::Forward => written.collect(),
            Direction::Reverse => written.rev().collect(),
        }
    }

    /// Returns all mutations in key order, including that of the primary key.
    ///
    /// # Errors
    /// Returns the error of the first invalid write.
    pub(crate) fn finish(self) -> Result<Vec<Mutation>, TransactionError> {
        if let Some(refused) = self.refused {
            return Err(refused);
        }
        let mutation = |(key, write)| Mutation { key, write };
        Ok(self.by_key.into_iter().map(mutation).collect())
    }

    fn write(&mut self, key: Bytes, write: Write) {
        let value = write.value().map_or(&[][..], |value| value);
        match check_key(&key).and_then(|()| check_value(value)) {
            Ok(()) => _ = self.by_key.insert(key, write),
            Err(limit) => self.refuse(Error::from(limit).into()),
        }
    }

    fn refuse(&mut self, why: TransactionError) {
        self.refused.get_or_insert(why);
    }
}

/// Chooses the primary key: the first key that the transaction changes. A key that is only checked
/// is chosen if there is no other. Each lock holds a copy of the primary key, so a long one is chosen
/// only if none is shorter.
pub(crate) fn choose_primary(mutations: &[Mutation]) -> Option<&Bytes> {
    let changes = |it: &&Mutation| it.write != Write::CheckMissing;
    let length = |it: &&Mutation| it.key.len().max(SHORT_KEY_BYTES_MAX);
    let changed = mutations.iter().filter(changes).min_by_key(length);
    let chosen = changed.or_else(|| mutations.iter().min_by_key(length));
    chosen.map(|mutation| &mutation.key)
}

/// A scan that merges the stored pairs with the transaction's own writes.
#[derive(Clone, Debug)]
pub(crate) struct MergedScan {
    direction: Direction,
    /// Number of pairs still to return.
    left: u64,
    /// The transaction's own writes in the rest of the range.
    own: VecDeque<(Bytes, Option<Bytes>)>,
    /// The transaction's own deletes that were passed since the last result.
    passed: Vec<Bytes>,
    /// Stored pairs that were read but not yet returned.
    stored: VecDeque<(Bytes, Bytes)>,
    /// Whether all stored pairs have been read.
    is_read: bool,
}

/// The next result of a merged scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Next {
    /// A pair.
    Pair(Bytes, Bytes),
    /// More stored pairs must be read first.
    Read,
    /// The scan is complete.
    End,
}

impl MergedScan {
    pub(crate) fn new(writes: Option<&Writes>, scan: &Scan) -> MergedScan {
        MergedScan {
            direction: scan.direction,
            left: scan.limit.unwrap_or(u64::MAX),
            own: writes.map_or_else(VecDeque::new, |writes| writes.scan(scan)),
            passed: Vec::new(),
            stored: VecDeque::new(),
            is_read: false,
        }
    }

    /// Appends the next stored pairs. `last` marks the end of the range.
    pub(crate) fn on_read(&mut self, pairs: impl IntoIterator<Item = (Bytes, Bytes)>, last: bool) {
        self.stored.extend(pairs);
        self.is_read = last;
    }

    /// Returns to the state just after the last result, without any stored pairs.
    pub(crate) fn discard_stored(&mut self) {
        self.stored.clear();
        self.is_read = false;
        for key in self.passed.drain(..).rev() {
            self.own.push_front((key, None));
        }
    }

    /// Returns the number of stored pairs still needed, with an allowance for those that the
    /// transaction has deleted.
    pub(crate) fn pairs_needed(&self) -> u64 {
        self.left.saturating_add(self.own.len() as u64)
    }

    pub(crate) fn next(&mut self) -> Next {
        while self.left > 0 {
            if self.stored.is_empty() && !self.is_read {
                return Next::Read;
            }
            let is_before = |own: &Bytes, stored: &Bytes| match self.direction {
                Direction::Forward => own <= stored,
                Direction::Reverse => own >= stored,
            };
            let stored = self.stored.front().map(|(key, _)| key);
            let pair = match (self.own.front(), stored) {
                (None, _) => self.stored.pop_front(),
                (Some((own, _)), Some(stored)) if !is_before(own, stored) => {
                    self.stored.pop_front()
                }
                (Some((own, _)), stored) => {
                    if stored == Some(own) {
                        self.stored.pop_front();
                    }
                    let (key, value) = self.own.pop_front().expect("it is the first");
                    let Some(value) = value else {
                        self.passed.push(key);
                        continue;
                    };
                    Some((key, value))
                }
            };
            let Some((key, value)) = pair else { break };
            self.left -= 1;
            self.passed.clear();
            return Next::Pair(key, value);
        }
        Next::End
    }
}

#[cfg(test)]
mod tests;
