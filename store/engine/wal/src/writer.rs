//! The log writer.
//!
//! The log is not memory-mapped: that would be faster, but a disk error would kill the process with
//! `SIGBUS`. Direct I/O and early write-back give no measurable gain.

mod detached_sync;
mod frames;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_env::{Env, ErrorClass, FileHandle, classify};
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{EntryId, GroupId, GroupMap, LogIndex};

use crate::check::{BatchCheck, check_entry};
use crate::frame::{SYNC_ALIGN, align};
use crate::index::{Index, SegmentUse};
use crate::parts::EncodedRecords;
use crate::segment::{self, Pool, Segment};
use crate::stored::{GroupState, StoredRecord};
use crate::tail::{KEPT_BYTES_MAX, Tail};
use crate::{
    Batch, BatchEncoding, Position, Record, Recovered, WalError, WalOptions, WalReader, recover,
};
use detached_sync::Syncs;

pub use detached_sync::DetachedSync;

/// The writer of the log. It has a single owner: a store's WAL thread, or the current group commit
/// leader of a standalone engine.
#[derive(Debug)]
pub struct Wal {
    pub(crate) env: Arc<dyn Env>,
    pub(crate) dir: PathBuf,
    pub(crate) options: WalOptions,
    pub(crate) log_id: u64,
    /// The index, shared with the readers. It is locked for lookups and updates, never across I/O.
    pub(crate) index: Arc<Mutex<Index>>,
    pub(crate) pool: Pool,
    /// The segment being written. It is `None` only while the log is being opened.
    pub(crate) current: Option<Arc<Segment>>,
    pub(crate) end: LogEnd,
    /// Everything before this position is durable.
    pub(crate) durable: Position,
    /// The frames written since the last sync.
    tail: Tail,
    syncs: Arc<Syncs>,
    /// The number of failed syncs that this writer has reported.
    handled_failures: u64,
    /// The oldest segment in use, as recorded in new frames.
    pub(crate) oldest: u32,
    /// Damage before this position has already been recorded.
    pub(crate) damage_known_upto: Position,
    /// The end of the last frame that contains records.
    pub(crate) last_record: Position,
    /// The highest watermark stored in a durable frame.
    pub(crate) durable_watermark: Position,
    /// The file of [`Wal::record_watermark`], once it is open.
    pub(crate) watermark_file: Option<FileHandle>,
    /// Whether anything was appended since the last maintenance.
    pub(crate) busy: bool,
    /// Whether the last batch that needed a new segment was rejected for lack of one.
    was_full: bool,
    /// See [`Wal::set_short_of_space`].
    pub(crate) is_short_of_space: bool,
    /// The time at which the current segment began.
    pub(crate) segment_entered_at: Duration,
    /// Whether a caller is filling a spare file.
    pub(crate) is_filling: bool,
    /// Dead segments that readers may still be using.
    pub(crate) retired: Vec<Arc<Segment>>,
    /// The fatal error, if any. All later writes and syncs fail with it.
    failed: Option<Arc<io::Error>>,
    /// The state of the check of a batch, kept for its allocations.
    check: BatchCheck,
    /// The buffers into which a batch is encoded, kept for their allocations.
    parts: EncodedRecords,
}

/// The end of the log, where the next frame is written.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LogEnd {
    /// The next frame's offset in the current segment.
    pub(crate) offset: u32,
    /// The end of the last frame.
    pub(crate) previous_end: Position,
    /// The number of the last frame.
    pub(crate) number: u64,
    /// The watermark that the last frame holds.
    pub(crate) watermark: Position,
}

/// The result of [`Wal::maintain`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Maintenance {
    /// The number of segments freed.
    pub recycled: u32,
    /// Groups whose entries pin the oldest segment of a log above its target size, each with the
    /// index to truncate up to. The caller should flush and then truncate them.
    pub pinned: Vec<(GroupId, LogIndex)>,
    /// Groups whose old entries could not be read for copying forward, because of damage that
    /// occurred at run time. Their peers must be replaced (D6).
    pub unreadable: Vec<GroupId>,
    /// Whether reserving spare segments failed because the disk is full or nearly full (D8).
    pub low_on_space: bool,
    /// The reason that work was postponed to the next call, such as a lack of file descriptors. A
    /// lack of space is not reported here.
    pub postponed: Option<String>,
}

/// The size and positions of the whole log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WalStatus {
    /// The number of segments in use.
    pub segments_used: u32,
    /// The number of segment files on disk, in use or spare.
    pub files: u32,
    /// Size of one segment file, in bytes.
    pub segment_bytes: u32,
    /// The end of the log.
    pub end: Position,
    /// Everything before this position is durable.
    pub durable: Position,
}

/// The number of segments that ordinary batches leave free for the records that reclaim space.
const RESERVED_SEGMENTS: u32 = 2;

/// The purpose of a write, which determines whether the segment limit applies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WritePurpose {
    /// A batch with new data, which is subject to the limit.
    Ordinary,
    /// A write that reclaims space, or that starts a segment when the log is opened. Rejecting
    /// these could leave the log permanently full, so only disk space limits them. Each is far
    /// smaller than a segment.
    Maintenance,
}

impl Wal {
    /// Opens or creates the log in `dir` and recovers it. A torn tail is discarded, and the
    /// recovered data is synced before this returns.
    ///
    /// The caller must hold the lock on the data directory.
    pub fn open(
        env: Arc<dyn Env>,
        dir: &Path,
        options: WalOptions,
    ) -> Result<(Wal, Recovered), WalError> {
        recover::open(env, dir, options)
    }

    /// Returns whether `dir` contains a log.
    pub fn exists(env: &dyn Env, dir: &Path) -> Result<bool, WalError> {
        Ok(env.exists(dir)? && segment::list(env, dir)?.has_identity)
    }

    /// Appends a batch and returns the new end of the log.
    ///
    /// On return the batch is in the operating system's cache. It is durable once [`Wal::sync`] has
    /// returned this position or a later one. Until then, the end of a batch larger than a segment
    /// may remain in memory, waiting for space.
    ///
    /// # Errors
    /// `TooLarge`, `Full`, `DiskFull` and `Io` leave the log unchanged. `Failed` is fatal.
    ///
    /// # Panics
    /// Panics if a record is inconsistent with the preceding records, such as entries that leave a
    /// gap or a record for an unknown group. This is a bug in the caller.
    pub fn append(&mut self, batch: &Batch) -> Result<Position, WalError> {
        self.append_encoded(batch, &[])
    }

    /// Like [`Wal::append`], for a batch that joins several which [`WalReader::encode`] has encoded.
    /// `encodings` are theirs, in the same order, or empty.
    ///
    /// # Errors
    /// Same as [`Wal::append`].
    ///
    /// # Panics
    /// Panics like [`Wal::append`], and if the encodings have another number of records.
    pub fn append_encoded(
        &mut self,
        batch: &Batch,
        encodings: &[BatchEncoding],
    ) -> Result<Position, WalError> {
        let count: usize = encodings.iter().map(BatchEncoding::count).sum();
        let records = batch.records.len();
        assert!(
            encodings.is_empty() || records == count,
            "{count} of {records} records are encoded"
        );
        self.check_not_failed()?;
        let makes_room = |record: &Record| {
            matches!(
                record,
                Record::Truncated { .. }
                    | Record::Installed { .. }
                    | Record::Tombstone { .. }
                    | Record::ForgetTombstone { .. }
            )
        };
        let purpose = if batch.records.iter().all(makes_room) {
            WritePurpose::Maintenance
        } else {
            WritePurpose::Ordinary
        };
        let payload_max = WalOptions::payload_max(self.options.segment_bytes);
        let checked = self.check.run(&mut self.index.lock(), batch);
        let encoded = self
            .parts
            .set_batch(self.log_id, batch, encodings, checked, payload_max);
        self.write_encoded(encoded, purpose)
    }

    /// Appends one entry, with the same result as [`Wal::append`] for a batch of only that entry.
    /// `command` appends the entry's command, which is `len` bytes long, to the log's own buffer. It
    /// must not change the bytes that are already there.
    ///
    /// # Errors
    /// Same as [`Wal::append`].
    ///
    /// # Panics
    /// Panics like [`Wal::append`], and if `command` does not append exactly `len` bytes.
    pub fn append_command(
        &mut self,
        group: GroupId,
        id: EntryId,
        len: usize,
        command: &dyn Fn(&mut Vec<u8>),
    ) -> Result<Position, WalError> {
        self.check_not_failed()?;
        check_entry(&self.index.lock(), group, id);
        self.parts.set_command(self.log_id, group, id, len, command);
        let encoded = self.parts.check_sizes(self.record_bytes_max());
        self.write_encoded(encoded, WritePurpose::Ordinary)
    }

    /// Writes the caller's records in `self.parts`, unless their encoding has failed.
    fn write_encoded(
        &mut self,
        encoded: Result<(), WalError>,
        purpose: WritePurpose,
    ) -> Result<Position, WalError> {
        let mut parts = std::mem::take(&mut self.parts);
        let written = encoded.and_then(|()| {
            if parts.list.is_empty() {
                return Ok(self.end.previous_end);
            }
            self.busy = true;
            self.write_parts(&mut parts, purpose)
        });
        if parts.frame.capacity() <= KEPT_BYTES_MAX {
            parts.list.clear();
            self.parts = parts;
        }
        written
    }

    /// Makes everything appended durable and returns the end of the log.
    ///
    /// # Errors
    /// After `DiskFull` or `Io`, no more data is durable than before, but none is lost, and the
    /// next call retries all of it. `Failed` is fatal: every later call returns it again (D4).
    pub fn sync(&mut self) -> Result<Position, WalError> {
        self.check_syncs()?;
        if self.tail.is_empty() {
            return Ok(self.durable);
        }
        self.tail.write()?;
        if !planted(Mutant::LogUnsynced) {
            self.sync_tail()?;
        }
        self.end.offset = align(self.end.offset, SYNC_ALIGN);
        self.on_synced(self.end);
        Ok(self.durable)
    }

    /// Records that all frames up to `end` are durable.
    fn on_synced(&mut self, end: LogEnd) {
        self.tail.release(end.previous_end);
        self.durable_watermark = end.watermark;
        self.durable = end.previous_end;
        let mut index = self.index.lock();
        index.durable = self.durable;
        index.written = index.written.max(self.durable);
    }

    /// Durably records that these groups may have lost acknowledged data. Every later recovery
    /// reports them as [`crate::RecoveredGroup::damaged`] (D6), even if the log has no other record
    /// of them.
    ///
    /// Use this for damage that only the owner can detect. The log records the damage that it
    /// detects itself.
    pub fn mark_damaged(&mut self, groups: &[GroupId]) -> Result<(), WalError> {
        self.record_damage(groups, true)
    }

    /// Durably clears the damage mark of these groups, after an operator has decided to continue
    /// with the remaining data.
    pub fn clear_damage(&mut self, groups: &[GroupId]) -> Result<(), WalError> {
        self.record_damage(groups, false)
    }

    fn record_damage(&mut self, groups: &[GroupId], damaged: bool) -> Result<(), WalError> {
        self.check_not_failed()?;
        let records: Vec<StoredRecord> = {
            let index = self.index.lock();
            let carried = |id: &GroupId| {
                let known = index.groups.get(*id).map(|log| log.state.clone());
                let state = GroupState {
                    damaged,
                    ..known.unwrap_or_default()
                };
                StoredRecord::Carried { group: *id, state }
            };
            groups.iter().map(carried).collect()
        };
        self.write_internal(records)?;
        self.sync()?;
        Ok(())
    }

    /// Returns a reader of the log's entries, which is cheap to clone.
    pub fn reader(&self) -> WalReader {
        WalReader {
            log_id: self.log_id,
            index: self.index.clone(),
            env: Arc::clone(&self.env),
            dir: self.dir.as_path().into(),
        }
    }

    /// Returns the position before which everything is durable.
    pub fn durable(&self) -> Position {
        self.durable
    }

    /// Returns whether this or any earlier recovery found damage below a watermark. The damage may
    /// have destroyed a group's only record, leaving no trace that the group existed (D6).
    pub fn was_damaged(&self) -> bool {
        self.damage_known_upto > Position::default()
    }

    /// Returns the maximum size of an encoded record, in bytes. An entry's record is at most 96
    /// bytes larger than its payload.
    pub fn record_bytes_max(&self) -> usize {
        WalOptions::payload_max(self.options.segment_bytes)
    }

    /// Returns the options that the log was opened with.
    pub fn options(&self) -> &WalOptions {
        &self.options
    }

    /// Returns the size and positions of the log.
    pub fn status(&self) -> WalStatus {
        WalStatus {
            segments_used: self.index.lock().segments.len() as u32,
            files: self.pool.file_count(),
            segment_bytes: self.options.segment_bytes,
            end: self.end.previous_end,
            durable: self.durable,
        }
    }

    /// Returns whether less than three quarters of [`WalOptions::segments_max`] are in use, and no
    /// batch is waiting for a segment. The limit is lower on a [short](Wal::set_short_of_space) disk.
    pub fn has_room_to_spare(&self) -> bool {
        !self.was_full && 4 * self.status().segments_used < 3 * self.segments_limit()
    }

    /// Returns whether the writer rejects all calls because a sync failed.
    pub fn is_failed(&self) -> bool {
        self.failed.is_some()
    }

    pub(crate) fn new(
        env: Arc<dyn Env>,
        dir: &Path,
        options: WalOptions,
        log_id: u64,
        pool: Pool,
    ) -> Wal {
        Wal {
            segment_entered_at: env.now(),
            env,
            dir: dir.to_owned(),
            options,
            log_id,
            index: Arc::default(),
            pool,
            current: None,
            end: LogEnd::default(),
            durable: Position::default(),
            tail: Tail::default(),
            syncs: Arc::default(),
            handled_failures: 0,
            oldest: 1,
            damage_known_upto: Position::default(),
            last_record: Position::default(),
            durable_watermark: Position::default(),
            watermark_file: None,
            busy: false,
            was_full: false,
            is_short_of_space: false,
            is_filling: false,
            retired: Vec::new(),
            failed: None,
            check: BatchCheck::default(),
            parts: EncodedRecords::default(),
        }
    }

    /// Starts segment `number`, writes the given internal records to it, and syncs them.
    pub(crate) fn begin_segment(
        &mut self,
        number: u32,
        records: Vec<StoredRecord>,
    ) -> Result<(), WalError> {
        self.ensure_spares(1, WritePurpose::Maintenance)?;
        let segment = self.pool.take(number);
        self.enter_segment(segment);
        self.write_internal(records)?;
        self.sync()?;
        Ok(())
    }

    fn enter_segment(&mut self, segment: Arc<Segment>) {
        let number = segment.number;
        self.index.lock().segments.insert(
            number,
            SegmentUse {
                segment: segment.clone(),
                end: Position::new(number, 0),
                groups: GroupMap::default(),
            },
        );
        self.current = Some(segment);
        self.segment_entered_at = self.env.now();
        self.end.offset = 0;
    }

    /// Ensures that `segments` spare files are ready, applying the limit for `purpose`.
    pub(crate) fn ensure_spares(
        &mut self,
        segments: u32,
        purpose: WritePurpose,
    ) -> Result<(), WalError> {
        if segments == 0 {
            return Ok(());
        }
        self.free_retired();
        let creatable = self
            .options
            .segments_max
            .saturating_sub(self.pool.file_count());
        let possible = self.pool.spare_count() as u32 + creatable;
        // Maintenance frees nothing while the log is within its target, so a batch rejected then
        // would wait forever.
        let used = self.index.lock().segments.len() + self.retired.len();
        let can_shrink = used > self.options.segments_target as usize;
        let is_ordinary = purpose == WritePurpose::Ordinary;
        let is_full = possible < segments + RESERVED_SEGMENTS && can_shrink && is_ordinary;
        if is_ordinary {
            self.was_full = is_full;
        }
        if is_full {
            return Err(WalError::Full {
                segments_max: self.options.segments_max,
            });
        }
        while (self.pool.ready_count() as u32) < segments {
            self.prepare_spare()?;
        }
        Ok(())
    }

    /// Performs one step of preparing a spare file. The file holds no acknowledged data, so no
    /// error is fatal.
    pub(crate) fn prepare_spare(&mut self) -> Result<(), WalError> {
        match self.pool.prepare() {
            Ok(()) => Ok(()),
            Err(error) if planted(Mutant::ShortageCalledFailedSync) => Err(self.fail(error)),
            Err(error) => Err(WalError::from(error)),
        }
    }

    /// Turns dead segments that have no readers into spare files.
    pub(crate) fn free_retired(&mut self) {
        for segment in std::mem::take(&mut self.retired) {
            match Arc::try_unwrap(segment) {
                Ok(segment) => {
                    let whole = segment.len == self.options.segment_bytes;
                    let filled = if whole { segment.len } else { 0 };
                    self.pool.add(segment.file, filled);
                }
                Err(read) => self.retired.push(read),
            }
        }
    }

    pub(crate) fn check_not_failed(&self) -> Result<(), WalError> {
        match &self.failed {
            None => Ok(()),
            Some(error) => Err(WalError::Failed(error.clone())),
        }
    }

    /// Classifies the error of a sync that covered data that is acknowledged, or soon may be. A
    /// failed fsync fails the writer permanently.
    pub(crate) fn sync_error(&mut self, error: io::Error) -> WalError {
        match classify(&error) {
            ErrorClass::FailedSync => self.fail(error),
            ErrorClass::Retry | ErrorClass::NoSpace => WalError::from(error),
        }
    }

    /// Fails the writer permanently after a failed sync, and leaves a marker for the next recovery.
    fn fail(&mut self, error: io::Error) -> WalError {
        // Best effort: if an fsync has failed, this is likely to fail too.
        let _ = segment::write_marker(&*self.env, &self.dir);
        let error = Arc::new(error);
        self.failed = Some(error.clone());
        WalError::Failed(error)
    }
}
