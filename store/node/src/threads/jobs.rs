//! Jobs that shards run on the pool: log and engine reads, checksums, snapshots, and the
//! destruction of peers.
//!
//! A lack of disk space (D8), descriptors or memory never damages a replica. A read, installation
//! or drop that fails for such a reason is retried later. Nothing is lost meanwhile, because the
//! pending work is recorded durably in the log.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_engine::{Engine, EngineError, ErrorKind};
use tinykv_env::is_shortage;
use tinykv_lsm::LsmError;
use tinykv_raft::GroupId;
use tinykv_replica::{
    ChecksumRequest, DestroyRequest, EntryFetch, Event, InstallError, ReadError, SnapshotHandle,
    SnapshotInstall, SnapshotSend, StateMachine, ValueFetch,
};

use crate::pool::{JobProgress, Pool};
use crate::regions::checksum::{ChecksumError, ChecksumJob, Checksums};
use crate::regions::directory::Directory;
use crate::storage::fatal_errors::{FatalErrors, is_resource_shortage};
use crate::storage::install::{self, Ingestion};
use crate::threads::shards::Shards;
use crate::transport::snapshot::{SnapshotFiles, SnapshotSender};

/// Number of attempts after which an error other than a lack of resources counts as permanent.
const ATTEMPTS_MAX: u32 = 50;

/// The job launcher of one shard. Each result goes to the shard that owns its group by then.
pub(crate) struct Jobs<S: StateMachine> {
    pub(crate) pool: Pool,
    pub(crate) engine: Engine,
    pub(crate) files: SnapshotFiles,
    pub(crate) snapshots: SnapshotSender,
    pub(crate) shards: Arc<Shards<S>>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) checksums: Arc<Checksums>,
    pub(crate) fatal_errors: FatalErrors,
}

impl<S: StateMachine> Jobs<S> {
    pub(crate) fn fetch_entries(&self, request: EntryFetch) {
        let engine = self.engine.clone();
        let shards = Arc::clone(&self.shards);
        self.pool.push_resumable(Box::new(move || {
            let entries = match engine.fetch(request.group, &request.fetch) {
                Err(tinykv_wal::ReadError::Io(error)) if is_shortage(&error) => {
                    return JobProgress::Again;
                }
                other => other.map_err(read_error),
            };
            shards.post(Event::EntriesFetched { request, entries });
            JobProgress::Done
        }));
    }

    pub(crate) fn fetch_values(&self, fetch: ValueFetch) {
        let snapshot = self.engine.lsm().snapshot();
        let shards = Arc::clone(&self.shards);
        self.pool.push_resumable(Box::new(move || {
            let values = match fetch.read(&snapshot) {
                Err(LsmError::Io { source }) if is_shortage(&source) => return JobProgress::Again,
                other => other.map_err(read_error),
            };
            shards.post(Event::ValuesFetched {
                group: fetch.group,
                entry: fetch.entry,
                values,
            });
            JobProgress::Done
        }));
    }

    /// Prefetches blocks into the cache. This is only a hint, so it is skipped if the pool is busy.
    pub(crate) fn prefetch(&self, keys: Vec<Bytes>) {
        let snapshot = self.engine.lsm().snapshot();
        self.pool.push_optional(Box::new(move || {
            if let Err(error) = snapshot.multi_get(&keys) {
                tracing::debug!("a prefetch failed: {error}");
            }
        }));
    }

    pub(crate) fn send_snapshot(&self, send: SnapshotSend) {
        let view = self.engine.lsm().snapshot();
        let shards = Arc::clone(&self.shards);
        let (group, to) = (send.message.group, send.message.to.id);
        self.engine.keep_log(group, send.metadata.last.index);
        self.snapshots.start(send, view, move |delivered| {
            shards.post(Event::SnapshotSent {
                group,
                to,
                delivered,
            });
        });
    }

    /// Computes a replica's checksum from a current engine snapshot. The job runs in turns, so that
    /// other work can use the disk.
    pub(crate) fn compute_checksum(&self, check: ChecksumRequest) {
        if !self.checksums.begin(&check) {
            return;
        }
        let snapshot = self.engine.lsm().snapshot();
        let mut summing = ChecksumJob::new(&check, snapshot, S::is_content);
        let sums = Arc::clone(&self.checksums);
        self.pool.push_resumable(Box::new(move || {
            let result = match summing.advance() {
                Ok(None) => return JobProgress::Again,
                Ok(Some(sum)) => Ok(sum),
                Err(LsmError::Io { source }) if is_shortage(&source) => Err(ChecksumError::Busy),
                Err(error) => {
                    tracing::error!(group = %check.group, "cannot checksum a replica: {error}");
                    Err(ChecksumError::Unreadable(error.to_string()))
                }
            };
            sums.end(&check, result);
            JobProgress::Done
        }));
    }

    pub(crate) fn install(&self, install: SnapshotInstall) {
        let engine = self.engine.clone();
        let files = self.files.clone();
        let directory = Arc::clone(&self.directory);
        let shards = Arc::clone(&self.shards);
        let fatal_errors = self.fatal_errors.clone();
        let mut patience = RetryState::default();
        self.pool.push_resumable(Box::new(move || {
            let (group, peer, snapshot) = (install.group, install.peer.id, install.snapshot);
            let result = match directory.overlapping(&install.state.region) {
                Some(other) => Err(InstallError::Overlap(other)),
                None => match install::ingest(&engine, &files, &to_ingestion::<S>(&install)) {
                    Ok(()) => Ok(()),
                    Err(error) if fatal_errors.is_fatal(&error) => return JobProgress::Done,
                    Err(error) if patience.should_retry(group, &error) => {
                        return JobProgress::Again;
                    }
                    Err(error) => {
                        tracing::error!(%group, "a snapshot was not installed: {error}");
                        Err(InstallError::Damaged(read_error(error)))
                    }
                },
            };
            shards.post(Event::SnapshotInstalled {
                group,
                peer,
                snapshot,
                result,
            });
            JobProgress::Done
        }));
    }

    /// Starts a flush that the destruction of a peer is waiting for.
    pub(crate) fn flush(&self) {
        let engine = self.engine.clone();
        let fatal_errors = self.fatal_errors.clone();
        self.pool.push(Box::new(move || {
            if let Err(error) = engine.flush_soon()
                && !fatal_errors.is_fatal(&error)
            {
                tracing::warn!("cannot start a flush; it will be requested again: {error}");
            }
        }));
    }

    pub(crate) fn discard(&self, handle: SnapshotHandle) {
        let files = self.files.clone();
        self.pool.push(Box::new(move || {
            if let Err(error) = files.discard(handle) {
                tracing::warn!("cannot remove an unused snapshot: {error}");
            }
        }));
    }

    pub(crate) fn destroy(&self, destroy: DestroyRequest) {
        let engine = self.engine.clone();
        let shards = Arc::clone(&self.shards);
        let state_key = S::state_key(destroy.group);
        let fatal_errors = self.fatal_errors.clone();
        let mut patience = RetryState::default();
        self.pool.push_resumable(Box::new(move || {
            match install::destroy(&engine, &destroy, state_key.clone()) {
                Ok(()) => shards.post(Event::Destroyed {
                    group: destroy.group,
                    peer: destroy.peer,
                }),
                Err(error) if fatal_errors.is_fatal(&error) => {}
                Err(error) if patience.should_retry(destroy.group, &error) => {
                    return JobProgress::Again;
                }
                // The tombstone records the ranges, so the next start retries.
                Err(error) => tracing::error!(
                    group = %destroy.group,
                    "the data of a removed replica was not dropped: {error}"
                ),
            }
            JobProgress::Done
        }));
    }
}

/// The retry state of a job.
#[derive(Default)]
struct RetryState {
    has_warned: bool,
    /// The failures so far, not counting those for a lack of resources.
    failures: u32,
}

impl RetryState {
    /// Returns whether to retry after `error`. A lack of space, descriptors or memory is retried
    /// indefinitely. Other failed reads and writes are retried a limited number of times.
    fn should_retry(&mut self, group: GroupId, error: &EngineError) -> bool {
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(%group, "a snapshot or a removal has to wait: {error}");
        }
        if is_resource_shortage(error) {
            return true;
        }
        self.failures += 1;
        error.kind() == ErrorKind::Retry && self.failures < ATTEMPTS_MAX
    }
}

fn to_ingestion<S: StateMachine>(install: &SnapshotInstall) -> Ingestion<'_> {
    Ingestion {
        group: install.group,
        snapshot: install.snapshot,
        state: &install.state,
        state_key: S::state_key(install.group),
        drop: &install.drop,
        handle: install.handle,
    }
}

/// Converts an error of the log or the engine for a shard.
pub(crate) fn read_error(error: impl std::fmt::Display) -> ReadError {
    ReadError(error.to_string())
}

#[cfg(test)]
mod tests;
