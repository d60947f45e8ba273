//! The audit file, and the thread that appends to it.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};
use prometheus_client::metrics::counter::Counter;
use tokio::time::Instant;

use super::queue::Queue;
use crate::failure::Failure;

/// Size above which the file is renamed to `FILE.1`, replacing any earlier file of that name.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The handle of the writer thread, which exits when the handle is dropped.
#[derive(Debug)]
pub(super) struct AuditFile(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Debug, Default)]
struct State {
    queue: Queue,
    is_closed: bool,
}

impl AuditFile {
    /// Creates the file if necessary, and starts the thread. `lost` counts the unwritten lines.
    pub(super) fn open(path: PathBuf, lost: Counter) -> Result<AuditFile, Failure> {
        let shown = path.display().to_string();
        let failed = |error| {
            Failure::configuration(format!("cannot write the audit log {shown}: {error}"))
                .unless_shortage(&error)
        };
        open(&path).map_err(failed)?;
        let shared = Arc::<Shared>::default();
        let file = AuditFile(Arc::clone(&shared));
        let write = move || {
            while let Some((lines, dropped)) = shared.next_batch() {
                lost.inc_by(dropped);
                if append(&path, &lines.concat()).is_err() {
                    lost.inc_by(lines.len() as u64);
                }
            }
        };
        std::thread::Builder::new()
            .name("audit".to_owned())
            .spawn(write)
            .map_err(failed)?;
        Ok(file)
    }

    pub(super) fn enqueue(&self, push: impl FnOnce(&mut Queue)) {
        let mut state = self.0.state.lock();
        push(&mut state.queue);
        if state.queue.has_lines() {
            self.0.changed.notify_one();
        }
    }
}

impl Drop for AuditFile {
    fn drop(&mut self) {
        self.0.state.lock().is_closed = true;
        self.0.changed.notify_one();
    }
}

impl Shared {
    /// Waits for the result of [`Queue::take`] to have lines. Returns `None` once the file is closed.
    fn next_batch(&self) -> Option<(Vec<String>, u64)> {
        let mut state = self.state.lock();
        loop {
            let batch = state.queue.take(Instant::now());
            match state.queue.period_end() {
                _ if !batch.0.is_empty() => return Some(batch),
                _ if state.is_closed => return None,
                Some(end) => drop(self.changed.wait_until(&mut state, end.into_std())),
                None => self.changed.wait(&mut state),
            }
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .create(true)
        .append(true)
        .mode(0o600)
        .open(path)
}

/// Appends lines to the file. It is opened each time, so other programs can rotate it without
/// sending a signal.
fn append(path: &Path, lines: &str) -> io::Result<()> {
    if path
        .symlink_metadata()
        .is_ok_and(|it| it.len() > FILE_BYTES_MAX)
    {
        fs::rename(path, path.with_added_extension("1"))?;
    }
    open(path)?.write_all(lines.as_bytes())
}
