//! The values and pages that a transaction holds, with their memory.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::limits::Allowance;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_types::source::ValuePart;

use super::records::{EvaluationMemory, Hold, LockedKey, LockedKeys};
use crate::serve::admission::memory::CallMemory;

/// The records of a transaction's present attempt.
pub(super) struct Holdings {
    pub(super) records: Arc<LockedKeys>,
    pub(super) memory: Arc<CallMemory>,
    /// The size of the values and pages in `records`.
    pub(super) bytes: usize,
    /// The memory of the keys that were asked for, without their values.
    key_bytes: usize,
}

impl Holdings {
    pub(super) fn new(memory: Arc<CallMemory>) -> Holdings {
        Holdings {
            records: Arc::default(),
            memory,
            bytes: 0,
            key_bytes: 0,
        }
    }

    pub(super) fn allowance(&self) -> EvaluationMemory {
        EvaluationMemory {
            memory: Arc::clone(&self.memory),
            held_bytes: self.bytes + self.key_bytes,
            misses_bytes: Cell::new(0),
        }
    }

    /// Reserves the memory of all that is held. Returns the refused size if that fails.
    pub(super) fn reserve(&self) -> Result<(), usize> {
        if self.memory.grow_to(self.bytes + self.key_bytes) {
            Ok(())
        } else {
            Err(self.memory.refused_bytes())
        }
    }

    /// Counts keys before they are asked for, so that too many are refused before any is locked.
    pub(super) fn expect<'a>(
        &mut self,
        keys: impl Iterator<Item = &'a Bytes>,
        overhead_bytes: usize,
    ) {
        let new = keys.filter(|key| !self.records.keys.contains_key(*key));
        self.key_bytes += new.map(|key| key.len() + overhead_bytes).sum::<usize>();
    }

    /// Records a key that was read for the first time, or again.
    pub(super) fn insert(
        &mut self,
        key: Bytes,
        hold: Hold,
        value: Option<StoredValue>,
        loaded_part: ValuePart,
    ) {
        self.bytes += value.as_ref().map_or(0, |it| it.payload.len());
        let held = LockedKey {
            hold,
            value,
            loaded_part,
            pages: BTreeMap::new(),
            fetches: 0,
            ahead: 0,
        };
        Arc::make_mut(&mut self.records).keys.insert(key, held);
    }

    pub(super) fn advance_time(&mut self, time: PlacementTime) {
        if time > self.records.time {
            Arc::make_mut(&mut self.records).time = time;
        }
    }
}
