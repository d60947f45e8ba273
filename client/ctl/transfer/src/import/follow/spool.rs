//! A pipe between two threads whose buffer is the disk.
//!
//! Redis drops a replica that does not read, and a snapshot arrives faster than the cluster takes it. The bytes
//! therefore wait in unnamed temporary files, each of which is freed once it has been read.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    /// The files that are not read to their ends.
    files: VecDeque<Arc<File>>,
    /// The number of bytes ever written.
    len: u64,
    /// The reason that the writer has ended.
    failure: Option<String>,
}

/// The writing end.
pub(super) struct Writer {
    shared: Arc<Shared>,
    file_bytes: u64,
}

/// The reading end. It fails as soon as the writer has, even if bytes remain.
pub(super) struct Reader {
    shared: Arc<Shared>,
    file_bytes: u64,
    /// Maximum wait of a read. Silence while nothing is read is normal, up to `repl-ping-replica-period`.
    timeout: Duration,
    /// The number of bytes ever read.
    pub(super) position: u64,
}

pub(super) fn pipe(file_bytes: u64, timeout: Duration) -> (Writer, Reader) {
    let shared = Arc::<Shared>::default();
    let writer = Writer {
        shared: Arc::clone(&shared),
        file_bytes,
    };
    (
        writer,
        Reader {
            shared,
            file_bytes,
            timeout,
            position: 0,
        },
    )
}

impl Writer {
    pub(super) fn write(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        let state = &self.shared.state;
        while !bytes.is_empty() {
            let offset = state.lock().len % self.file_bytes;
            if offset == 0 {
                let file = Arc::new(tempfile::tempfile()?);
                state.lock().files.push_back(file);
            }
            let file = Arc::clone(
                state
                    .lock()
                    .files
                    .back()
                    .expect("only full files are removed"),
            );
            let (part, rest) = bytes.split_at(bytes.len().min((self.file_bytes - offset) as usize));
            file.write_all_at(part, offset)?;
            state.lock().len += part.len() as u64;
            self.shared.changed.notify_one();
            bytes = rest;
        }
        Ok(())
    }

    pub(super) fn has_reader(&self) -> bool {
        Arc::strong_count(&self.shared) > 1
    }

    pub(super) fn fail(self, reason: String) {
        self.shared.state.lock().failure = Some(reason);
        self.shared.changed.notify_one();
    }
}

impl Reader {
    /// Fails if the writer has.
    pub(super) fn check(&self) -> io::Result<()> {
        self.shared
            .state
            .lock()
            .failure
            .clone()
            .map_or(Ok(()), |it| Err(io::Error::other(it)))
    }
}

impl Read for Reader {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let mut state = self.shared.state.lock();
        let is_empty = |it: &mut State| it.len == self.position && it.failure.is_none();
        if self
            .shared
            .changed
            .wait_while_for(&mut state, is_empty, self.timeout)
            .timed_out()
        {
            return Err(io::Error::other(format!(
                "no answer for {} s",
                self.timeout.as_secs()
            )));
        }
        let (file, available) = (state.files.front().cloned(), state.len - self.position);
        drop(state);
        self.check()?;
        let (file, offset) = (
            file.expect("unread bytes have a file"),
            self.position % self.file_bytes,
        );
        let len = available
            .min(self.file_bytes - offset)
            .min(out.len() as u64);
        file.read_exact_at(&mut out[..len as usize], offset)?;
        self.position += len;
        if offset + len == self.file_bytes {
            self.shared.state.lock().files.pop_front();
        }
        Ok(len as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_cross_files_which_are_freed_when_read() {
        let (mut writer, mut reader) = pipe(4, Duration::from_millis(1));
        for len in 1..12 {
            let (bytes, mut read) = (Vec::from_iter(0..len), vec![0; len.into()]);
            writer.write(&bytes).expect("written");
            reader.read_exact(&mut read).expect("read");
            assert_eq!(read, bytes);
            assert!(reader.shared.state.lock().files.len() <= 1);
        }
        reader.read(&mut [0]).expect_err("silent");
        reader.check().expect("silence alone is no failure");
        writer.fail("gone".to_owned());
        assert_eq!(
            reader.read(&mut [0]).expect_err("ended").to_string(),
            "gone"
        );
    }
}
