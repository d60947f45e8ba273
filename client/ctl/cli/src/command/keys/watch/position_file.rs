//! The file of `--position-file`: a position as one line of text.
//!
//! A position is saved only after the output before it is delivered. A watch that resumes may
//! therefore repeat changes, but never skips one (W3).
//!
//! Each save replaces the file, so a running watch locks `FILE.lock` instead. That file is never
//! removed, because two watches could then lock different files of the same name.

use std::fs::{File, TryLockError};
use std::io::ErrorKind;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use tinykv_client::watch::{Position, WatchError};
use tinykv_console::failure::Failure;
use tinykv_console::key_kind::KeyKind;
use tinykv_console::private::{self, FileMode};
use tinykv_console::range::prefix_end;
use tinykv_records::text::escaped;

use super::WatchedRange;
use super::feed::write_error;
use super::stdout::Stdout;

/// A larger file is not read, because it cannot be a position.
const BYTES_MAX: u64 = 256 << 20;

const RESTART_HINT: &str = "remove the file and start again with --values";

/// A position file, and the positions that wait for their output to be delivered.
pub(super) struct PositionFile {
    path: PathBuf,
    /// The position in the file.
    saved: Position,
    /// The next checkpoint to save. It stays the same until then, so that a slow reader reaches it.
    due: Option<Checkpoint>,
    /// The newest checkpoint, if it follows `due`.
    latest: Option<Checkpoint>,
}

struct Checkpoint {
    position: Position,
    /// The bytes of output that precede the position.
    offset: u64,
}

impl PositionFile {
    /// Saves the position at which a watch was opened.
    pub(super) fn create(path: &Path, saved: Position) -> Result<PositionFile, Failure> {
        let path = resolve(path);
        write(&path, &saved)?;
        Ok(PositionFile {
            path,
            saved,
            due: None,
            latest: None,
        })
    }

    /// Records the position that follows `offset` bytes of output.
    pub(super) fn advance(&mut self, position: Position, offset: u64) {
        self.latest = Some(Checkpoint { position, offset });
    }

    /// Saves the due checkpoint if its output is delivered, and then makes the latest one due.
    pub(super) fn maybe_save(&mut self, stdout: &Stdout) -> Result<(), Failure> {
        if let Some(due) = self.due.as_ref().filter(|it| it.position != self.saved) {
            if !stdout
                .confirm_delivery(due.offset)
                .map_err(|error| write_error(&error))?
            {
                return Ok(());
            }
            write(&self.path, &due.position)?;
            self.saved = due.position.clone();
        }
        self.due = self.latest.take();
        Ok(())
    }

    /// Saves both checkpoints, as far as their output is delivered.
    pub(super) fn close(mut self, stdout: &Stdout) -> Result<(), Failure> {
        self.maybe_save(stdout)?;
        self.maybe_save(stdout)
    }
}

/// Locks the file against other watches, and reads it. The lock lasts while its handle is open.
pub(super) fn acquire(
    path: &Path,
    range: &WatchedRange,
    kind: &KeyKind,
) -> Result<(File, Option<Position>), Failure> {
    // A wrong path gets no lock file beside it.
    read(path, range, kind)?;
    let lock = lock(&resolve(path).with_added_extension("lock")).map_err(|error| match error {
        TryLockError::WouldBlock => file_error(
            path,
            "is in use by another watch: stop that, or use another file",
        ),
        TryLockError::Error(error) => file_error(path, &format!("cannot be locked: {error}")),
    })?;
    Ok((lock, read(path, range, kind)?))
}

fn lock(path: &Path) -> Result<File, TryLockError> {
    let mut options = File::options();
    options
        .append(true)
        .create(true)
        .mode(FileMode::Owner as u32);
    let file = private::create_parent(path).and_then(|_| options.open(path));
    let file = file.map_err(TryLockError::Error)?;
    file.try_lock().map(|()| file)
}

/// Follows symbolic links, so that their target is locked and replaced.
fn resolve(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}

/// Reads the position of a watch on these keys. Returns `None` if the file does not exist.
fn read(path: &Path, range: &WatchedRange, kind: &KeyKind) -> Result<Option<Position>, Failure> {
    let unreadable = |error| file_error(path, &format!("cannot be read: {error}"));
    let damaged = || explain_error(path, &WatchError::DamagedPosition);
    let bytes = match path.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(unreadable(error)),
        Ok(it) if !it.is_file() => {
            return Err(file_error(path, "is not a regular file: give another path"));
        }
        Ok(it) if it.len() == 0 => {
            return Err(file_error(
                path,
                "is empty: remove it, and a new watch will create it",
            ));
        }
        Ok(it) if it.len() > BYTES_MAX => return Err(damaged()),
        Ok(_) => std::fs::read(path).map_err(unreadable)?,
    };
    let text = tinykv_records::decode_text(&bytes).ok();
    let position: Position = text
        .and_then(|it| it.trim().parse().ok())
        .ok_or_else(damaged)?;
    let (start, end) = position.range();
    let saved = WatchedRange { start, end };
    let mismatch = match (position.is_transactional(), kind.txn) {
        (true, false) => "transactional keys: add --txn".to_owned(),
        (false, true) => "raw keys: omit --txn".to_owned(),
        _ if saved == *range => return Ok(Some(position)),
        _ => format!(
            "{}, not {}: watch the same keys",
            describe_range(&saved),
            describe_range(range)
        ),
    };
    Err(file_error(
        path,
        &format!("is for {mismatch}, or use another file"),
    ))
}

/// Describes the error of a watch that uses this file.
pub(super) fn explain_error(path: &Path, error: &WatchError) -> Failure {
    let problem = match error {
        WatchError::DamagedPosition => {
            format!("is damaged or holds no position: check the path, or {RESTART_HINT}")
        }
        WatchError::OtherCluster { .. } => {
            format!("is from another cluster (a clone counts as one): check -u, or {RESTART_HINT}")
        }
        WatchError::OtherKeys { position, .. } => {
            format!("is for another keyspace ({position}): correct --keyspace, or use another file")
        }
        WatchError::HistoryGone { message, .. } => {
            format!("is too old: {message}\nchanges may have been missed: {RESTART_HINT}")
        }
        _ => return Failure::Refused(error.to_string()),
    };
    file_error(path, &problem)
}

fn file_error(path: &Path, problem: &str) -> Failure {
    Failure::Refused(format!("the position file {} {problem}", path.display()))
}

/// Only the owner may read the file, because a position contains keys.
fn write(path: &Path, position: &Position) -> Result<(), Failure> {
    private::write(path, &format!("{position}\n"), FileMode::Owner)
}

fn describe_range(range: &WatchedRange) -> String {
    let WatchedRange { start, end } = range;
    let first = escaped(start);
    if end.strip_suffix(&[0]) == Some(&start[..]) {
        format!("the key `{first}`")
    } else if *end == prefix_end(start) {
        format!("the prefix `{first}`")
    } else if end.is_empty() {
        format!("all keys from `{first}`")
    } else {
        format!("the keys from `{first}` to `{}`", escaped(end))
    }
}
