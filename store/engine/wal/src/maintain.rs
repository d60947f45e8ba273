//! Log maintenance: recycles dead segments, copies live records out of old segments, reserves
//! or returns space, and advances the watermark of an idle log.
//!
//! The order of the steps is essential (invariant 9). A segment's records are either made obsolete
//! by newer records or replaced by copies, and neither may be synced yet. Maintenance therefore
//! writes the copies, syncs, writes a frame that declares the segment dead, and syncs again. Only
//! then may the file be overwritten.

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{GroupId, LogIndex};

use crate::index::{GroupLog, Index};
use crate::parts::EncodedRecords;
use crate::reader::read_record;
use crate::runs::Run;
use crate::stored::StoredRecord;
use crate::writer::WritePurpose;
use crate::{Maintenance, ReadError, SpareFile, Wal, WalError};

/// Maximum number of segments copied forward per call, which keeps each call short.
const COPIED_PER_CALL: u32 = 2;

/// A segment is copied forward if live entries take at most `1 / COPY_DIVISOR` of it. Above that,
/// it is cheaper for the groups to truncate them.
const COPY_DIVISOR: u64 = 4;

/// Minimum file limit for filling spare files outside the writer. A smaller log needs every file,
/// and could become full while one is being filled.
const BACKGROUND_FILL_FILES_MIN: u32 = 16;

impl Wal {
    /// Recycles segments, copies live records out of old ones, and reserves space. If nothing was
    /// appended since the last call, also syncs and writes a watermark. Call this after truncations
    /// and about every 100 ms.
    pub fn maintain(&mut self) -> Result<Maintenance, WalError> {
        self.check_not_failed()?;
        let mut maintenance = Maintenance::default();
        if !self.busy {
            let left = self.write_watermark();
            record_if_transient(left, &mut maintenance)?;
        }
        self.busy = false;
        self.free_retired();
        let retired = self.retire_segments(&mut maintenance);
        record_if_transient(retired, &mut maintenance)?;
        if self.wants_spare() {
            let prepared = self.prepare_spare();
            record_if_transient(prepared, &mut maintenance)?;
        }
        let trimmed = self.trim();
        record_if_transient(trimmed, &mut maintenance)?;
        self.index.lock().file_bytes = self.pool.file_bytes();
        Ok(maintenance)
    }

    fn wants_spare(&self) -> bool {
        let wanted = self.options.segments_spare as usize;
        let may_create = self.pool.file_count() < self.options.segments_max;
        let ready = self.pool.ready_count();
        !self.is_filling && ready < wanted && (may_create || self.pool.spare_count() > ready)
    }

    /// Returns the next spare file to fill, if one is needed. Filling takes too long to block
    /// writes, so the caller does it and passes the file to [`Wal::end_spare`]. Until then,
    /// [`Wal::maintain`] fills no files.
    pub fn begin_spare(&mut self) -> Result<Option<SpareFile>, WalError> {
        self.check_not_failed()?;
        if !self.wants_spare() || self.options.segments_max < BACKGROUND_FILL_FILES_MIN {
            return Ok(None);
        }
        let spare = self.pool.take_unready()?;
        self.is_filling = true;
        Ok(Some(SpareFile {
            spare,
            segment_bytes: self.options.segment_bytes,
        }))
    }

    /// Takes back a spare file, whether or not it was completely filled.
    pub fn end_spare(&mut self, file: SpareFile) {
        self.is_filling = false;
        self.pool.add(file.spare.file, file.spare.filled);
    }

    /// Syncs, and writes a frame whose watermark covers all records (D5).
    fn write_watermark(&mut self) -> Result<(), WalError> {
        self.sync()?;
        if self.durable_watermark < self.last_record {
            self.write_internal([])?;
            self.sync()?;
        }
        Ok(())
    }

    fn retire_segments(&mut self, maintenance: &mut Maintenance) -> Result<(), WalError> {
        let damaged = self.index.lock().damaged_segment;
        if self.current.as_ref().is_some_and(|it| it.number == damaged) {
            self.sync()?;
            self.ensure_spares(1, WritePurpose::Maintenance)?;
            self.enter_next_segment();
            self.write_internal([])?;
        }
        let numbers: Vec<u32> = self.index.lock().segments.keys().copied().collect();
        let mut oldest = self.oldest;
        let mut copied = 0;
        let target = self.segments_target();
        for (i, &[number, next]) in numbers.array_windows().enumerate() {
            let crowded = numbers.len() - i > target as usize || number <= damaged;
            let mut alive = LiveRecords::from_segment(&self.index.lock(), number, crowded);
            alive.has_any &= !planted(Mutant::RecycledBeforeCopied) || !alive.pins.is_empty();
            if alive.has_any {
                if !crowded {
                    break;
                }
                if alive.entry_bytes > self.segment_len(number) / COPY_DIVISOR {
                    // Report the pins even if the entries are copied, because the copies may fill
                    // just as many segments.
                    maintenance.pinned.clone_from(&alive.pins);
                    if !self.is_copying_urgent(number, numbers.len()) {
                        break;
                    }
                }
                if copied == COPIED_PER_CALL {
                    break;
                }
                // Copies are treated as durable, so the originals must be durable first.
                let synced = self.sync();
                let copy = synced.and_then(|_| self.copy_forward(number, &alive, maintenance));
                if copy.is_err() || !maintenance.unreadable.is_empty() {
                    if number <= damaged {
                        // Entries that cannot be copied must be truncated.
                        maintenance.pinned.clone_from(&alive.pins);
                    }
                    // Segments that are already dead are still released.
                    record_if_transient(copy, maintenance)?;
                    break;
                }
                copied += 1;
            }
            oldest = next;
        }
        if oldest > self.oldest {
            self.sync()?;
            let before = std::mem::replace(&mut self.oldest, oldest);
            if let Err(error) = self.release_dead_segments(maintenance) {
                self.oldest = before;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Returns whether a segment must be copied forward regardless of how much of it is live.
    ///
    /// A group that cannot commit cannot be truncated either. Its entries are copied, whatever
    /// their size, before it fills the log for all other groups. At least half of the log must be
    /// dead, because otherwise the copying would never end.
    fn is_copying_urgent(&self, number: u32, used: usize) -> bool {
        let half = used as u64 * self.segment_len(number) / 2;
        let urgent = (self.segments_target() + self.segments_limit()) / 2;
        used > urgent as usize && self.index.lock().entry_bytes() <= half
    }

    fn segment_len(&self, number: u32) -> u64 {
        u64::from(self.index.lock().segments[&number].segment.len)
    }

    /// Records that the segments below `self.oldest` are dead, and releases them. Their live
    /// records must already be durably copied.
    fn release_dead_segments(&mut self, maintenance: &mut Maintenance) -> Result<(), WalError> {
        self.write_internal([])?;
        self.sync()?;
        let mut index = self.index.lock();
        let alive = index.segments.split_off(&self.oldest);
        let dead = std::mem::replace(&mut index.segments, alive);
        drop(index);
        maintenance.recycled += dead.len() as u32;
        let dead = dead.into_values().map(|used| used.segment);
        self.retired.extend(dead);
        self.free_retired();
        Ok(())
    }

    /// Appends copies of all live records in a segment, unless any of them is damaged.
    fn copy_forward(
        &mut self,
        number: u32,
        alive: &LiveRecords,
        maintenance: &mut Maintenance,
    ) -> Result<(), WalError> {
        let mut parts = EncodedRecords::from_records(self.log_id, alive.states.iter().cloned());
        for (group, _) in &alive.pins {
            let added = self.add_copies(*group, number, &mut parts);
            match added.inspect_err(|error| self.index.lock().on_read_error(number, error)) {
                Ok(()) => {}
                // A failed read may succeed on the next call.
                Err(ReadError::Io(error)) => return Err(WalError::Io(error)),
                Err(_) => maintenance.unreadable.push(*group),
            }
        }
        if maintenance.unreadable.is_empty() {
            self.write_parts(&mut parts, WritePurpose::Maintenance)?;
        }
        Ok(())
    }

    /// Reads a group's live entries in a segment, and adds them to `parts`.
    fn add_copies(
        &self,
        group: GroupId,
        number: u32,
        parts: &mut EncodedRecords,
    ) -> Result<(), ReadError> {
        let (segment, runs) = {
            let index = self.index.lock();
            let used = index.segments.get(&number);
            let log = index.groups.get(group);
            let (used, log) = used.zip(log).ok_or(ReadError::UnknownGroup(group))?;
            let range = used.groups.get(group).copied().flatten();
            let runs: Vec<_> = log.runs_in(number, range).copied().collect();
            (used.segment.clone(), runs)
        };
        for run in runs {
            let mut entries = read_record(self.log_id, &segment, group, &run)?;
            entries.retain(|entry| {
                run.span.first <= entry.id.index && entry.id.index <= run.span.last
            });
            let payload_max = self.record_bytes_max();
            parts.push_entries(self.log_id, group, &entries, true, payload_max);
        }
        Ok(())
    }
}

/// The live records that keep a segment in use.
#[derive(Debug, Default)]
struct LiveRecords {
    has_any: bool,
    /// Group states and tombstones, ready to be copied forward.
    states: Vec<StoredRecord>,
    /// The groups with live entries in the segment, each with the last index of those entries.
    pins: Vec<(GroupId, LogIndex)>,
    /// Total size of the records that hold these entries, in bytes.
    entry_bytes: u64,
}

impl LiveRecords {
    /// Collects a segment's live records. Stops at the first group that has any, unless `all` is
    /// set.
    fn from_segment(index: &Index, number: u32, all: bool) -> LiveRecords {
        let mut alive = LiveRecords::default();
        let Some(segment) = index.segments.get(&number) else {
            return alive;
        };
        for (id, range) in segment.groups.iter() {
            if let Some(tombstone) = index.tombstones.get(&id)
                && tombstone.at == number
            {
                alive.has_any = true;
                alive.states.push(StoredRecord::Tombstone {
                    group: id,
                    payload: tombstone.payload.clone(),
                    carried: true,
                });
            }
            if let Some(log) = index.groups.get(id) {
                alive.add(id, log, log.runs_in(number, *range), number);
            }
            if alive.has_any && !all {
                break;
            }
        }
        alive
    }

    fn add<'a>(
        &mut self,
        group: GroupId,
        log: &GroupLog,
        runs: impl Iterator<Item = &'a Run>,
        number: u32,
    ) {
        if log.state_at == number {
            self.has_any = true;
            self.states.push(StoredRecord::Carried {
                group,
                state: log.state.clone(),
            });
        }
        let mut last = None;
        for run in runs {
            last = last.max(Some(run.span.last));
            self.entry_bytes += u64::from(run.len);
        }
        if let Some(last) = last {
            self.has_any = true;
            self.pins.push((group, last));
        }
    }
}

/// Records a transient error in `maintenance` instead of returning it. The next call finishes the
/// work.
fn record_if_transient(
    result: Result<(), WalError>,
    maintenance: &mut Maintenance,
) -> Result<(), WalError> {
    match result {
        Err(WalError::DiskFull(_)) => maintenance.low_on_space = true,
        Err(error) if error.is_passing() => maintenance.postponed = Some(error.to_string()),
        other => return other,
    }
    Ok(())
}
