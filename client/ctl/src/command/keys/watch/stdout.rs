//! Standard output that knows how much of it has reached its destination.
//!
//! A successful write proves little: a pipe's buffer is lost if its reader exits, and a file's last
//! pages are lost in a power failure.

use std::fs::{File, FileType};
use std::io::{self, Write};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix::fs::FileTypeExt;
use std::sync::Arc;
use std::time::Duration;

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

    /// Starts a write, and returns the offset of its end.
    pub(super) fn start_write(&mut self, text: Vec<u8>) -> u64 {
        assert!(!self.is_writing(), "the previous write was not flushed");
        let (file, length) = (Arc::clone(&self.file), text.len() as u64);
        let write = move || (&*file).write_all(&text).map(|()| length);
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
        let mut pipe = libc::pollfd {
            fd: self.file.as_raw_fd(),
            events: 0,
            revents: 0,
        };
        // SAFETY: the pointer refers to one `pollfd`.
        unsafe { libc::poll(&raw mut pipe, 1, 0) != 0 }
    }
}
