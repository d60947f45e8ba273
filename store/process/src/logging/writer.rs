//! Writes log lines on a dedicated thread.
//!
//! Logging never blocks the calling thread, even if a pipe is closed, the disk is full or the
//! reader is stalled. Lines that cannot be written or do not fit in the queue are counted and
//! dropped.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Duration;

use tracing_subscriber::fmt::MakeWriter;

/// Maximum number of queued lines.
const LINES_MAX: usize = 16 << 10;
/// Maximum total size of the queued lines, in bytes.
const BYTES_MAX: usize = 8 << 20;

/// The destination of the log.
#[derive(Debug)]
pub(super) enum Target {
    /// Standard error.
    StandardError,
    /// A file opened for appending.
    File(PathBuf, File),
}

impl Target {
    /// Opens a file for appending, creating it if necessary.
    pub(super) fn open(path: PathBuf) -> io::Result<Target> {
        let file = OpenOptions::new().append(true).create(true).open(&path)?;
        Ok(Target::File(path, file))
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Target::StandardError => io::stderr().write(bytes),
            Target::File(_, file) => file.write(bytes),
        }
    }

    /// Reopens the file by its path, because log rotation renames the old file.
    fn reopen(&mut self) -> io::Result<()> {
        if let Target::File(path, _) = self {
            *self = Target::open(path.clone())?;
        }
        Ok(())
    }
}

enum Job {
    Line(Vec<u8>),
    Reopen,
    /// A flush request, acknowledged once all earlier lines are written.
    Flush(SyncSender<()>),
}

/// A queue that accepts log lines from any thread. Clones share the queue.
#[derive(Clone, Debug)]
pub(super) struct LogQueue {
    jobs: SyncSender<Job>,
    waiting_bytes: Arc<AtomicUsize>,
    lost: Arc<AtomicU64>,
    is_file: bool,
}

impl LogQueue {
    /// Starts the writer thread for `target`.
    pub(super) fn start(target: Target) -> io::Result<LogQueue> {
        let (jobs, queue) = sync_channel(LINES_MAX);
        let lines = LogQueue {
            jobs,
            waiting_bytes: Arc::default(),
            lost: Arc::default(),
            is_file: matches!(target, Target::File(..)),
        };
        let (waiting_bytes, lost) = (Arc::clone(&lines.waiting_bytes), Arc::clone(&lines.lost));
        let writer = Writer {
            target,
            waiting_bytes,
            lost,
            is_torn: false,
        };
        std::thread::Builder::new()
            .name("log-lines".to_owned())
            .spawn(move || writer.run(&queue))?;
        Ok(lines)
    }

    /// Returns whether the lines go to a file.
    pub(super) fn is_file(&self) -> bool {
        self.is_file
    }

    /// Returns the number of dropped lines.
    pub(super) fn lost_lines(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// Requests that the log file be reopened.
    pub(super) fn reopen(&self) {
        // A full queue means that the writer is blocked, so reopening would not help.
        let _ = self.jobs.try_send(Job::Reopen);
    }

    /// Waits up to `patience` for all queued lines to be written.
    pub(super) fn flush(&self, patience: Duration) {
        let (done, written) = sync_channel(1);
        if self.jobs.try_send(Job::Flush(done)).is_ok() {
            // Lines still queued after the timeout are lost when the process exits.
            let _ = written.recv_timeout(patience);
        }
    }

    fn push(&self, line: &[u8]) {
        let waiting = self.waiting_bytes.fetch_add(line.len(), Ordering::Relaxed);
        let has_room = waiting + line.len() <= BYTES_MAX;
        if !has_room || self.jobs.try_send(Job::Line(line.to_vec())).is_err() {
            self.waiting_bytes.fetch_sub(line.len(), Ordering::Relaxed);
            self.lost.fetch_add(1, Ordering::Relaxed);
        }
    }
}

/// Each event arrives as one `write` call.
impl Write for LogQueue {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.push(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<'a> MakeWriter<'a> for LogQueue {
    type Writer = LogQueue;

    fn make_writer(&'a self) -> LogQueue {
        self.clone()
    }
}

/// The state of the writer thread.
struct Writer {
    target: Target,
    waiting_bytes: Arc<AtomicUsize>,
    lost: Arc<AtomicU64>,
    /// Whether the last line was only partly written.
    is_torn: bool,
}

impl Writer {
    fn run(mut self, queue: &Receiver<Job>) {
        while let Ok(job) = queue.recv() {
            match job {
                Job::Line(line) => {
                    if self.write_line(&line).is_err() {
                        self.lost.fetch_add(1, Ordering::Relaxed);
                    }
                    self.waiting_bytes.fetch_sub(line.len(), Ordering::Relaxed);
                }
                Job::Reopen => match self.target.reopen() {
                    Ok(()) => self.is_torn = false,
                    // Keep writing to the old file.
                    Err(error) => tracing::warn!("cannot reopen the log file: {error}"),
                },
                Job::Flush(done) => {
                    // The caller may have timed out.
                    let _ = done.try_send(());
                }
            }
        }
    }

    fn write_line(&mut self, line: &[u8]) -> io::Result<()> {
        if self.is_torn {
            self.write_bytes(b"\n")?;
            self.is_torn = false;
        }
        self.write_bytes(line)
    }

    fn write_bytes(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let length = bytes.len();
        while !bytes.is_empty() {
            match self.target.write(bytes) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => bytes = &bytes[count..],
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    self.is_torn |= bytes.len() < length;
                    return Err(error);
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(10);

    fn log(lines: &LogQueue, text: &str) {
        let mut writer = lines.make_writer();
        writer.write_all(text.as_bytes()).expect("never fails");
    }

    fn file(path: &Path) -> LogQueue {
        LogQueue::start(Target::open(path.to_owned()).expect("opens")).expect("a thread")
    }

    #[test]
    fn the_log_file_is_appended_to_and_reopened_after_rotation() {
        let dir = tempfile::tempdir().expect("temp dir");
        let (path, old) = (dir.path().join("log"), dir.path().join("log.1"));
        std::fs::write(&path, "before\n").expect("writes");
        let lines = file(&path);
        log(&lines, "one\n");
        lines.flush(PATIENCE);
        std::fs::rename(&path, &old).expect("renames");
        log(&lines, "two\n");
        lines.reopen();
        log(&lines, "three\n");
        lines.flush(PATIENCE);
        let read = |path: &Path| std::fs::read_to_string(path).expect("reads");
        assert_eq!(read(&old), "before\none\ntwo\n");
        assert_eq!(read(&path), "three\n");
        assert_eq!(lines.lost_lines(), 0);
    }

    #[test]
    fn lines_lost_to_a_full_disk_are_counted() {
        let lines = file(Path::new("/dev/full"));
        for _ in 0..3 {
            log(&lines, "no space\n");
        }
        lines.flush(PATIENCE);
        assert_eq!(lines.lost_lines(), 3);
    }

    #[test]
    fn a_stalled_reader_does_not_block_logging() {
        let dir = tempfile::tempdir().expect("temp dir");
        let path = dir.path().join("pipe");
        let made = std::process::Command::new("mkfifo").arg(&path).status();
        assert!(made.expect("mkfifo runs").success());
        // Open for reading, and never read from.
        let mut options = OpenOptions::new();
        let _reader = options.read(true).write(true).open(&path).expect("opens");
        let lines = file(&path);
        let line = "x".repeat(1 << 10);
        for _ in 0..2 * LINES_MAX {
            log(&lines, &line);
        }
        assert!(
            lines.lost_lines() >= LINES_MAX as u64,
            "{}",
            lines.lost_lines()
        );
        assert!(lines.waiting_bytes.load(Ordering::Relaxed) <= BYTES_MAX);
        lines.flush(Duration::from_millis(1));
    }
}
