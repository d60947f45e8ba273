//! The memtable: a skip list of internal keys, range tombstones, attached tables, and the applied
//! indexes that they correspond to.
//!
//! Several writers may insert puts and deletes at the same time, beside any number of lock-free
//! readers. A reader sees only entries up to its sequence number, so later inserts do not affect
//! it. Range deletes and tables are inserted by one writer at a time (`tree::write`).

mod live;
mod spans;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tinykv_sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tinykv_sync::{ArcSwap, Mutex};

use crate::LsmError;
use crate::batch::{AppliedChange, Operation, OriginId, WriteBatch};
use crate::key::{self, Kind};
use crate::range::KeyRange;
use crate::skiplist::{self, INTERLEAVED_SEARCHES, SkipList, WriteSlot};
use crate::table::{Lookup, PointReader, ReadPolicy};
use crate::table_image::AttachedTable;
use crate::tombstone::Fragments;
use crate::tree::Inner;

/// Approximate memory overhead of a range tombstone, in bytes.
const RANGE_OVERHEAD_BYTES: u64 = 128;
/// Number of range tombstones at which a memtable counts as full. The limit keeps fragmenting them
/// cheap.
const RANGE_TOMBSTONES_MAX: usize = 1024;
/// Number of attached tables at which a memtable counts as full. Every lookup has to check each of
/// them.
const TABLES_MAX: u64 = 64;
/// Bytes written per sampled key.
const SAMPLE_INTERVAL_BYTES: u64 = 16 << 10;

/// The newest visible version of a key in one memtable or table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct KeyVersion {
    /// The version's sequence number.
    pub(crate) sequence: u64,
    /// The value, or `None` if the version is a delete.
    pub(crate) value: Option<Bytes>,
}

/// An in-memory buffer of recent writes.
pub(crate) struct Memtable {
    list: Arc<SkipList>,
    fragments: ArcSwap<Fragments>,
    /// The attached tables, oldest first.
    tables: Mutex<Vec<Arc<AttachedTable>>>,
    /// The number of attached tables, which lets readers skip the lock if there are none.
    table_count: AtomicU64,
    /// Approximate memory use, in bytes.
    bytes: AtomicU64,
    /// The oldest sequence number, or `u64::MAX` if the memtable is empty.
    first_sequence: AtomicU64,
    /// The newest sequence number, or 0 if the memtable is empty.
    last_sequence: AtomicU64,
    /// The number of point deletes.
    deletes: AtomicU64,
    /// The state of the timer that flushes the memtable to reclaim deleted space.
    delete_timer: Mutex<Option<DeleteTimer>>,
    /// One sampled user key with its sequence number for every [`SAMPLE_INTERVAL_BYTES`] written.
    samples: Mutex<Vec<(Bytes, u64)>>,
    /// The last change to each origin's applied index in this memtable.
    applied: Mutex<BTreeMap<OriginId, AppliedChange>>,
}

/// The timer for deletes in a memtable, which free no disk space until they are flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DeleteTimer {
    /// The time of the first delete, or of the first one since a flush was last found not to be
    /// worthwhile.
    pub(crate) since: Duration,
    /// The time after `since` at which a flush is considered.
    pub(crate) delay: Duration,
    /// Whether the deletes were found not to be worth a flush.
    pub(crate) is_flush_declined: bool,
}

impl fmt::Debug for Memtable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Memtable")
            .field("bytes", &self.bytes())
            .finish_non_exhaustive()
    }
}

impl Memtable {
    /// Creates a memtable with an expected full size of `bytes`.
    pub(crate) fn new(bytes: u64) -> Memtable {
        Memtable {
            list: Arc::new(SkipList::new(bytes)),
            fragments: ArcSwap::from_pointee(Fragments::default()),
            tables: Mutex::default(),
            table_count: AtomicU64::new(0),
            bytes: AtomicU64::new(0),
            first_sequence: AtomicU64::new(u64::MAX),
            last_sequence: AtomicU64::new(0),
            deletes: AtomicU64::new(0),
            delete_timer: Mutex::new(None),
            samples: Mutex::new(Vec::new()),
            applied: Mutex::new(BTreeMap::new()),
        }
    }

    /// Records the sequence numbers, from `first`, and the applied indexes of a batch that is about
    /// to be inserted. The caller must hold the tree's write lock, which orders these calls.
    pub(crate) fn register_batch(&self, batch: &WriteBatch, first: u64) {
        if !batch.operations().is_empty() {
            if !self.has_data() {
                self.first_sequence.store(first, Ordering::Release);
            }
            let last = first + batch.len() as u64 - 1;
            self.last_sequence.store(last, Ordering::Release);
        }
        if !batch.applied_changes().is_empty() {
            self.applied
                .lock()
                .extend(batch.applied_changes().iter().copied());
        }
    }

    /// Inserts the operations of an announced batch. Returns whether it contains a delete.
    pub(crate) fn insert(&self, tree: &Inner, batch: &WriteBatch, turn: WriteSlot) -> bool {
        let before = self.bytes();
        let mut bytes = before;
        let mut deletes = 0;
        let mut fragments: Option<Fragments> = None;
        let mut list = self.list.writer(turn);
        let mut hints = None;
        for (at, operation) in batch.operations().iter().enumerate() {
            if at % INTERLEAVED_SEARCHES == 0 {
                let keys = batch.operations()[at..]
                    .iter()
                    .take(INTERLEAVED_SEARCHES)
                    .map(Operation::first_key);
                // Ascending keys are usually adjacent in the list, so they need no search.
                if keys.clone().is_sorted() {
                    hints = None;
                } else {
                    hints = Some(list.search(keys));
                }
            }
            let sequence = turn.after + 1 + at as u64;
            let hint = hints
                .as_ref()
                .map(|hints| &hints[at % INTERLEAVED_SEARCHES]);
            let mut insert = |key: &[u8], kind, value: &Bytes| match hint {
                Some(hint) => list.insert_at(hint, key::trailer(sequence, kind), value) as u64,
                None => list.insert(key, key::trailer(sequence, kind), value) as u64,
            };
            let sampled = bytes / SAMPLE_INTERVAL_BYTES;
            bytes += match operation {
                Operation::Put { key, value } => insert(key, Kind::Put, value),
                Operation::Delete { key } => {
                    deletes += 1;
                    insert(key, Kind::Delete, &Bytes::new())
                }
                Operation::DeleteRange { start, end } => {
                    let old = fragments.unwrap_or_else(|| Fragments::clone(&self.fragments.load()));
                    fragments = Some(old.with_delete(start, end, sequence));
                    RANGE_OVERHEAD_BYTES + operation.bytes()
                }
                Operation::Ingest(image) => {
                    let table = image.attach(sequence, tree.new_file_number(), &tree.context.cache);
                    self.tables.lock().push(Arc::new(table));
                    self.table_count.fetch_add(1, Ordering::Release);
                    operation.bytes()
                }
            };
            if bytes / SAMPLE_INTERVAL_BYTES > sampled
                && let Operation::Put { key, .. } | Operation::Delete { key } = operation
            {
                let count = (bytes / SAMPLE_INTERVAL_BYTES - sampled) as usize;
                let sample = (Bytes::copy_from_slice(key), sequence);
                self.samples
                    .lock()
                    .extend(std::iter::repeat_n(sample, count));
            }
        }
        drop(list);
        let has_deletes = deletes > 0 || fragments.is_some();
        if let Some(fragments) = fragments {
            self.fragments.store(Arc::new(fragments));
        }
        self.bytes.fetch_add(bytes - before, Ordering::Relaxed);
        if deletes > 0 {
            self.deletes.fetch_add(deletes, Ordering::Relaxed);
        }
        has_deletes
    }

    /// Returns an iterator over the memtable's entries, excluding attached tables.
    pub(crate) fn iter(&self) -> skiplist::Iter {
        skiplist::Iter::new(self.list.clone())
    }

    /// Returns the range from the first to the last key, excluding range tombstones and attached tables.
    pub(crate) fn key_range(&self) -> Option<KeyRange> {
        let (mut first, mut last) = (self.iter(), self.iter());
        first.first();
        last.last();
        let user_key = |at: &skiplist::Iter| Bytes::copy_from_slice(key::user_key(at.key()));
        first.valid().then(|| KeyRange {
            start: user_key(&first),
            end: user_key(&last),
            end_excluded: false,
        })
    }

    /// Returns the attached tables, oldest first.
    pub(crate) fn tables(&self) -> Vec<Arc<AttachedTable>> {
        match self.table_count.load(Ordering::Acquire) {
            0 => Vec::new(),
            _ => self.tables.lock().clone(),
        }
    }

    pub(crate) fn first_sequence(&self) -> u64 {
        self.first_sequence.load(Ordering::Acquire)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Returns the number of point deletes, including repeated deletes of the same key.
    pub(crate) fn deletes(&self) -> u64 {
        self.deletes.load(Ordering::Relaxed)
    }

    pub(crate) fn delete_timer(&self) -> Option<DeleteTimer> {
        *self.delete_timer.lock()
    }

    pub(crate) fn set_delete_timer(&self, rest: DeleteTimer) {
        *self.delete_timer.lock() = Some(rest);
    }

    pub(crate) fn last_sequence(&self) -> u64 {
        self.last_sequence.load(Ordering::Acquire)
    }

    /// Returns whether the memtable has no data and no applied index changes.
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_data() && self.applied.lock().is_empty()
    }

    /// Returns whether the memtable has any keys or range tombstones.
    pub(crate) fn has_data(&self) -> bool {
        self.last_sequence() > 0
    }

    /// Returns whether the memtable should be sealed because it has too many range tombstones or
    /// tables.
    pub(crate) fn is_fragmented(&self) -> bool {
        self.fragments.load().len() >= RANGE_TOMBSTONES_MAX
            || self.table_count.load(Ordering::Relaxed) >= TABLES_MAX
    }

    pub(crate) fn applied(&self) -> BTreeMap<OriginId, AppliedChange> {
        self.applied.lock().clone()
    }

    pub(crate) fn has_applied_change(&self, origin: OriginId) -> bool {
        self.applied.lock().contains_key(&origin)
    }

    pub(crate) fn fragments(&self) -> Arc<Fragments> {
        self.fragments.load_full()
    }

    /// Returns whether any key or range tombstone overlaps `start..=end`, ignoring attached tables.
    pub(crate) fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        let seek = key::encode_seek(start, key::SEQUENCE_MAX);
        let first = self.list.seek(&seek);
        let hit = first.is_some_and(|entry| key::user_key(entry.key()) <= end);
        hit || self
            .fragments
            .load()
            .iter()
            .any(|f| f.start.as_ref() <= end && f.end.as_ref() > start)
    }

    /// Returns the newest version of a key at or before `sequence`.
    pub(crate) fn get(&self, user: &[u8], sequence: u64) -> Result<Option<KeyVersion>, LsmError> {
        let listed = self.get_from_list(user, sequence);
        for attached in self.tables().iter().rev() {
            if attached.image.spans(user)
                && listed
                    .as_ref()
                    .is_none_or(|it| it.sequence < attached.sequence)
                && let Lookup::Found(found) =
                    PointReader::new(Arc::clone(&attached.table), ReadPolicy::Read)
                        .get(user, &key::encode_seek(user, sequence))?
            {
                return Ok(Some(found));
            }
        }
        Ok(listed)
    }

    /// Prefetches the memory that [`Memtable::get`] accesses first.
    pub(crate) fn prefetch(&self, user: &[u8]) {
        self.list.prefetch(user);
    }

    /// Returns the keys that lookups have found in this memtable, in order, once per version found.
    pub(crate) fn keys_read(&self) -> impl Iterator<Item = &[u8]> {
        self.list.keys_read()
    }

    fn get_from_list(&self, user: &[u8], sequence: u64) -> Option<KeyVersion> {
        let entry = self.list.get(user, sequence)?;
        self.list.mark_read(entry);
        let (sequence, kind) = key::split_trailer(entry.key())?;
        let value = (kind == Kind::Put as u8).then(|| entry.value());
        Some(KeyVersion { sequence, value })
    }

    /// Returns the sequence number of the newest range delete at or before `sequence` that covers
    /// the key, or 0 if there is none.
    pub(crate) fn covering_sequence(&self, user: &[u8], sequence: u64) -> u64 {
        self.fragments.load().covering_sequence(user, sequence)
    }
}
