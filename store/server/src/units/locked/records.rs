//! The records that a transaction has read, under its locks or with stamps.
//!
//! A key that is not read yet is a *miss*. The evaluation continues with the local replica's value as a
//! guess, to find further misses, and its result is discarded.
//!
//! Pages come from the local replica if that has the same head, even as a follower: a head's revision
//! determines all its pages. Otherwise they are fetched from the leader.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::effects::PageId;
use tinykv_command::limits::Allowance;
use tinykv_command::locking::Serial;
use tinykv_command::stamp::Stamp;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_keys::engine;
use tinykv_lsm::Snapshot;
use tinykv_machine::raw::read::ViewError;
use tinykv_mutants::{Mutant, planted};
use tinykv_types::call::Call;
use tinykv_types::source::{Source, Unavailable, ValuePart};

use super::missing::MissingKeys;
use crate::serve::admission::memory::CallMemory;
use crate::units::batch::{Batch, Records, Step};

/// The memory of a missed key, whose bytes the workspace counts.
const MISS_BYTES: usize = 64;

/// The keys that a transaction has read.
#[derive(Clone, Default)]
pub(super) struct LockedKeys {
    /// The time at which the units run.
    pub(super) time: PlacementTime,
    /// Whether that is placement's time, and not just the last one in the regions' logs.
    pub(super) knows_time: bool,
    /// Whether the coordinator's disk had space when the transaction began.
    pub(super) has_space: bool,
    pub(super) keys: BTreeMap<Bytes, LockedKey>,
    /// The watched keys that were unchanged since these stamps when they were locked.
    pub(super) unchanged: BTreeSet<(Bytes, Stamp)>,
}

/// The way in which a transaction knows that a key is still as it was read.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Hold {
    /// It has this lock.
    Locked(Serial),
    /// It validates the read before it replies or commits. `time` is that of the key's region.
    Stamped { stamp: Stamp, time: PlacementTime },
}

/// A key that was read.
#[derive(Clone)]
pub(super) struct LockedKey {
    pub(super) hold: Hold,
    pub(super) value: Option<StoredValue>,
    /// The part of a string that `value` has.
    pub(super) loaded_part: ValuePart,
    /// The fetched pages.
    pub(super) pages: BTreeMap<PageId, Option<Bytes>>,
    /// The number of fetches so far.
    pub(super) fetches: u32,
    /// The page number at which reading ahead continues.
    pub(super) ahead: u64,
}

/// The records that an evaluation lacked.
#[derive(Default)]
pub(super) struct Misses {
    pub(super) keys: BTreeMap<Bytes, ValuePart>,
    pub(super) pages: BTreeMap<Bytes, BTreeSet<PageId>>,
    /// The keys that were assumed to be missing, and need only a check.
    pub(super) unlocked: MissingKeys,
}

/// The memory of an evaluation, on top of the records that its transaction holds.
#[derive(Debug)]
pub(super) struct EvaluationMemory {
    pub(super) memory: Arc<CallMemory>,
    pub(super) held_bytes: usize,
    pub(super) misses_bytes: Cell<usize>,
}

impl Allowance for EvaluationMemory {
    fn grow_to(&self, bytes: usize) -> bool {
        self.memory
            .grow_to(bytes.saturating_add(self.held_bytes + self.misses_bytes.get()))
    }

    fn refused_bytes(&self) -> usize {
        self.memory.refused_bytes()
    }
}

/// The source of one evaluation under locks.
pub(super) struct LockedRecords<'a> {
    held: Arc<LockedKeys>,
    /// The local replicas, which may be outdated or missing.
    snapshot: Snapshot,
    /// Whether the snapshot has a key's locked head.
    is_local: BTreeMap<Bytes, bool>,
    misses: Misses,
    /// The number of keys from which missing ones are left unlocked.
    locks_max: usize,
    memory: &'a EvaluationMemory,
}

impl LockedKeys {
    /// Returns the serial of a key's lock, if it is locked.
    pub(super) fn serial(&self, key: &Bytes) -> Option<Serial> {
        match self.keys.get(key)?.hold {
            Hold::Locked(serial) => Some(serial),
            Hold::Stamped { .. } => None,
        }
    }

    /// Returns the locked keys in ascending order.
    pub(super) fn locked(&self) -> impl Iterator<Item = &Bytes> {
        let is_locked = |held: &LockedKey| matches!(held.hold, Hold::Locked(_));
        self.keys
            .iter()
            .filter_map(move |(key, held)| is_locked(held).then_some(key))
    }
}

impl Misses {
    pub(super) fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.pages.is_empty()
    }
}

impl<'a> LockedRecords<'a> {
    pub(super) fn new(
        held: Arc<LockedKeys>,
        snapshot: Snapshot,
        locks_max: usize,
        memory: &'a EvaluationMemory,
    ) -> LockedRecords<'a> {
        LockedRecords {
            held,
            snapshot,
            is_local: BTreeMap::new(),
            misses: Misses::default(),
            locks_max,
            memory,
        }
    }

    pub(super) fn time(&self) -> PlacementTime {
        self.held.time
    }

    /// Returns the misses of an evaluation, which include the unlocked keys that it has written.
    pub(super) fn into_misses(mut self, batch: &Batch) -> Misses {
        for (key, _) in &batch.changes.keys {
            if self.held.serial(key).is_none() {
                self.misses
                    .keys
                    .entry(key.clone())
                    .or_insert(ValuePart::Metadata);
            }
        }
        if self.misses.is_empty() {
            self.misses.unlocked.sort();
        }
        self.misses
    }

    /// Notes a miss, and returns the local replica's value.
    fn guess(&mut self, key: &Bytes, need: ValuePart) -> Option<StoredValue> {
        let (value, held) = (local_value(&self.snapshot, key), &self.held.keys);
        let Misses { keys, unlocked, .. } = &mut self.misses;
        if value.is_none() && held.len() + keys.len() >= self.locks_max && !held.contains_key(key) {
            unlocked.push(key);
        } else {
            let missed = keys.entry(key.clone()).or_insert(need);
            *missed = need.max(*missed);
        }
        self.memory
            .misses_bytes
            .set(keys.len() * MISS_BYTES + unlocked.memory_bytes());
        value
    }
}

impl Source for LockedRecords<'_> {
    fn value(&mut self, key: &Bytes, need: ValuePart) -> Result<Option<StoredValue>, Unavailable> {
        let suffices = |held: &&LockedKey| {
            held.loaded_part >= need
                || held
                    .value
                    .as_ref()
                    .is_none_or(|it| it.generation().is_some())
        };
        let value = match self.held.keys.get(key).filter(suffices) {
            Some(held) => held.value.clone(),
            None => self.guess(key, need),
        };
        Ok(value.filter(|value| !value.expired_at(self.held.time)))
    }

    fn page(&mut self, key: &Bytes, id: PageId) -> Result<Option<Bytes>, Unavailable> {
        // If the local engine fails, the leader serves the page or reports the error.
        let local = || self.snapshot.get(&id.engine_key(key)).ok().flatten();
        let Some(held) = self.held.keys.get(key) else {
            return Ok(local());
        };
        if let Some(page) = held.pages.get(&id) {
            return Ok(page.clone());
        }
        let has_head =
            || local_value(&self.snapshot, key) == held.value || planted(Mutant::StalePagesTrusted);
        if *self.is_local.entry(key.clone()).or_insert_with(has_head)
            && let Some(page) = local()
        {
            return Ok(Some(page));
        }
        self.misses.pages.entry(key.clone()).or_default().insert(id);
        Err(Unavailable)
    }

    fn has_changed(&mut self, key: &Bytes, stamp: Stamp) -> Result<bool, Unavailable> {
        Ok(!self.held.unchanged.contains(&(key.clone(), stamp)))
    }
}

impl Records for LockedRecords<'_> {
    /// The snapshot may lack a recent receipt. The commit then fails.
    fn receipt(&mut self, call: &Call) -> Result<Option<Bytes>, ViewError> {
        Ok(self.snapshot.get(&call.id.engine_key(&call.home))?)
    }

    fn take_read_failure(&mut self) -> Option<Step> {
        assert!(!self.misses.is_empty(), "only a miss fails a read");
        None
    }

    /// A lock has no stamp, so a `WATCH` that conflicts have driven to locks makes its `EXEC` fail.
    fn stamp(&self, key: &Bytes) -> Stamp {
        match self.held.keys.get(key).map(|it| it.hold) {
            Some(Hold::Stamped { stamp, .. }) => stamp,
            Some(Hold::Locked(_)) | None => Stamp::default(),
        }
    }

    fn knows_time(&self) -> bool {
        self.held.knows_time
    }

    fn has_space(&self) -> bool {
        self.held.has_space
    }

    fn spans_regions(&self) -> bool {
        true
    }
}

fn local_value(snapshot: &Snapshot, key: &[u8]) -> Option<StoredValue> {
    StoredValue::decode(&snapshot.get(&engine::raw(key)).ok()??).ok()
}
