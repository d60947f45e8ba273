//! Reads and writes during apply: the run's batch overlaid on the shell's view of the LSM.

use std::collections::BTreeSet;

use bytes::Bytes;
use tinykv_lsm::{Operation, TableImage, WriteBatch};
use tinykv_mutants::{Mutant, planted};
use xxhash_rust::xxh3::xxh3_64;

use crate::machine::{
    ApplyContext, KeyRange, Lookup, NeedsKeys, Observation, ObservationKind, StagedWrites, Write,
};

/// Size of the Bloom filter in words. With the 50 writes of a busy run, about one lookup in twenty
/// is a false positive.
const FILTER_WORDS: usize = 16;

/// Number of a run's writes to one group that are searched linearly.
const FIRST_POINTS_MAX: usize = 8;

/// The positions of one group's writes in the run's batch.
#[derive(Default)]
pub(crate) struct Overlay {
    /// The first puts and deletes, with the hashes of their keys. Most runs have no more, and this
    /// list keeps its capacity between runs.
    first_points: Vec<(u64, usize)>,
    /// Later puts and deletes, by the hashes of their keys.
    points: BTreeSet<(u64, usize)>,
    /// A Bloom filter of those hashes: most keys that are read were not written in the same run.
    filter: [u64; FILTER_WORDS],
    /// Range deletes and tables.
    ranges: Vec<usize>,
    /// The write that [`Mutant::JournalInLaterBatch`] delays until the next command.
    pub(crate) delayed: Option<Box<Write>>,
}

impl Overlay {
    /// Returns the group's last operation on `key`.
    fn get<'a>(&self, key: &[u8], batch: &'a WriteBatch) -> Option<&'a Operation> {
        let (hash, operations) = (xxh3_64(key), batch.operations());
        let concerns = |at: &usize| match &operations[*at] {
            Operation::Put { key: written, .. } | Operation::Delete { key: written } => {
                written == key
            }
            Operation::DeleteRange { start, end } => (&start[..]..&end[..]).contains(&key),
            Operation::Ingest(table) => table.spans(key),
        };
        let (word, bit) = filter_position(hash);
        let point = match self.filter[word] & bit {
            0 => None,
            _ => {
                let points = self.points.range((hash, 0)..(hash, usize::MAX));
                let first_points = self.first_points.iter().filter(|it| it.0 == hash);
                first_points.chain(points).map(|it| it.1).rfind(concerns)
            }
        };
        operations.get(point.max(self.ranges.iter().copied().rfind(concerns))?)
    }

    /// Moves the writes of one command into the batch.
    pub(crate) fn commit(
        &mut self,
        writes: impl IntoIterator<Item = Write>,
        batch: &mut WriteBatch,
    ) {
        for write in writes {
            match &write {
                Write::Put(key, _) | Write::Delete(key) => {
                    let hash = xxh3_64(key);
                    let (word, bit) = filter_position(hash);
                    self.filter[word] |= bit;
                    if self.first_points.len() < FIRST_POINTS_MAX {
                        self.first_points.push((hash, batch.len()));
                    } else {
                        self.points.insert((hash, batch.len()));
                    }
                }
                Write::DeleteRange(_) | Write::Ingest(_) => self.ranges.push(batch.len()),
            }
            match write {
                Write::Put(key, value) => batch.put(key, value),
                Write::Delete(key) => batch.delete(key),
                Write::DeleteRange(range) => batch.delete_range(range.start, range.end),
                Write::Ingest(table) => batch.ingest(table),
            };
        }
    }

    pub(crate) fn clear(&mut self) {
        self.first_points.clear();
        self.points.clear();
        self.filter = [0; FILTER_WORDS];
        self.ranges.clear();
    }
}

fn filter_position(hash: u64) -> (usize, u64) {
    ((hash >> 6) as usize % FILTER_WORDS, 1 << (hash % 64))
}

impl KeyRange {
    /// Returns whether the range contains `key`.
    pub fn contains(&self, key: &[u8]) -> bool {
        key >= self.start.as_ref() && key < self.end.as_ref()
    }
}

impl ApplyContext<'_> {
    /// Returns the value of an engine key as of this command.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, NeedsKeys> {
        self.get_or(key, || self.reader.get(key))
    }

    /// Like [`ApplyContext::get`], with `stored` as the state of the engine.
    fn get_or(
        &self,
        key: &[u8],
        stored: impl FnOnce() -> Lookup,
    ) -> Result<Option<Bytes>, NeedsKeys> {
        if let Some(value) = self.staged.get(key) {
            return Ok(value);
        }
        match self
            .overlay
            .get(key, self.batch)
            .filter(|_| !planted(Mutant::DecidedOnOldState))
        {
            Some(Operation::Put { value, .. }) => return Ok(Some(value.clone())),
            Some(Operation::Delete { .. } | Operation::DeleteRange { .. }) => return Ok(None),
            // The shell reads the key after it has written the batch.
            Some(Operation::Ingest(_)) => return Err(NeedsKeys(vec![Bytes::copy_from_slice(key)])),
            None => {}
        }
        if let Some(value) = self.fetched.get(key) {
            return Ok(value.clone());
        }
        match stored() {
            Lookup::Found(value) => Ok(Some(value)),
            Lookup::Missing => Ok(None),
            Lookup::NotCached => Err(NeedsKeys(vec![Bytes::copy_from_slice(key)])),
        }
    }

    /// Calls [`ApplyContext::get`] for a few keys, faster than separate calls.
    pub fn get_each<const N: usize>(
        &self,
        keys: [&[u8]; N],
    ) -> [Result<Option<Bytes>, NeedsKeys>; N] {
        for key in keys {
            self.reader.prefetch(key);
        }
        keys.map(|key| self.get(key))
    }

    /// Declares that the command uses only the headers of large values. The rest may then be missing from
    /// what it reads, and a value that is damaged on the disk does not stop the replica.
    pub fn omit_payloads(&mut self) {
        self.staged.omits_payloads = true;
    }

    /// Like [`ApplyContext::multi_get`], for ascending keys whose range is probably empty.
    pub fn multi_get_new(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, NeedsKeys> {
        if let [first, .., last] = keys
            && keys.is_sorted()
            && self.reader.is_empty(&KeyRange {
                start: first.clone(),
                end: [last, &[0][..]].concat().into(),
            })
            && let Ok(values) = keys
                .iter()
                .map(|it| self.get_or(it, || Lookup::Missing))
                .collect()
        {
            return Ok(values);
        }
        self.multi_get(keys)
    }

    /// Returns the values of several engine keys. All uncached keys are requested together.
    pub fn multi_get(&self, keys: &[Bytes]) -> Result<Vec<Option<Bytes>>, NeedsKeys> {
        for key in keys {
            self.reader.prefetch(key);
        }
        let mut values = Vec::with_capacity(keys.len());
        let mut needed = Vec::new();
        for key in keys {
            match self.get(key) {
                Ok(value) => values.push(value),
                Err(NeedsKeys(keys)) => needed.extend(keys),
            }
        }
        if needed.is_empty() {
            Ok(values)
        } else {
            Err(NeedsKeys(needed))
        }
    }

    /// Sets an engine key.
    pub fn put(&mut self, key: Bytes, value: Bytes) {
        self.staged.writes.push(Write::Put(key, value));
    }

    /// Removes an engine key.
    pub fn delete(&mut self, key: Bytes) {
        self.staged.writes.push(Write::Delete(key));
    }

    /// Removes all engine keys in a range. An empty or inverted range has no effect.
    pub fn delete_range(&mut self, range: KeyRange) {
        if range.start < range.end {
            self.staged.writes.push(Write::DeleteRange(range));
        }
    }

    /// Sets all engine keys of a table. The command must read none of them afterwards.
    pub fn ingest(&mut self, table: TableImage) {
        self.staged.writes.push(Write::Ingest(table));
    }

    /// Returns the command's writes so far, in order.
    pub fn writes(&self) -> &[Write] {
        &self.staged.writes
    }

    /// Returns the state machine's data in the region's state.
    pub fn machine(&self) -> &Bytes {
        self.staged.machine.as_ref().unwrap_or(&self.state.machine)
    }

    /// Replaces the state machine's data in the region's state. It is written in the same batch as
    /// the command's writes.
    pub fn set_machine(&mut self, machine: Bytes) {
        self.staged.machine = Some(machine);
    }

    /// Reports a change of `key` to observers.
    pub fn observe(&mut self, key: Bytes, kind: ObservationKind) {
        self.staged.observed.push(Observation { key, kind });
    }
}

impl StagedWrites {
    fn get(&self, key: &[u8]) -> Option<Option<Bytes>> {
        self.writes.iter().rev().find_map(|write| match write {
            Write::Put(at, value) if at.as_ref() == key => Some(Some(value.clone())),
            Write::Delete(at) if at.as_ref() == key => Some(None),
            Write::DeleteRange(range) if range.contains(key) => Some(None),
            _ => None,
        })
    }
}
