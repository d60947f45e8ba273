//! Maintenance of the log: dead segments become spare files, what keeps an old segment alive is copied
//! forward, space is reserved ahead, and an idle log says what it knows to be durable.
//!
//! Order is everything here (invariant 9). What a segment held is dead because of records that
//! may not be synced yet, or lives on in copies that are not. So: write the copies, sync, only
//! then write a frame that calls the segment dead, sync that, and only then let the file be
//! written over.

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{GroupId, LogIndex};

use crate::index::{GroupLog, Index, Run};
use crate::parts::{Part, encode_entries};
use crate::reader::read_record;
use crate::stored::Stored;
use crate::writer::Purpose;
use crate::{Maintenance, ReadError, SpareFile, Wal, WalError};

/// Segments emptied by copying in one call, so that a call stays short.
const COPIED_PER_CALL: u32 = 2;

/// A segment is copied forward when no more than this part of it is entries that live: the rest
/// is better cut by their groups.
const COPY_PART: u64 = 4;

/// A log of fewer files than this needs each of them: one that is out to be filled could make it full.
const FILES_MANY: u32 = 16;

impl Wal {
    /// Recycles segments, copies forward what keeps old ones alive, reserves space ahead and,
    /// when nothing was appended since the last call, syncs and leaves a watermark. To be called
    /// after truncations, and every 100 ms or so.
    pub fn maintain(&mut self) -> Result<Maintenance, WalError> {
        self.usable()?;
        let mut maintenance = Maintenance::default();
        if !self.busy {
            let left = self.leave_watermark();
            tolerate(left, &mut maintenance)?;
        }
        self.busy = false;
        self.free_retired();
        let retired = self.retire(&mut maintenance);
        tolerate(retired, &mut maintenance)?;
        if self.wants_spare() {
            let prepared = self.prepare_spare();
            tolerate(prepared, &mut maintenance)?;
        }
        Ok(maintenance)
    }

    fn wants_spare(&self) -> bool {
        let wanted = self.options.segments_spare as usize;
        let may_create = self.pool.files() < self.options.segments_max;
        let ready = self.pool.ready();
        !self.is_filling && ready < wanted && (may_create || self.pool.spare() > ready)
    }

    /// The next file that has to be made ready, if any is wanted: filling it takes longer than writes
    /// should wait. It is given back to [`Wal::end_spare`]; until then [`Wal::maintain`] fills none.
    pub fn begin_spare(&mut self) -> Result<Option<SpareFile>, WalError> {
        self.usable()?;
        if !self.wants_spare() || self.options.segments_max < FILES_MANY {
            return Ok(None);
        }
        let spare = self.pool.take_unready()?;
        self.is_filling = true;
        Ok(Some(SpareFile {
            spare,
            segment_bytes: self.options.segment_bytes,
        }))
    }

    /// Takes a file back, ready or not.
    pub fn end_spare(&mut self, file: SpareFile) {
        self.is_filling = false;
        self.pool.give(file.spare.file, file.spare.filled);
    }

    /// Syncs, and writes a frame whose watermark covers everything that was said (D5).
    fn leave_watermark(&mut self) -> Result<(), WalError> {
        self.sync()?;
        if self.covered < self.last_record {
            self.write_parts(&[], Purpose::Maintenance)?;
            self.sync()?;
        }
        Ok(())
    }

    fn retire(&mut self, maintenance: &mut Maintenance) -> Result<(), WalError> {
        let numbers: Vec<u32> = self.index.lock().segments.keys().copied().collect();
        let mut oldest = self.oldest;
        let mut copied = 0;
        for (i, pair) in numbers.windows(2).enumerate() {
            let [number, next] = [pair[0], pair[1]];
            let crowded = numbers.len() - i > self.options.segments_target as usize;
            let mut alive = Alive::of(&self.index.lock(), number, crowded);
            alive.anything &= !planted(Mutant::RecycledBeforeCopied) || !alive.pins.is_empty();
            if alive.anything {
                if !crowded {
                    break;
                }
                if alive.entry_bytes > self.segment_len(number) / COPY_PART {
                    // Also when they are copied: the copies may take as many segments again.
                    maintenance.pinned.clone_from(&alive.pins);
                    if !self.is_copying_urgent(number, numbers.len()) {
                        break;
                    }
                }
                if copied == COPIED_PER_CALL {
                    break;
                }
                // A copy counts as durable, so what it is taken from must be.
                let synced = self.sync();
                let copy = synced.and_then(|_| self.copy_forward(number, &alive, maintenance));
                if copy.is_err() || !maintenance.unreadable.is_empty() {
                    // What is dead already is let go all the same.
                    tolerate(copy, maintenance)?;
                    break;
                }
                copied += 1;
            }
            oldest = next;
        }
        if oldest > self.oldest {
            self.sync()?;
            let before = std::mem::replace(&mut self.oldest, oldest);
            if let Err(error) = self.declare_dead(maintenance) {
                self.oldest = before;
                return Err(error);
            }
        }
        Ok(())
    }

    /// Whether a segment is copied forward however much of it lives.
    ///
    /// A group that cannot commit cannot be cut either. Before it fills the log for all others
    /// its entries are copied whatever they take, as long as most of the log behind is dead: else
    /// the copying would never end.
    fn is_copying_urgent(&self, number: u32, used: usize) -> bool {
        let half = used as u64 * self.segment_len(number) / 2;
        let urgent = (self.options.segments_target + self.options.segments_max) / 2;
        used > urgent as usize && self.index.lock().entry_bytes() <= half
    }

    fn segment_len(&self, number: u32) -> u64 {
        u64::from(self.index.lock().segments[&number].segment.len)
    }

    /// Everything below `self.oldest` is dead or copied, durably: say so, and let go.
    fn declare_dead(&mut self, maintenance: &mut Maintenance) -> Result<(), WalError> {
        self.write_parts(&[], Purpose::Maintenance)?;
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

    /// Appends copies of all that lives in a segment, unless some of it is damaged.
    fn copy_forward(
        &mut self,
        number: u32,
        alive: &Alive,
        maintenance: &mut Maintenance,
    ) -> Result<(), WalError> {
        let mut parts = self.encode_own(&alive.states);
        for (group, _) in &alive.pins {
            match self.copies_of(*group, number) {
                Ok(copies) => parts.extend(copies),
                // A read that failed may succeed next time.
                Err(ReadError::Io(error)) => return Err(WalError::Io(error)),
                Err(_) => maintenance.unreadable.push(*group),
            }
        }
        if maintenance.unreadable.is_empty() {
            self.write_parts(&parts, Purpose::Maintenance)?;
        }
        Ok(())
    }

    /// The living entries of a group in a segment, encoded anew.
    fn copies_of(&self, group: GroupId, number: u32) -> Result<Vec<Part>, ReadError> {
        let (segment, runs) = {
            let index = self.index.lock();
            let used = index.segments.get(&number);
            let log = index.groups.get(&group);
            let (used, log) = used.zip(log).ok_or(ReadError::UnknownGroup(group))?;
            let range = used.groups.get(&group).copied().flatten();
            let runs: Vec<_> = log.runs_in(number, range).copied().collect();
            (used.segment.clone(), runs)
        };
        let mut parts = Vec::new();
        for run in runs {
            let mut entries = read_record(self.log_id, &segment, group, &run)?;
            entries.retain(|entry| {
                run.span.first <= entry.id.index && entry.id.index <= run.span.last
            });
            let payload_max = self.record_bytes_max();
            encode_entries(self.log_id, group, &entries, true, payload_max, &mut parts);
        }
        Ok(parts)
    }
}

/// What keeps a segment in use.
#[derive(Debug, Default)]
struct Alive {
    anything: bool,
    /// States and tombstones, ready to be carried forward.
    states: Vec<Stored>,
    /// Groups with entries here, and the last index of those.
    pins: Vec<(GroupId, LogIndex)>,
    /// Bytes of the records that hold these entries.
    entry_bytes: u64,
}

impl Alive {
    /// Looks through a segment; no further than the first living thing unless `all` is wanted.
    fn of(index: &Index, number: u32, all: bool) -> Alive {
        let mut alive = Alive::default();
        let Some(segment) = index.segments.get(&number) else {
            return alive;
        };
        for (id, range) in &segment.groups {
            if let Some(tombstone) = index.tombstones.get(id)
                && tombstone.at == number
            {
                alive.anything = true;
                alive.states.push(Stored::Tombstone {
                    group: *id,
                    payload: tombstone.payload.clone(),
                    carried: true,
                });
            }
            if let Some(log) = index.groups.get(id) {
                alive.add(*id, log, log.runs_in(number, *range), number);
            }
            if alive.anything && !all {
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
            self.anything = true;
            self.states.push(Stored::Carried {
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
            self.anything = true;
            self.pins.push((group, last));
        }
    }
}

/// What passes by itself is reported, not an error of the maintenance: the next call does the rest.
fn tolerate(result: Result<(), WalError>, maintenance: &mut Maintenance) -> Result<(), WalError> {
    match result {
        Err(WalError::DiskFull(_)) => maintenance.low_on_space = true,
        Err(error) if error.is_passing() => maintenance.postponed = Some(error.to_string()),
        other => return other,
    }
    Ok(())
}
