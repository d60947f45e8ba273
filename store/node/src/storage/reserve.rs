//! Disk space that is reserved so that data can still be deleted when the disk is full (D8).
//!
//! Deletes need space too: in the log, and for the flush and compactions that make them take
//! effect. Ordinary writes are therefore rejected while some space remains. The reserve is the sum of
//!
//! - the engine's largest [step](tinykv_lsm::Lsm::step_bytes);
//! - one memtable, which may fill between two checks;
//! - the space by which the log may still grow on a short disk.
//!
//! It is compared with the space that will remain after all memtables are flushed. Up to one step of it
//! may be lent to running compactions and to a log that is about to shrink.
//!
//! The free space that a file system reports ignores quotas, and other programs may take it at any
//! time. While space is plentiful, the reserve is therefore also allocated as a file of incompressible
//! bytes. The file shrinks as the disk fills, and is released when a write fails or a job waits for
//! space. A small store needs less space to delete its data, so its file is smaller.
//!
//! The file is unlinked right after it is created. Closing it frees its space even on btrfs, where
//! unlinking fails once a quota is exhausted. A process exit also frees it, which gives the next
//! process the space to open the data.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tinykv_engine::{Engine, WalOptions};
use tinykv_env::{Env, FileHandle, Prng};
use tinykv_mutants::{Mutant, planted};

/// The [portions](tinykv_lsm::Lsm::waiting_portions) at which a node accepts no entries from other
/// leaders. A store holds its
/// own clients' deletes at one, so that other commands still pass.
pub const WAITING_PORTIONS_MAX: u64 = 2;

/// The file's name in the data directory, between its creation and its immediate unlinking.
const FILE_NAME: &str = "RESERVE";
/// The file is written in blocks of the smallest reserve divided by this number.
const BLOCK_DIVISOR: u64 = 16;
/// The file's size is at most the store's data size divided by this number.
const STORE_SIZE_DIVISOR: u64 = 2;
/// The file is written again at once if the data shrinks by the reserve divided by this number.
const DELETED_DIVISOR: u64 = 4;
/// Initial delay before the file is rewritten after a write failed for lack of space.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
/// Maximum delay before the file is rewritten.
const BACKOFF_MAX: Duration = Duration::from_mins(1);
/// The time for which jobs must lack room before that is reported.
const LACKS_ROOM_AFTER: Duration = Duration::from_secs(5);
/// The grace is a memtable divided by this number. That is more than the portion of deletes which a
/// leader admits, and less than the engine's slack.
const GRACE_MEMTABLE_DIVISOR: u64 = 7;
/// The grace is at least a segment of the log divided by this number.
const GRACE_SEGMENT_DIVISOR: u64 = 8;

/// The result of a check of the disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskState {
    /// Whether writes that add data must be rejected.
    pub is_low: bool,
    /// Whether the disk is too small or too full for a log of the usual size.
    pub is_short: bool,
    /// Whether flushes or compactions have had no room for some time.
    pub lacks_room: bool,
    /// The free space below which writes are rejected, in bytes.
    pub reserve_bytes: u64,
    /// The size of the reserve's file, which the file system counts as used.
    pub held_bytes: u64,
    /// The free space that will remain after all memtables are flushed, and the log has its next segment.
    pub spare_bytes: u64,
    /// The entries of other leaders that are still accepted once no space is spare, in bytes.
    pub grace_bytes: u64,
}

/// A measurement of disk usage, in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    /// The free space that will remain after all memtables are flushed.
    spare: u64,
    /// The space that will return without any delete.
    lent: u64,
    /// The size of the whole reserve.
    reserve: u64,
    /// Total size of the tables.
    stored: u64,
    /// Whether a write failed for lack of space since the last check.
    hit_no_space: bool,
    /// Whether a compaction is waiting for space.
    is_awaited: bool,
}

/// The disk space reserve. It is owned by the thread that monitors the disk.
#[derive(Debug)]
pub struct Reserve {
    env: Arc<dyn Env>,
    path: PathBuf,
    /// The smallest reserve, in bytes. With 0, nothing is reserved and no write is rejected.
    bytes_min: u64,
    log: WalOptions,
    file: Option<FileHandle>,
    /// The file's current size, in bytes.
    file_bytes: u64,
    /// Whether ordinary writes are rejected.
    is_low: bool,
    /// The time since which flushes or compactions have had no room.
    without_room_since: Option<Duration>,
    /// The earliest time to rewrite the file after running out of space, and the data size back
    /// then.
    retry: Option<Retry>,
}

#[derive(Clone, Copy, Debug)]
struct Retry {
    at: Duration,
    wait: Duration,
    stored: u64,
}

impl Reserve {
    /// Creates a reserve of at least `bytes_min`, without allocating its file yet.
    pub fn new(env: Arc<dyn Env>, data_dir: &Path, bytes_min: u64, log: WalOptions) -> Reserve {
        Reserve {
            env,
            path: data_dir.join(FILE_NAME),
            bytes_min,
            log,
            file: None,
            file_bytes: 0,
            is_low: false,
            without_room_since: None,
            retry: None,
        }
    }

    /// Measures the disk, and grows or releases the file as needed. `hit_no_space` says whether a write
    /// has failed for lack of space since the last check.
    pub fn check(&mut self, engine: &Engine, hit_no_space: bool) -> DiskState {
        if self.bytes_min == 0 {
            return DiskState::default();
        }
        let lsm = engine.lsm();
        let log_bytes = engine.log_reader().file_bytes();
        let log_growth = self.log.small_bytes().saturating_sub(log_bytes);
        let needed = lsm.step_bytes() + lsm.options().memtable_bytes_max + log_growth;
        let log_surplus = log_bytes.saturating_sub(self.log.small_bytes());
        let lent = (lsm.borrowed_bytes() + log_surplus).min(lsm.step_bytes());
        let statistics = lsm.statistics();
        let mut usage = Usage {
            spare: lsm.spare_bytes(),
            lent,
            reserve: needed.max(self.bytes_min),
            stored: statistics.levels.iter().map(|it| it.bytes).sum(),
            hit_no_space,
            is_awaited: lsm.waits_for_space(),
        };
        if planted(Mutant::ConstantReserve) {
            usage.reserve = self.bytes_min;
            usage.spare = self.env.available_space(Path::new("")).unwrap_or(0);
        }

        // The log's own files count as room, so that shrinking the log does not end the shortage.
        let room = usage.spare.saturating_add(self.file_bytes + log_bytes);
        let was_low = self.is_low;
        let is_low = self.update(usage);

        // Writes may resume for another reason, and would then fill the disk before the deletes take effect.
        if was_low || is_low {
            lsm.hasten_deletes();
        }

        // Compactions wait for room. A flush is tried again and again, because its output may be smaller.
        let is_flush_due = statistics.immutable_memtables > 0 || lsm.waiting_portions() > 0;
        let is_flush_stuck = is_flush_due && usage.spare == 0;
        let now = self.env.now();
        let since = self.without_room_since.unwrap_or(now);
        self.without_room_since = (usage.is_awaited || is_flush_stuck).then_some(since);

        // A log without a file to reuse allocates a whole segment at once, however few entries cause that.
        let segment_bytes = u64::from(self.log.segment_bytes);
        DiskState {
            is_low,
            lacks_room: self.without_room_since.is_some() && now >= since + LACKS_ROOM_AFTER,
            is_short: is_low || room < 2 * usage.reserve + self.log.usual_bytes(),
            reserve_bytes: usage.reserve,
            held_bytes: self.file_bytes,
            spare_bytes: usage.spare.saturating_sub(segment_bytes),
            grace_bytes: (lsm.options().memtable_bytes_max / GRACE_MEMTABLE_DIVISOR)
                .max(segment_bytes / GRACE_SEGMENT_DIVISOR),
        }
    }

    /// Resizes the file. Returns whether ordinary writes must be rejected.
    fn update(&mut self, usage: Usage) -> bool {
        let block = self.block_bytes();
        let free = usage.spare.saturating_add(self.file_bytes);
        if usage.hit_no_space || free.saturating_add(usage.lent) < usage.reserve {
            self.release();
            if usage.hit_no_space {
                // The write that ran out of space gets the freed space first.
                self.schedule_retry(BACKOFF_MIN, usage.stored);
            }
            self.is_low = true;
            return true;
        }

        // The file leaves twice the reserve free, and shrinks only when less than one is left. Compactions
        // take and return space between these marks.
        let wanted = (usage.stored / STORE_SIZE_DIVISOR)
            .min(usage.reserve)
            .min(free.saturating_sub(2 * usage.reserve));
        let wanted = if usage.is_awaited {
            0
        } else {
            wanted / block * block
        };
        let is_needed = usage.is_awaited || usage.spare < usage.reserve;
        if is_needed && self.shrink(wanted).is_err() {
            self.release();
        }

        // While writes are rejected, allocating one extra block proves that there is space for some.
        let probe = if self.is_low { block } else { 0 };
        let is_missing = self.is_low || self.file_bytes < wanted;
        if is_missing && free >= usage.reserve + probe && self.may_try(usage) {
            let taken = self
                .grow_to(wanted + probe)
                .and_then(|()| self.shrink(wanted));
            match taken {
                Ok(()) => {
                    self.retry = None;
                    self.is_low = false;
                }
                Err(error) => {
                    tracing::debug!("no space for the reserve: {error}");
                    self.release();
                    let wait = self
                        .retry
                        .map_or(BACKOFF_MIN, |r| (r.wait * 2).min(BACKOFF_MAX));
                    self.schedule_retry(wait, usage.stored);
                    self.is_low = true;
                }
            }
        }
        self.is_low
    }

    fn block_bytes(&self) -> u64 {
        self.bytes_min.div_ceil(BLOCK_DIVISOR)
    }

    /// Returns whether the file may be written now. After a failure, that requires the retry delay
    /// to have passed or a lot of data to have been deleted.
    fn may_try(&self, usage: Usage) -> bool {
        self.retry.is_none_or(|retry| {
            self.env.now() >= retry.at
                || usage.stored + usage.reserve / DELETED_DIVISOR < retry.stored
        })
    }

    fn schedule_retry(&mut self, wait: Duration, stored: u64) {
        let at = self.env.now() + wait;
        self.retry = Some(Retry { at, wait, stored });
    }

    /// Extends the file to a length of `bytes`.
    fn grow_to(&mut self, bytes: u64) -> io::Result<()> {
        if self.file_bytes >= bytes {
            return Ok(());
        }
        let file = match &self.file {
            Some(file) => Arc::clone(file),
            None => Arc::clone(self.file.insert(self.create()?)),
        };
        let mut random = Prng::new(self.env.random_u64());
        let mut block = vec![0; self.block_bytes() as usize];
        random.fill(&mut block);
        while self.file_bytes < bytes {
            file.write_at(&block, self.file_bytes)?;
            self.file_bytes += block.len() as u64;
        }
        Ok(())
    }

    fn create(&self) -> io::Result<FileHandle> {
        if self.env.exists(&self.path)? {
            // An earlier process exited between the next two calls.
            self.env.remove_file(&self.path)?;
        }
        let file = self.env.create(&self.path)?;
        self.env.remove_file(&self.path)?;
        Ok(file)
    }

    fn shrink(&mut self, bytes: u64) -> io::Result<()> {
        if let Some(file) = self.file.as_ref().filter(|_| self.file_bytes > bytes) {
            file.set_len(bytes)?;
            self.file_bytes = bytes;
        }
        Ok(())
    }

    fn release(&mut self) {
        if let Some(file) = self.file.take() {
            // An error is harmless: closing the file also frees its space, and cannot fail.
            let _ = file.set_len(0);
        }
        self.file_bytes = 0;
    }
}

#[cfg(test)]
mod tests;
