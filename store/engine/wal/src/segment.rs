//! Naming, creation, preallocation and reuse of the log's files.
//!
//! A segment file is zero-filled once and never changes size, so that `fdatasync` has no metadata
//! to commit. When its segment is dead, the file is kept unchanged for reuse, unless it has another size than
//! new segments.
//!
//! A surplus file is truncated instead of removed. Frames record the number of files, and recovery
//! reports a missing one as damage.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tinykv_env::{Env, FileHandle};
use tinykv_mutants::{Mutant, planted};

use crate::WalError;
use crate::frame::{FORMAT_VERSION, checksum, looks_like_frame};
use crate::watermark::WATERMARK_FILE;

/// A segment and the file that holds it.
#[derive(Debug)]
pub(crate) struct Segment {
    /// The segment number. Numbers start at 1 and are never reused.
    pub(crate) number: u32,
    /// The file that holds the segment.
    pub(crate) file: FileHandle,
    /// Size of the file, in bytes.
    pub(crate) len: u32,
}

/// A file that currently holds no segment.
#[derive(Debug)]
pub(crate) struct Spare {
    pub(crate) file: FileHandle,
    /// The number of leading bytes known to be allocated. The file is ready when this equals the
    /// segment size.
    pub(crate) filled: u32,
    /// Whether the file is known to take no space.
    pub(crate) is_empty: bool,
}

impl Spare {
    /// Fills the next `bytes` bytes with zeros and syncs them.
    fn fill(&mut self, bytes: u32, segment_bytes: u32) -> io::Result<()> {
        self.is_empty = false;
        if self.filled == 0 {
            // Set the length of new files too. For a file that grows as it is filled, xfs
            // preallocates the same amount again beyond its end, and keeps that space after a power
            // failure.
            self.file.set_len(u64::from(segment_bytes))?;
        }
        let end = (self.filled + bytes).min(segment_bytes);
        let len = (end - self.filled) as usize;
        self.file.write_zeros(len, u64::from(self.filled))?;
        self.file.sync_data()?;
        self.filled = end;
        Ok(())
    }
}

/// A spare file that is filled while the log keeps accepting writes ([`crate::Wal::begin_spare`]).
#[derive(Debug)]
pub struct SpareFile {
    pub(crate) spare: Spare,
    pub(crate) segment_bytes: u32,
}

impl SpareFile {
    /// Fills the file with zeros and syncs it. After an error, the next attempt resumes where this
    /// one stopped.
    pub fn fill(&mut self) -> io::Result<()> {
        self.fill_by(FILL_BYTES)
    }

    /// Fills the file in smaller steps. More syncs of the log are delayed, but each for a shorter
    /// time.
    pub fn fill_gently(&mut self) -> io::Result<()> {
        self.fill_by(GENTLE_FILL_BYTES)
    }

    fn fill_by(&mut self, step_bytes: u32) -> io::Result<()> {
        while self.spare.filled < self.segment_bytes {
            self.spare.fill(step_bytes, self.segment_bytes)?;
        }
        Ok(())
    }
}

/// The pool of spare files. It creates new files when needed.
#[derive(Debug)]
pub(crate) struct Pool {
    env: Arc<dyn Env>,
    dir: PathBuf,
    segment_bytes: u32,
    /// The number of segment files in the directory, in use or spare.
    files: u32,
    /// The highest number in a file's name.
    name_max: u32,
    /// The spare files, with the ready ones last.
    spare: Vec<Spare>,
    /// A new file whose directory entry is not known to be durable. It is not counted yet, because
    /// frames record the number of files.
    created: Option<FileHandle>,
}

/// Bytes filled and synced in one step.
const FILL_BYTES: u32 = 4 << 20;
/// Bytes filled and synced in one step of [`SpareFile::fill_gently`].
const GENTLE_FILL_BYTES: u32 = 1 << 20;
const IDENTITY_FILE: &str = "FORMAT";
const IDENTITY_TEMP_FILE: &str = "FORMAT.new";
const FSYNC_FAILED_FILE: &str = "FSYNC_FAILED";
const SUFFIX: &str = ".wal";

impl Pool {
    /// Creates an empty pool for a directory that contains `files`. The caller adds the spare ones
    /// later.
    pub(crate) fn new(
        env: Arc<dyn Env>,
        dir: &Path,
        segment_bytes: u32,
        files: &[(u32, PathBuf)],
    ) -> Pool {
        Pool {
            env,
            dir: dir.to_owned(),
            segment_bytes,
            files: files.len() as u32,
            name_max: files.last().map_or(0, |(number, _)| *number),
            spare: Vec::new(),
            created: None,
        }
    }

    /// Returns the number of segment files in the directory, in use or spare.
    pub(crate) fn file_count(&self) -> u32 {
        self.files
    }

    /// Returns the number of spare files that are ready for use.
    pub(crate) fn ready_count(&self) -> usize {
        let ready = |spare: &&Spare| spare.filled == self.segment_bytes;
        self.spare.iter().filter(ready).count()
    }

    /// Returns the number of spare files, ready or not.
    pub(crate) fn spare_count(&self) -> usize {
        self.spare.len()
    }

    /// Adds an unused file to the pool.
    pub(crate) fn add(&mut self, file: FileHandle, filled: u32) {
        self.spare.push(Spare {
            file,
            filled,
            is_empty: false,
        });
        self.sort();
    }

    /// Returns the space that the segment files take, in use or spare.
    pub(crate) fn file_bytes(&self) -> u64 {
        let empty = self.spare.iter().filter(|it| it.is_empty).count() as u64;
        (u64::from(self.files) - empty) * u64::from(self.segment_bytes)
    }

    /// Frees the space of one spare file, if more than `kept` take space.
    pub(crate) fn trim(&mut self, kept: usize) -> io::Result<()> {
        let surplus = self.spare.len().saturating_sub(kept);
        if let Some(spare) = self.spare[..surplus].iter_mut().find(|it| !it.is_empty) {
            // After an error, the file's length is unknown.
            spare.filled = 0;
            spare.file.set_len(0)?;
            spare.is_empty = true;
        }
        Ok(())
    }

    fn sort(&mut self) {
        self.spare.sort_by_key(|it| (it.filled, !it.is_empty));
    }

    /// Takes a ready file from the pool and assigns it to segment `number`.
    pub(crate) fn take(&mut self, number: u32) -> Arc<Segment> {
        let spare = self.spare.pop().expect("the caller made sure of a spare");
        assert_eq!(
            spare.filled, self.segment_bytes,
            "an unready file cannot become segment {number}"
        );
        Arc::new(Segment {
            number,
            file: spare.file,
            len: self.segment_bytes,
        })
    }

    /// Like [`Pool::take`], but first enlarges the file to `len` bytes.
    pub(crate) fn take_larger(&mut self, number: u32, len: u32) -> io::Result<Arc<Segment>> {
        let mut spare = self.spare.pop().expect("the caller made sure of a spare");
        spare.filled = 0;
        if let Err(error) = spare.fill(len, len) {
            self.add(spare.file, 0);
            return Err(error);
        }
        let file = spare.file;
        Ok(Arc::new(Segment { number, file, len }))
    }

    /// Fills one step of an unready file, creating a file if all are ready. After any error the
    /// step can be repeated from its start, because it writes only zeros.
    pub(crate) fn prepare(&mut self) -> io::Result<()> {
        let at = self.find_or_create_unready()?;
        let filled = self.spare[at].fill(FILL_BYTES, self.segment_bytes);
        self.sort();
        filled
    }

    /// Removes an unready file from the pool, for the caller to fill and return. Creates a file if
    /// all are ready.
    pub(crate) fn take_unready(&mut self) -> io::Result<Spare> {
        let at = self.find_or_create_unready()?;
        Ok(self.spare.remove(at))
    }

    /// Returns the fullest unready file, so that one is finished before the next takes space.
    fn find_or_create_unready(&mut self) -> io::Result<usize> {
        let unready = |spare: &Spare| spare.filled < self.segment_bytes;
        match self.spare.iter().rposition(unready) {
            Some(at) => Ok(at),
            None => self.create().map(|()| 0),
        }
    }

    fn create(&mut self) -> io::Result<()> {
        let file = match self.created.take() {
            Some(file) => file,
            None => {
                let path = self.dir.join(file_name(self.name_max + 1));
                let file = self.env.create(&path)?;
                self.name_max += 1;
                file
            }
        };
        if !planted(Mutant::LogDirectoryUnsynced)
            && let Err(error) = self.env.sync_dir(&self.dir)
        {
            self.created = Some(file);
            return Err(error);
        }
        self.files += 1;
        let spare = Spare {
            file,
            filled: 0,
            is_empty: true,
        };
        self.spare.insert(0, spare);
        Ok(())
    }
}

/// The contents of a log directory.
#[derive(Debug, Default)]
pub(crate) struct Listing {
    /// The segment files and the numbers in their names, in ascending order.
    pub(crate) files: Vec<(u32, PathBuf)>,
    /// Whether the identity file exists.
    pub(crate) has_identity: bool,
    /// Whether an earlier process left the marker of a failed fsync (D4).
    pub(crate) has_marker: bool,
    /// Whether the watermark's file exists.
    pub(crate) has_watermark: bool,
}

/// Lists the log's files in the directory, ignoring unrelated names.
pub(crate) fn list(env: &dyn Env, dir: &Path) -> io::Result<Listing> {
    let mut listing = Listing::default();
    for entry in env.list_dir(dir)? {
        match entry.name.as_str() {
            IDENTITY_FILE => listing.has_identity = true,
            FSYNC_FAILED_FILE => listing.has_marker = true,
            WATERMARK_FILE => listing.has_watermark = true,
            name => {
                let number = name.strip_suffix(SUFFIX).and_then(|n| n.parse().ok());
                if let Some(number) = number {
                    listing.files.push((number, dir.join(name)));
                }
            }
        }
    }
    listing.files.sort();
    Ok(listing)
}

/// Writes the identity file, which makes the directory a log.
pub(crate) fn write_identity(env: &dyn Env, dir: &Path, log_id: u64) -> io::Result<()> {
    let new = dir.join(IDENTITY_TEMP_FILE);
    if env.exists(&new)? {
        env.remove_file(&new)?;
    }
    let mut bytes = b"tinykv log".to_vec();
    bytes.extend_from_slice(&FORMAT_VERSION.to_le_bytes());
    bytes.extend_from_slice(&log_id.to_le_bytes());
    let crc = checksum(0, &bytes);
    bytes.extend_from_slice(&crc.to_le_bytes());
    let file = env.create(&new)?;
    file.write_at(&bytes, 0)?;
    file.sync_data()?;
    env.rename(&new, &dir.join(IDENTITY_FILE))?;
    env.sync_dir(dir)
}

/// Reads the log's id.
pub(crate) fn read_identity(env: &dyn Env, dir: &Path) -> Result<u64, WalError> {
    const LEN: usize = 24;
    let path = dir.join(IDENTITY_FILE);
    let unusable = |what| WalError::Unusable {
        path: path.clone(),
        what,
    };
    let mut bytes = [0; LEN];
    let file = env.open(&path)?;
    if file.read_at(&mut bytes, 0)? < LEN {
        return Err(unusable("it is too short"));
    }
    let (body, crc) = bytes.split_at(LEN - 4);
    if checksum(0, body).to_le_bytes() != *crc {
        return Err(unusable("its checksum does not match"));
    }
    if !body.starts_with(b"tinykv log") {
        return Err(unusable("it is not from a TinyKV log"));
    }
    let version = u16::from_le_bytes([body[10], body[11]]);
    if version > FORMAT_VERSION {
        return Err(WalError::NewerFormat {
            path,
            found: version,
            supported: FORMAT_VERSION,
        });
    }
    let id = body[12..20].try_into().expect("eight bytes");
    Ok(u64::from_le_bytes(id))
}

/// Removes the files left by a crash while the log was being created. Fails if the directory looks
/// like a log that has lost its identity file.
pub(crate) fn remove_leftover_files(
    env: &dyn Env,
    dir: &Path,
    listing: &Listing,
) -> Result<(), WalError> {
    const PROBE_STRIDE_BYTES: u32 = 4096;
    for (_, path) in &listing.files {
        let file = env.open(path)?;
        let len = file.len()?;
        let mut bytes = [0; 8];
        // Creating a log writes only one frame, at the start of a file.
        for offset in (u64::from(PROBE_STRIDE_BYTES)..len).step_by(PROBE_STRIDE_BYTES as usize) {
            if file.read_at(&mut bytes, offset)? == bytes.len() && looks_like_frame(&bytes) {
                return Err(WalError::Unusable {
                    path: dir.to_owned(),
                    what: "it holds log segments, but the log's identity is missing",
                });
            }
        }
    }
    for (_, path) in &listing.files {
        env.remove_file(path)?;
    }
    if listing.has_marker {
        env.remove_file(&dir.join(FSYNC_FAILED_FILE))?;
    }
    Ok(())
}

/// Makes a best-effort attempt to create the marker of a failed fsync (D4).
pub(crate) fn write_marker(env: &dyn Env, dir: &Path) -> io::Result<()> {
    let path = dir.join(FSYNC_FAILED_FILE);
    if !env.exists(&path)? {
        // Only the name matters, so fall back to a hard link, which needs neither a descriptor nor
        // space.
        env.create(&path)
            .and_then(|file| file.sync_data())
            .or_else(|_| {
                if env.exists(&path)? {
                    Ok(())
                } else {
                    env.hard_link(&dir.join(IDENTITY_FILE), &path)
                }
            })?;
    }
    env.sync_dir(dir)
}

/// Removes the marker, once all affected groups are recorded as damaged.
pub(crate) fn remove_marker(env: &dyn Env, dir: &Path) -> io::Result<()> {
    env.remove_file(&dir.join(FSYNC_FAILED_FILE))?;
    env.sync_dir(dir)
}

/// Returns the path of the marker, for error messages.
pub(crate) fn marker_path(dir: &Path) -> PathBuf {
    dir.join(FSYNC_FAILED_FILE)
}

fn file_name(number: u32) -> String {
    format!("{number:06}{SUFFIX}")
}
