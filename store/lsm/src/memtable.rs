//! The memtable: a skip list of internal keys, the range tombstones, attached tables, and the
//! applied indexes of everything in it.
//!
//! One writer at a time (the tree's write lock), any number of readers without a lock. A reader
//! sees what its sequence lets it see, so entries that arrive later do not disturb it.

mod stretches;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use tinykv_sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tinykv_sync::ArcSwap;
use tinykv_sync::Mutex;

use crate::LsmError;
use crate::batch::{AppliedChange, Operation, OriginId, WriteBatch};
use crate::key::{self, Kind};
use crate::skiplist::{self, SEARCHES, SkipList};
use crate::table::{Fetch, Getter, Lookup};
use crate::table_image::AttachedTable;
use crate::tombstone::Fragments;
use crate::tree::Inner;

/// What a range tombstone costs besides its bytes, about.
const RANGE_OVERHEAD_BYTES: u64 = 128;
/// Range tombstones at which a memtable counts as full, so that cutting them stays cheap.
const RANGE_TOMBSTONES_MAX: usize = 1024;
/// The same for attached tables, each of which a lookup has to consider.
const TABLES_MAX: u64 = 64;
/// Of every so many bytes written one key is remembered as a sample.
const SAMPLE_BYTES: u64 = 16 << 10;

/// The newest visible version of a key in one place.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Found {
    /// Its place in the order of writes.
    pub(crate) sequence: u64,
    /// Its value; `None` if it says that the key has none.
    pub(crate) value: Option<Bytes>,
}

/// See the module.
pub(crate) struct Memtable {
    list: Arc<SkipList>,
    fragments: ArcSwap<Fragments>,
    /// Oldest first.
    tables: Mutex<Vec<Arc<AttachedTable>>>,
    /// Their number; spares readers the lock.
    table_count: AtomicU64,
    /// Memory it takes, about.
    bytes: AtomicU64,
    /// The oldest sequence in it; `u64::MAX` while empty.
    first_sequence: AtomicU64,
    /// The newest sequence in it; 0 while empty.
    last_sequence: AtomicU64,
    /// Deletes of single keys in it.
    deletes: AtomicU64,
    /// How far its deletes have come on their way to a flush for their sake.
    rest: Mutex<Option<Rest>>,
    /// User keys, one for every [`SAMPLE_BYTES`] that came in.
    samples: Mutex<Vec<Bytes>>,
    /// The last move of each origin's applied index in this memtable.
    applied: Mutex<BTreeMap<OriginId, AppliedChange>>,
}

/// Deletes that rest in a memtable: their space comes free only by a flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Rest {
    /// When the first of them came; of those that are left when others were found too few, the next.
    pub(crate) since: Duration,
    /// Whether they were found not to be worth a flush.
    pub(crate) is_over: bool,
}

impl fmt::Debug for Memtable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Memtable")
            .field("bytes", &self.bytes())
            .finish_non_exhaustive()
    }
}

impl Memtable {
    /// A memtable that is full at about this size.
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
            rest: Mutex::new(None),
            samples: Mutex::new(Vec::new()),
            applied: Mutex::new(BTreeMap::new()),
        }
    }

    /// Adds a batch whose operations get the sequences from `first` on; says whether one deletes.
    pub(crate) fn insert(&self, tree: &Inner, batch: &WriteBatch, first: u64) -> bool {
        let before = self.bytes();
        if before == 0 && !batch.operations().is_empty() {
            self.first_sequence.store(first, Ordering::Release);
        }
        let mut bytes = before;
        let mut deletes = 0;
        let mut fragments: Option<Fragments> = None;
        let mut list = self.list.writer();
        let mut hints = Vec::new();
        for (at, operation) in batch.operations().iter().enumerate() {
            if at % SEARCHES == 0 {
                let keys = batch.operations()[at..]
                    .iter()
                    .take(SEARCHES)
                    .map(Operation::first_key);
                // Ascending keys mostly follow each other in the list, and need no search.
                hints = if keys.clone().is_sorted() {
                    Vec::new()
                } else {
                    list.search(keys)
                };
            }
            let sequence = first + at as u64;
            let mut insert = |key: &[u8], kind, value: &Bytes| match hints.get(at % SEARCHES) {
                Some(hint) => list.insert_at(hint, key::trailer(sequence, kind), value) as u64,
                None => list.insert(key, key::trailer(sequence, kind), value) as u64,
            };
            let sampled = bytes / SAMPLE_BYTES;
            bytes += match operation {
                Operation::Put { key, value } => insert(key, Kind::Put, value),
                Operation::Delete { key } => {
                    deletes += 1;
                    insert(key, Kind::Delete, &Bytes::new())
                }
                Operation::DeleteRange { start, end } => {
                    let old = fragments.unwrap_or_else(|| Fragments::clone(&self.fragments.load()));
                    fragments = Some(old.with(start, end, sequence));
                    RANGE_OVERHEAD_BYTES + operation.bytes()
                }
                Operation::Ingest(image) => {
                    let table = image.attach(sequence, tree.new_file_number(), &tree.context.cache);
                    self.tables.lock().push(Arc::new(table));
                    self.table_count.fetch_add(1, Ordering::Release);
                    operation.bytes()
                }
            };
            if bytes / SAMPLE_BYTES > sampled
                && let Operation::Put { key, .. } | Operation::Delete { key } = operation
            {
                self.samples.lock().push(Bytes::copy_from_slice(key));
            }
            self.last_sequence.store(sequence, Ordering::Release);
        }
        drop(list);
        let has_deletes = deletes > 0 || fragments.is_some();
        if let Some(fragments) = fragments {
            self.fragments.store(Arc::new(fragments));
        }
        self.bytes.store(bytes, Ordering::Relaxed);
        if deletes > 0 {
            self.deletes.fetch_add(deletes, Ordering::Relaxed);
        }
        if !batch.applied_changes().is_empty() {
            self.applied
                .lock()
                .extend(batch.applied_changes().iter().copied());
        }
        has_deletes
    }

    /// Walks its keys, without those of its tables.
    pub(crate) fn iter(&self) -> skiplist::Iter {
        skiplist::Iter::new(self.list.clone())
    }

    /// Its attached tables, oldest first.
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

    /// Deletes of single keys, one that was deleted twice counted twice.
    pub(crate) fn deletes(&self) -> u64 {
        self.deletes.load(Ordering::Relaxed)
    }

    pub(crate) fn rest(&self) -> Option<Rest> {
        *self.rest.lock()
    }

    pub(crate) fn set_rest(&self, rest: Rest) {
        *self.rest.lock() = Some(rest);
    }

    pub(crate) fn last_sequence(&self) -> u64 {
        self.last_sequence.load(Ordering::Acquire)
    }

    /// Whether it holds neither data nor a move of an applied index.
    pub(crate) fn is_empty(&self) -> bool {
        !self.has_data() && self.applied.lock().is_empty()
    }

    /// Whether it holds keys or range tombstones.
    pub(crate) fn has_data(&self) -> bool {
        self.last_sequence() > 0
    }

    /// Whether it should be closed for the number of its range tombstones or tables.
    pub(crate) fn is_fragmented(&self) -> bool {
        self.fragments.load().len() >= RANGE_TOMBSTONES_MAX
            || self.table_count.load(Ordering::Relaxed) >= TABLES_MAX
    }

    pub(crate) fn applied(&self) -> BTreeMap<OriginId, AppliedChange> {
        self.applied.lock().clone()
    }

    pub(crate) fn mentions(&self, origin: OriginId) -> bool {
        self.applied.lock().contains_key(&origin)
    }

    pub(crate) fn fragments(&self) -> Arc<Fragments> {
        self.fragments.load_full()
    }

    /// Whether any key or range tombstone of it lies in `start..=end`. Its tables do not count.
    pub(crate) fn overlaps(&self, start: &[u8], end: &[u8]) -> bool {
        let seek = key::encode_seek(start, key::SEQUENCE_MAX);
        let first = self.list.seek(&seek);
        let hit = first.is_some_and(|entry| key::user(entry.key()) <= end);
        hit || self
            .fragments
            .load()
            .iter()
            .any(|f| f.start.as_ref() <= end && f.end.as_ref() > start)
    }

    /// The newest version of a key up to a sequence.
    pub(crate) fn get(&self, user: &[u8], sequence: u64) -> Result<Option<Found>, LsmError> {
        let listed = self.get_listed(user, sequence);
        for attached in self.tables().iter().rev() {
            if attached.image.spans(user)
                && listed
                    .as_ref()
                    .is_none_or(|it| it.sequence < attached.sequence)
                && let Lookup::Found(found) = Getter::new(Arc::clone(&attached.table), Fetch::Read)
                    .get(user, &key::encode_seek(user, sequence))?
            {
                return Ok(Some(found));
            }
        }
        Ok(listed)
    }

    /// Begins to load what [`Memtable::get`] looks at first.
    pub(crate) fn prefetch(&self, user: &[u8]) {
        self.list.prefetch(user);
    }

    /// The keys that lookups have found here, in order; once for each version that was found.
    pub(crate) fn keys_read(&self) -> impl Iterator<Item = &[u8]> {
        self.list.keys_read()
    }

    fn get_listed(&self, user: &[u8], sequence: u64) -> Option<Found> {
        let entry = self.list.get(user, sequence)?;
        self.list.note_read(entry);
        let (sequence, kind) = key::split_trailer(entry.key())?;
        let value = (kind == Kind::Put as u8).then(|| entry.value());
        Some(Found { sequence, value })
    }

    /// The newest range delete at or before `sequence` that covers the key; 0 if none does.
    pub(crate) fn cover(&self, user: &[u8], sequence: u64) -> u64 {
        self.fragments.load().cover(user, sequence)
    }
}
