//! Disk space that is reserved so that data can still be deleted when the disk is full.
//!
//! Deletes need space too: in the log, and for the flush and compactions that make them take
//! effect. Ordinary writes are therefore rejected while some space remains. The free space that a
//! file system reports ignores quotas, and cannot be polled often enough. Part of the reserve is
//! therefore allocated as a file of incompressible bytes. The file is released when space is low or
//! a write fails for lack of space. It must be recreated before ordinary writes are accepted again.
//! A small store needs less space to delete its data, so its file is smaller.
//!
//! The file is unlinked right after it is created. Closing it frees its space even on btrfs, where
//! unlinking fails once a quota is exhausted. A process exit also frees it, which gives the next
//! process the space to open the data.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tinykv_env::{Env, FileHandle, Prng};

/// The file's name in the data directory, between its creation and its immediate unlinking.
const FILE_NAME: &str = "RESERVE";
/// The file is written in blocks of this size, and its length is a multiple of it.
const BLOCK_BYTES: u64 = 8 << 20;
/// The file's size is at most the store's data size divided by this number.
const STORE_SIZE_DIVISOR: u64 = 2;
/// Ordinary writes are rejected if the free space is below the reserve divided by this number,
/// regardless of the file's size.
const FREE_SPACE_DIVISOR: u64 = 4;
/// Initial delay before the file is rewritten after a write failed for lack of space.
const BACKOFF_MIN: Duration = Duration::from_secs(5);
/// Maximum delay before the file is rewritten.
const BACKOFF_MAX: Duration = Duration::from_secs(60);

/// A measurement of disk usage.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    /// Free bytes, as reported by the file system.
    pub(crate) available: u64,
    /// Total size of the tables, in bytes.
    pub(crate) stored: u64,
    /// Whether a write failed for lack of space since the last check.
    pub(crate) hit_no_space: bool,
}

/// The disk space reserve. It is owned by the thread that monitors the disk.
#[derive(Debug)]
pub(crate) struct Reserve {
    env: Arc<dyn Env>,
    path: PathBuf,
    /// The size of the whole reserve, in bytes. With 0, nothing is reserved and no write is
    /// rejected.
    bytes: u64,
    file: Option<FileHandle>,
    /// The file's current size, in bytes.
    file_bytes: u64,
    /// Whether ordinary writes are rejected.
    is_low: bool,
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
    /// Creates a reserve without allocating its file yet.
    pub(crate) fn new(env: Arc<dyn Env>, data_dir: &Path, bytes: u64) -> Reserve {
        Reserve {
            env,
            path: data_dir.join(FILE_NAME),
            bytes,
            file: None,
            file_bytes: 0,
            is_low: false,
            retry: None,
        }
    }

    /// Grows or releases the file as needed. Returns whether ordinary writes must be rejected.
    pub(crate) fn check(&mut self, usage: Usage) -> bool {
        if self.bytes == 0 {
            return false;
        }
        let is_low = usage.hit_no_space
            || usage.available < self.bytes / FREE_SPACE_DIVISOR
            || usage.available.saturating_add(self.file_bytes) < self.bytes;
        if is_low {
            self.release();
            if !self.is_low || usage.hit_no_space {
                // The write that ran out of space gets the freed space first.
                self.schedule_retry(BACKOFF_MIN, usage.stored);
            }
            self.is_low = true;
            return true;
        }
        let wanted =
            (usage.stored / STORE_SIZE_DIVISOR).min(self.bytes) / BLOCK_BYTES * BLOCK_BYTES;
        // The space left after allocating the file must not immediately count as low.
        let needed =
            wanted + (self.bytes / FREE_SPACE_DIVISOR).max(self.bytes - wanted) + BLOCK_BYTES;
        let free = usage.available.saturating_add(self.file_bytes);
        let is_missing = self.is_low || self.file_bytes < wanted;
        if is_missing && free >= needed && self.may_try(usage.stored) {
            // While writes are rejected, allocating one extra block proves that there is space for
            // some.
            let probe = if self.is_low { BLOCK_BYTES } else { 0 };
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

    /// Returns whether the file may be written now. After a failure, that requires the retry delay
    /// to have passed or a lot of data to have been deleted.
    fn may_try(&self, stored: u64) -> bool {
        self.retry.is_none_or(|retry| {
            self.env.now() >= retry.at || stored + self.bytes / FREE_SPACE_DIVISOR < retry.stored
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
        let mut block = vec![0; BLOCK_BYTES as usize];
        random.fill(&mut block);
        while self.file_bytes < bytes {
            file.write_at(&block, self.file_bytes)?;
            self.file_bytes += BLOCK_BYTES;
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
