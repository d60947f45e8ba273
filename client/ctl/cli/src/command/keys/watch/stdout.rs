//! Standard output that knows how much of it has reached its destination.
//!
//! A successful write proves little: a pipe's buffer is lost if its reader exits, and a file's last
//! pages are lost in a power failure.

use std::fs::{File, FileType};
use std::io::{self, Seek, SeekFrom, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::{FileExt, FileTypeExt};
use std::sync::Arc;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::task::{JoinHandle, spawn_blocking};

/// Polling interval for a pipe to become empty.
const DRAIN_INTERVAL: Duration = Duration::from_millis(20);

/// Standard output. Another thread writes, so that a full pipe does not delay signals.
pub(super) struct Stdout {
    file: Arc<File>,
    file_type: FileType,
    /// The bytes of all successful writes.
    written: u64,
    /// The write in progress, which returns its length.
    writing: Option<JoinHandle<io::Result<u64>>>,
}

impl Stdout {
    pub(super) fn open() -> io::Result<Stdout> {
        let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
        Ok(Stdout {
            file_type: file.metadata()?.file_type(),
            file: Arc::new(file),
            written: 0,
            writing: None,
        })
    }

    /// Ends the last line of a file if an earlier run was cut short in it, so that the next event
    /// starts a line. The fragment stays, because another program may have written it.
    pub(super) fn end_torn_line(&self) -> io::Result<()> {
        let length = self.file.metadata()?.len();
        if !self.file_type.is_file() || length == 0 {
            return Ok(());
        }
        // A shell opens the file for writing only. If it cannot be read, an empty line does less
        // harm than a lost event.
        let (reader, mut last) = (File::open("/dev/stdout"), [0]);
        match reader.and_then(|it| it.read_exact_at(&mut last, length - 1)) {
            Ok(()) if last == *b"\n" => Ok(()),
            _ => (&*self.file).write_all(b"\n"),
        }
    }

    /// Starts a write, and returns the offset of its end.
    pub(super) fn start_write(&mut self, text: Vec<u8>) -> u64 {
        assert!(!self.is_writing(), "the previous write was not flushed");
        let (file, length) = (Arc::clone(&self.file), text.len() as u64);
        let write = move || write_or_undo(&file, &text).map(|()| length);
        self.writing = (length > 0).then(|| spawn_blocking(write));
        self.written + length
    }

    pub(super) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Waits for the write in progress. This is cancel-safe.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        if let Some(writing) = &mut self.writing {
            let outcome = writing.await;
            self.writing = None;
            self.written += outcome??;
        }
        Ok(())
    }

    /// Waits until a pipe's reader has taken all output or has closed the pipe.
    pub(super) async fn drain(&mut self) -> io::Result<()> {
        self.flush().await?;
        while self.file_type.is_fifo() {
            let is_empty = self.unread_bytes()? == 0;
            // This also gives a reader such as `head` the time to close the pipe.
            tokio::time::sleep(DRAIN_INTERVAL).await;
            if is_empty || self.is_closed() {
                break;
            }
        }
        Ok(())
    }

    /// Returns whether the output up to `offset` is delivered: synced to a file, taken from a pipe
    /// or written to anything else. A reader that has closed its pipe may have discarded its last
    /// read, so nothing more counts as delivered to it.
    pub(super) fn confirm_delivery(&self, offset: u64) -> io::Result<bool> {
        if self.file_type.is_fifo() {
            return Ok(offset + self.unread_bytes()? <= self.written && !self.is_closed());
        }
        if self.file_type.is_file() {
            self.file.sync_data()?;
        }
        Ok(offset <= self.written)
    }

    /// Returns the number of bytes in the pipe.
    fn unread_bytes(&self) -> io::Result<u64> {
        let mut bytes: libc::c_int = 0;
        // SAFETY: the descriptor is open, and FIONREAD writes one `int`.
        match unsafe { libc::ioctl(self.file.as_raw_fd(), libc::FIONREAD, &raw mut bytes) } {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(bytes.unsigned_abs().into()),
        }
    }

    /// Returns whether the pipe has no reader. A failed check counts as closed.
    fn is_closed(&self) -> bool {
        // Errors are reported even if no event is requested.
        let pipe = PollFd::new(self.file.as_fd(), PollFlags::empty());
        poll(&mut [pipe], PollTimeout::ZERO) != Ok(0)
    }
}

/// Writes all of `text`. After a failure, a file loses the part that was written, unless another
/// writer has changed its length too.
fn write_or_undo(mut file: &File, text: &[u8]) -> io::Result<()> {
    let (before, mut written) = (file.metadata()?, 0);
    let error = loop {
        match file.write(&text[written..]) {
            Ok(count) if written + count == text.len() => return Ok(()),
            Ok(0) => break io::ErrorKind::WriteZero.into(),
            Ok(count) => written += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => break error,
        }
    };
    if before.is_file() && file.metadata()?.len() == before.len() + written as u64 {
        let _left_to_the_next_run = file
            .set_len(before.len())
            .and_then(|()| file.seek(SeekFrom::End(0)));
    }
    Err(error)
}
