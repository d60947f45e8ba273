//! Group commit, led by the calling thread.
//!
//! Writers join a queue. A writer that finds no leader becomes the leader. It takes the queued
//! writes up to a byte limit, appends them as one record, syncs once if any of them requires it,
//! applies them in order, and wakes all writers. Meanwhile, the next group forms.
//!
//! Other operations that need the log (maintenance, a flush that requires a sync, a checkpoint)
//! also get exclusive access by becoming the leader.

mod group;

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tinykv_sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tinykv_lsm::WriteBatch;
use tinykv_raft::{Entry, EntryId, LogIndex, Payload};
use tinykv_sync::{Condvar, Mutex, MutexGuard};
use tinykv_wal::{Batch, Record, Wal, WalError};

use super::{Durability, LOCAL_GROUP, TERM, Write, command};
use crate::{EngineError, ErrorKind, StandaloneOptions};

/// Maximum overhead of an entry's log record beyond its payload, in bytes.
const RECORD_OVERHEAD: usize = 96;

/// The log, and the queue that controls access to it.
#[derive(Debug)]
pub(super) struct Committer {
    queue: Mutex<Queue>,
    /// Signalled when a group has committed or leadership is released.
    changed: Condvar,
    /// Signalled when a background job ends or the store closes. Group commits do not signal it, so
    /// the delay of a throttled writer does not depend on the number of other writers.
    job_finished: Condvar,
    /// Signalled when there may be work for the background threads.
    work: Condvar,
    /// Bytes written since the background threads were last woken.
    bytes_since_wake: AtomicU64,
    /// Locked only by the leader, so the lock is never contended.
    log: Mutex<Log>,
    group_bytes_max: u64,
    /// Maximum size of a command in the log, in bytes.
    command_bytes_max: usize,
}

/// The state that the leader has exclusive access to.
#[derive(Debug)]
pub(super) struct Log {
    pub(super) wal: Wal,
    /// The index of the last entry appended.
    pub(super) last: LogIndex,
    /// The batch in which writes are applied to the tree. It is empty between commits, and kept for
    /// its allocations.
    pub(super) apply_batch: WriteBatch,
}

impl Log {
    /// Replaces the entries after `last` with an empty command. Those entries were rejected because
    /// there was no space to sync them. If the replacement also fails, the next group overwrites
    /// them.
    fn replace_with_noop(&mut self) {
        let index = self.last.next();
        let entry = Entry {
            id: EntryId { term: TERM, index },
            payload: Payload::Command(command::encode(&[])),
        };
        let void = Batch::from(vec![Record::Entries {
            group: LOCAL_GROUP,
            entries: vec![entry],
        }]);
        if self.wal.append(&void).is_ok() {
            self.last = index;
        }
    }
}

#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<Arc<PendingWrite>>,
    leading: bool,
    /// The number of synced writers in earlier groups that have not woken up yet. The next group
    /// waits for them, because they are about to write again and would otherwise miss every second
    /// sync.
    unwoken_writers: usize,
    /// The fatal error, if any. All later writes are rejected with it.
    failed: Option<EngineError>,
    /// The error of the last background job, cleared when a job succeeds.
    background_error: Option<EngineError>,
    closed: bool,
}

/// One caller's write.
#[derive(Debug)]
struct PendingWrite {
    command: Bytes,
    /// The operations, until the leader takes them.
    write: Mutex<Option<Write>>,
    bytes: u64,
    durability: Durability,
    outcome: Mutex<Option<Result<(), EngineError>>>,
}

impl Committer {
    pub(super) fn new(log: Log, options: &StandaloneOptions) -> Committer {
        Committer {
            queue: Mutex::default(),
            changed: Condvar::new(),
            job_finished: Condvar::new(),
            work: Condvar::new(),
            bytes_since_wake: AtomicU64::new(0),
            group_bytes_max: options.group_bytes_max,
            command_bytes_max: log.wal.record_bytes_max() - RECORD_OVERHEAD,
            log: Mutex::new(log),
        }
    }

    /// Returns an error if the store is closed.
    pub(super) fn check_open(&self) -> Result<(), EngineError> {
        if self.queue.lock().closed {
            return Err(EngineError::Closed);
        }
        Ok(())
    }

    pub(super) fn is_closed(&self) -> bool {
        self.queue.lock().closed
    }

    /// Rejects all waiting and future writes, and blocks until the current leader has finished.
    pub(super) fn close(&self) {
        let mut queue = self.queue.lock();
        queue.closed = true;
        self.changed.notify_all();
        self.job_finished.notify_all();
        self.work.notify_all();
        while queue.leading {
            self.changed.wait(&mut queue);
        }
    }

    /// Waits up to `at_most` for a signal that there may be background work. Returns `false` on
    /// timeout or if the store is closed.
    pub(super) fn wait_for_work(&self, at_most: Duration) -> bool {
        let mut queue = self.queue.lock();
        if queue.closed {
            return false;
        }
        let waited = self.work.wait_for(&mut queue, at_most);
        !waited.timed_out() && !queue.closed
    }

    /// Wakes the background threads once every `step` bytes written.
    pub(super) fn wake_after(&self, bytes: u64, step: u64) {
        if self.bytes_since_wake.fetch_add(bytes, Ordering::Relaxed) + bytes >= step {
            self.bytes_since_wake.store(0, Ordering::Relaxed);
            self.work.notify_all();
        }
    }

    /// Records the result of a background job and wakes throttled writers.
    pub(super) fn on_job_finished(&self, result: Result<(), EngineError>) {
        let mut queue = self.queue.lock();
        match result {
            Ok(()) => queue.background_error = None,
            Err(error) if error.kind() == ErrorKind::Retry => queue.background_error = Some(error),
            Err(error) => queue.failed = queue.failed.take().or(Some(error)),
        }
        self.job_finished.notify_all();
    }

    /// Delays a writer until a background job ends or `at_most` elapses.
    pub(super) fn throttle(&self, at_most: Duration) -> Result<(), EngineError> {
        let mut queue = self.queue.lock();
        queue.check_writable()?;
        self.job_finished.wait_for(&mut queue, at_most);
        queue.check_writable()
    }

    /// Returns the error that is blocking background work, if any.
    pub(super) fn background_error(&self) -> Option<EngineError> {
        self.queue.lock().background_error.clone()
    }

    /// Becomes the leader and runs `act` with exclusive access to the log.
    pub(super) fn with_log<R>(
        &self,
        act: impl FnOnce(&mut Log) -> Result<R, EngineError>,
    ) -> Result<R, EngineError> {
        let mut queue = self.queue.lock();
        while queue.leading {
            self.changed.wait(&mut queue);
        }
        queue.check_writable()?;
        self.run_as_leader(queue, act)
    }

    fn run_as_leader<R>(
        &self,
        queue: MutexGuard<'_, Queue>,
        act: impl FnOnce(&mut Log) -> Result<R, EngineError>,
    ) -> Result<R, EngineError> {
        let leadership = Leadership::take(self, queue);
        let result = act(&mut self.log.lock());
        if let Err(error) = &result {
            self.queue.lock().record_if_fatal(error);
        }
        drop(leadership);
        result
    }
}

/// A guard that holds leadership until dropped. A leader that panics leaves the log and the tree in
/// an unknown state, so all later writes are rejected.
#[derive(Debug)]
struct Leadership<'a> {
    committer: &'a Committer,
}

impl<'a> Leadership<'a> {
    fn take(committer: &'a Committer, mut queue: MutexGuard<'a, Queue>) -> Leadership<'a> {
        assert!(!queue.leading, "there is one leader");
        queue.leading = true;
        Leadership { committer }
    }
}

impl Drop for Leadership<'_> {
    fn drop(&mut self) {
        let mut queue = self.committer.queue.lock();
        if std::thread::panicking() {
            let error = io::Error::other("a thread panicked while it wrote the log");
            queue.record_if_fatal(&EngineError::Wal(WalError::Failed(Arc::new(error))));
        }
        queue.leading = false;
        self.committer.changed.notify_all();
    }
}

impl Queue {
    fn may_lead(&self) -> bool {
        !self.leading && (self.unwoken_writers == 0 || self.failed.is_some())
    }

    fn check_writable(&self) -> Result<(), EngineError> {
        if self.closed {
            return Err(EngineError::Closed);
        }
        self.failed.clone().map_or(Ok(()), Err)
    }

    /// Records the error if it is fatal, meaning that the log or the tree cannot safely continue.
    fn record_if_fatal(&mut self, error: &EngineError) {
        if error.kind() == ErrorKind::Failed && self.failed.is_none() {
            self.failed = Some(error.clone());
        }
    }
}
