//! Handling of storage errors that terminate the process.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tinykv_engine::{EngineError, ErrorKind};
use tinykv_env::{Env, ErrorClass, classify, is_shortage};
use tinykv_lsm::LsmError;
use tinykv_process::failure::Failure;
use tinykv_process::identity::leave_marker;
use tinykv_process::spawn::FatalHandler;
use tinykv_wal::{ReadError, WalError};

/// A handle for terminating the process after a storage error. Cheap to clone.
#[derive(Clone)]
pub(crate) struct FatalErrors {
    env: Arc<dyn Env>,
    data_dir: PathBuf,
    fatal: FatalHandler,
}

impl FatalErrors {
    pub(crate) fn new(env: Arc<dyn Env>, data_dir: PathBuf, fatal: FatalHandler) -> FatalErrors {
        FatalErrors {
            env,
            data_dir,
            fatal,
        }
    }

    /// Writes the failed-fsync marker and terminates the process. A failed sync is never retried
    /// (D4).
    pub(crate) fn on_failed_sync(&self, sentence: &str) {
        if let Err(error) = leave_marker(self.env.as_ref(), &self.data_dir, sentence) {
            tracing::error!("cannot leave a marker: {error}");
        }
        self.fatal.report(Failure::FailedSync(sentence.to_owned()));
    }

    /// Terminates the process because its storage is unusable for a reason other than a failed
    /// sync.
    pub(crate) fn on_storage_failure(&self, sentence: &str) {
        self.fatal.report(Failure::storage(sentence));
    }

    /// Terminates the process because of an engine error.
    pub(crate) fn stop(&self, error: &EngineError) {
        match error.kind() {
            ErrorKind::Failed => self.on_failed_sync(&error.to_string()),
            _ => self.on_storage_failure(&error.to_string()),
        }
    }

    /// Returns whether the engine has stopped permanently. A failed engine terminates the process;
    /// a closed engine means that shutdown is already in progress.
    pub(crate) fn is_fatal(&self, error: &EngineError) -> bool {
        match error.kind() {
            ErrorKind::Failed => {
                self.on_failed_sync(&error.to_string());
                true
            }
            ErrorKind::Closed => true,
            ErrorKind::Refused | ErrorKind::Retry | ErrorKind::Unusable => false,
        }
    }
}

/// Delay before a failed read is retried.
const READ_RETRY_DELAY: Duration = Duration::from_millis(10);

/// Returns whether an error is due to a lack of descriptors, memory or disk space. Such an error
/// says nothing about the data, so it never marks a replica as damaged, however long it lasts.
pub fn is_resource_shortage(error: &EngineError) -> bool {
    io_cause(error).is_some_and(is_shortage)
}

/// Returns whether an error is due to a full disk or an exhausted quota.
pub(crate) fn is_disk_full(error: &EngineError) -> bool {
    io_cause(error).is_some_and(|error| classify(error) == ErrorClass::NoSpace)
}

/// Pauses and returns `true` if a read failed for lack of resources, so that the caller can retry
/// it ([`tinykv_replica::Retry`]).
pub(crate) fn wait_for_shortage(error: &LsmError, failures: u32) -> bool {
    let LsmError::Io { source } = error else {
        return false;
    };
    if !is_shortage(source) {
        return false;
    }
    if failures == 0 {
        tracing::warn!("a read is waiting for system resources: {source}");
    }
    std::thread::park_timeout(READ_RETRY_DELAY);
    true
}

fn io_cause(error: &EngineError) -> Option<&io::Error> {
    match error {
        EngineError::Io(error)
        | EngineError::Wal(WalError::Io(error) | WalError::DiskFull(error))
        | EngineError::Read(ReadError::Io(error))
        | EngineError::Lsm(LsmError::Io { source: error }) => Some(error),
        _ => None,
    }
}
