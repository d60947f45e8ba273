//! A sync that runs without the writer, so that appends continue meanwhile.
//!
//! The kernel reports a failed writeback to one sync only. The syncs of a log therefore run one at a time
//! and share their failures: no sync succeeds that began before the writer had handled a failure.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tinykv_env::{ErrorClass, classify};
use tinykv_mutants::{Mutant, planted};

use super::{LogEnd, Wal};
use crate::frame::{SYNC_ALIGN, align};
use crate::segment::Segment;
use crate::{Position, WalError};

/// The state that all syncs of a log share.
#[derive(Debug, Default)]
pub(super) struct Syncs {
    /// The error of a detached sync, until the writer has handled it. The lock is held across every sync,
    /// because that makes them run one at a time.
    unhandled: Mutex<Option<io::Error>>,
    /// The number of failed syncs. It changes only under the lock.
    failures: AtomicU64,
}

/// A sync of all that was appended before [`Wal::begin_sync`].
#[derive(Debug)]
#[must_use = "nothing is durable until the sync has run and `Wal::end_sync` has it"]
pub struct DetachedSync {
    segments: Vec<Arc<Segment>>,
    end: LogEnd,
    syncs: Arc<Syncs>,
    /// The number of failures that the writer had handled at the start.
    failures: u64,
    has_succeeded: bool,
}

impl DetachedSync {
    /// Syncs the files. [`Wal::end_sync`] reports the result.
    pub fn run(&mut self) {
        let mut unhandled = self.syncs.unhandled.lock();
        if self.syncs.failures.load(Ordering::Acquire) != self.failures {
            return;
        }
        let mut segments = self.segments.iter();
        match segments.try_for_each(|it| it.file.sync_data()) {
            Ok(()) => self.has_succeeded = true,
            Err(error) => {
                *unhandled = Some(error);
                self.syncs.failures.fetch_add(1, Ordering::Release);
            }
        }
    }
}

impl Wal {
    /// Begins a sync that the caller runs while others append. Any other call may come before its end.
    ///
    /// # Errors
    /// Same as [`Wal::sync`].
    pub fn begin_sync(&mut self) -> Result<DetachedSync, WalError> {
        self.check_syncs()?;
        self.tail.write()?;
        // Later frames must not share a page with those that become durable.
        self.end.offset = align(self.end.offset, SYNC_ALIGN);
        Ok(DetachedSync {
            segments: self.tail.segments().cloned().collect(),
            end: self.end,
            syncs: Arc::clone(&self.syncs),
            failures: self.handled_failures,
            has_succeeded: false,
        })
    }

    /// Ends a sync, and returns the position before which everything is durable. A sync that has not run,
    /// or that another one's failure has voided, is replaced by [`Wal::sync`].
    ///
    /// # Errors
    /// Same as [`Wal::sync`].
    pub fn end_sync(&mut self, sync: DetachedSync) -> Result<Position, WalError> {
        self.check_syncs()?;
        if !sync.has_succeeded {
            return self.sync();
        }
        if sync.end.previous_end > self.durable {
            self.on_synced(sync.end);
        }
        Ok(self.durable)
    }

    /// Fails if the writer has failed, or a detached sync has since the last call.
    pub(super) fn check_syncs(&mut self) -> Result<(), WalError> {
        self.check_not_failed()?;
        if self.syncs.failures.load(Ordering::Acquire) == self.handled_failures {
            return Ok(());
        }
        let error = self.syncs.unhandled.lock().take();
        Err(self.on_failed_sync(error.expect("only a detached sync fails unnoticed")))
    }

    /// Syncs the files of all frames in the tail, after any detached sync that is running.
    pub(super) fn sync_tail(&mut self) -> Result<(), WalError> {
        let mut unhandled = self.syncs.unhandled.lock();
        let sync = || self.tail.segments().try_for_each(|it| it.file.sync_data());
        let error = match unhandled.take() {
            Some(error) => error,
            None => {
                let Err(error) = sync() else {
                    return Ok(());
                };
                if planted(Mutant::FailedSyncRepeated) && sync().is_ok() {
                    return Ok(());
                }
                self.syncs.failures.fetch_add(1, Ordering::Release);
                error
            }
        };
        drop(unhandled);
        Err(self.on_failed_sync(error))
    }

    fn on_failed_sync(&mut self, error: io::Error) -> WalError {
        self.handled_failures += 1;
        self.tail.mark_unwritten();
        if classify(&error) == ErrorClass::NoSpace && !planted(Mutant::FullQuotaCalledFailedSync) {
            return WalError::DiskFull(Arc::new(error));
        }
        self.fail(error)
    }
}
