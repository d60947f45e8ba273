//! Concurrent writes to the active memtable.
//!
//! A write has three steps, and holds the write lock only during the first and the last:
//!
//! 1. It checks and records its applied indexes, takes its sequence numbers, and joins the writes in
//!    progress.
//! 2. It inserts its operations, in parallel with other writes.
//! 3. It leaves the writes in progress, and makes everything before the oldest of them visible. If
//!    that one is older than itself, it waits until its own batch is visible.
//!
//! A snapshot therefore contains a prefix of whole batches.
//!
//! A batch with a range delete or a table keeps the lock during step 2, because the memtable must
//! receive those in the order of their sequence numbers.
//!
//! Sealing the memtable and numbering an ingest first *drain* the writes in progress. New writes
//! wait during a drain, so it ends after at most one batch of each thread.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use tinykv_sync::atomic::Ordering;
use tinykv_sync::{MutexGuard, SPINS_MAX};

use super::Inner;
use crate::batch::{AppliedChange, Operation, OriginId, WriteBatch};
use crate::skiplist::{LANES, WriteSlot};
use crate::{LsmError, key, reclaim};

/// State protected by the write lock.
#[derive(Debug)]
pub(crate) struct Writer {
    /// The newest sequence number allocated.
    last_sequence: u64,
    /// Applied indexes as of the last write that has begun.
    applied: BTreeMap<OriginId, u64>,
    /// The writes in progress, oldest first. There are at most [`LANES`]; further writes wait.
    inserting: Vec<WriteSlot>,
    /// The number of threads that wait for `inserting` to become empty.
    draining: usize,
    /// The indexes that the current batch has replaced, for restoring them if it is invalid. The
    /// field only keeps the allocation.
    replaced: Vec<(OriginId, Option<u64>)>,
    /// The first sequence number of each ingest that is not installed yet, in ascending order.
    ingesting: Vec<u64>,
}

/// The sequence numbers of an ingest. No stamp reaches them until this is dropped.
pub(crate) struct IngestSequences<'a> {
    inner: &'a Inner,
    pub(crate) range: RangeInclusive<u64>,
}

impl Drop for IngestSequences<'_> {
    fn drop(&mut self) {
        let mut writer = self.inner.writer.lock();
        writer.ingesting.retain(|first| first != self.range.start());
        self.inner.publish_ingests(&writer);
    }
}

impl Inner {
    /// Writes a valid batch, and returns its last sequence number once it is visible.
    pub(super) fn write(&self, batch: &WriteBatch) -> Result<u64, LsmError> {
        let is_point =
            |it: &Operation| matches!(it, Operation::Put { .. } | Operation::Delete { .. });
        let is_parallel = batch.operations().iter().all(is_point);
        let mut writer = self.writer.lock();
        while writer.draining > 0 || writer.inserting.len() == LANES {
            self.written.wait(&mut writer);
        }
        let turn = writer.begin(batch)?;
        let last = writer.last_sequence;
        let state = self.state.load();
        let active = &state.active;
        active.register_batch(batch, turn.after + 1);

        let has_deletes = if is_parallel {
            drop(writer);
            let has_deletes = active.insert(self, batch, turn);
            writer = self.writer.lock();
            has_deletes
        } else {
            active.insert(self, batch, turn)
        };
        self.counters.record_write(batch.bytes());

        writer.inserting.retain(|it| it.lane != turn.lane);
        // Never lower the value: an ingest publishes its sequence without the write lock.
        self.visible
            .fetch_max(writer.inserted_upto(), Ordering::AcqRel);
        self.written.notify_all();
        if has_deletes {
            reclaim::on_delete(self, active);
        }
        // Seal here, not in the next write, which this write's pressure could block forever.
        let bytes_max = self.options.memtable_bytes_max;
        if active.bytes() >= bytes_max || (!is_parallel && active.is_fragmented()) {
            self.drain(&mut writer);
            // Another thread may have sealed it during the drain.
            if Arc::ptr_eq(active, &self.state.load().active) {
                self.replace_active();
            }
        }
        self.await_visible(writer, last);
        Ok(last)
    }

    /// Seals the active memtable unless it is empty.
    pub(crate) fn rotate(&self) -> bool {
        let mut writer = self.writer.lock();
        self.drain(&mut writer);
        if self.state().active.is_empty() {
            return false;
        }
        self.replace_active();
        true
    }

    /// Reserves an ingest's three sequence numbers: for its drops, its copies and its other tables.
    pub(crate) fn reserve_for_ingest(
        &self,
        applied: Option<(OriginId, u64)>,
    ) -> Result<IngestSequences<'_>, LsmError> {
        let mut writer = self.writer.lock();
        // The ingest will make all lower sequence numbers visible.
        self.drain(&mut writer);
        if let Some((origin, index)) = applied {
            check_advance(origin, writer.applied.get(&origin).copied(), index)?;
        }
        let first = writer.last_sequence + 1;
        writer.last_sequence += 3;
        writer.ingesting.push(first);
        self.publish_ingests(&writer);
        Ok(IngestSequences {
            inner: self,
            range: first..=first + 2,
        })
    }

    fn publish_ingests(&self, writer: &Writer) {
        let before = writer.ingesting.first().map_or(u64::MAX, |first| first - 1);
        self.before_ingests.store(before, Ordering::Release);
    }

    /// Returns an origin's applied index, once the batch that set it is visible.
    pub(super) fn applied(&self, origin: OriginId) -> u64 {
        let writer = self.writer.lock();
        let (index, last) = (writer.applied.get(&origin).copied(), writer.last_sequence);
        self.await_visible(writer, last);
        index.unwrap_or(0)
    }

    pub(crate) fn set_applied(&self, origin: OriginId, index: u64) {
        self.writer.lock().applied.insert(origin, index);
    }

    /// Waits until no write is in progress. None begins until the caller releases the lock.
    fn drain(&self, writer: &mut MutexGuard<'_, Writer>) {
        if writer.inserting.is_empty() {
            return;
        }
        writer.draining += 1;
        while !writer.inserting.is_empty() {
            self.written.wait(writer);
        }
        writer.draining -= 1;
        self.written.notify_all();
    }

    /// Releases the lock, and waits until all writes up to `sequence` are visible.
    fn await_visible(&self, writer: MutexGuard<'_, Writer>, sequence: u64) {
        if writer.inserted_upto() >= sequence {
            return;
        }
        drop(writer);
        // An insertion usually ends sooner than a thread can sleep and wake.
        for _ in 0..SPINS_MAX {
            if self.visible.load(Ordering::Acquire) >= sequence {
                return;
            }
            std::hint::spin_loop();
        }
        let mut writer = self.writer.lock();
        while writer.inserted_upto() < sequence {
            self.written.wait(&mut writer);
        }
    }
}

impl Writer {
    pub(crate) fn new(last_sequence: u64, applied: BTreeMap<OriginId, u64>) -> Writer {
        Writer {
            last_sequence,
            applied,
            inserting: Vec::new(),
            draining: 0,
            replaced: Vec::new(),
            ingesting: Vec::new(),
        }
    }

    /// Returns the sequence number up to which all writes are completely inserted.
    fn inserted_upto(&self) -> u64 {
        let oldest = self.inserting.first();
        oldest.map_or(self.last_sequence, |turn| turn.after)
    }

    /// Adds a batch to the writes in progress, on the lowest free lane. An error changes nothing.
    fn begin(&mut self, batch: &WriteBatch) -> Result<WriteSlot, LsmError> {
        let last = self.last_sequence + batch.len() as u64;
        assert!(last <= key::SEQUENCE_MAX, "sequences are used up");
        self.advance_applied(batch)?;
        let taken = self
            .inserting
            .iter()
            .fold(0_u64, |all, it| all | 1 << it.lane);
        let turn = WriteSlot {
            lane: taken.trailing_ones() as usize,
            after: self.last_sequence,
            inserted_upto: self.inserted_upto(),
        };
        self.inserting.push(turn);
        self.last_sequence = last;
        Ok(turn)
    }

    /// Makes all of a batch's applied index changes, or none if an index would decrease.
    fn advance_applied(&mut self, batch: &WriteBatch) -> Result<(), LsmError> {
        self.replaced.clear();
        for &(origin, change) in batch.applied_changes() {
            let reached = match change {
                AppliedChange::Advance(index) => self.applied.insert(origin, index),
                AppliedChange::Forget => self.applied.remove(&origin),
            };
            self.replaced.push((origin, reached));
            if let AppliedChange::Advance(index) = change {
                check_advance(origin, reached, index).inspect_err(|_| self.restore_applied())?;
            }
        }
        Ok(())
    }

    fn restore_applied(&mut self) {
        while let Some((origin, reached)) = self.replaced.pop() {
            match reached {
                Some(index) => self.applied.insert(origin, index),
                None => self.applied.remove(&origin),
            };
        }
    }
}

/// Fails if an origin's applied index would go back from `reached` to `index`.
fn check_advance(origin: OriginId, reached: Option<u64>, index: u64) -> Result<(), LsmError> {
    match reached {
        Some(reached) if index < reached => Err(LsmError::invalid(format!(
            "the applied index of origin {} goes back from {reached} to {index}",
            origin.0
        ))),
        _ => Ok(()),
    }
}

const _: () = assert!(LANES <= u64::BITS as usize);
