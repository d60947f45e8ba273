//! The small files of a data directory, such as `IDENTITY`, `POLICY` and `PLACEMENT`.
//!
//! Each is replaced atomically: write under another name, sync, rename, sync the directory. Most end
//! with a checksum. A process accesses them through one [`MetadataFiles`], so that none is written
//! after the directory's lock is released, and so that verification covers them all.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use tinykv_env::Env;

use crate::failure::Failure;

/// The file in which a store keeps its copy of placement's state, as a `SavedState`.
pub const STATE_COPY_FILE: &str = "PLACEMENT";

/// Suffix of the temporary file that atomically replaces another file.
pub(super) const TEMP_SUFFIX: &str = ".new";

/// Far larger than any file written here, so a longer file is not ours.
const FILE_BYTES_MAX: u64 = 64 << 20;

/// The reason why a file with a checksum cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum FileError {
    /// The operating system has failed.
    #[error("data directory {0}")]
    Io(#[from] io::Error),
    /// The file at this path was corrupted or modified externally.
    #[error("the file {} is damaged: its checksum is wrong", .0.display())]
    Damaged(PathBuf),
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Failure {
        match error {
            FileError::Io(error) => Failure::data_directory(error),
            FileError::Damaged(_) => lost_part(&error),
        }
    }
}

/// The small files of one data directory. All methods that take a name block on disk I/O.
#[derive(Debug)]
pub struct MetadataFiles {
    env: Arc<dyn Env>,
    dir: PathBuf,
    /// The contents of each file that this process has read or written, or `None` once the directory
    /// is closed. The lock is held during I/O.
    contents: Mutex<Option<BTreeMap<&'static str, Vec<u8>>>>,
}

impl MetadataFiles {
    /// Creates the handle for a directory that the caller has locked.
    pub fn new(env: Arc<dyn Env>, dir: &Path) -> Arc<MetadataFiles> {
        Arc::new(MetadataFiles {
            env,
            dir: dir.to_owned(),
            contents: Mutex::new(Some(BTreeMap::new())),
        })
    }

    /// Returns the environment of the data directory.
    pub fn env(&self) -> &Arc<dyn Env> {
        &self.env
    }

    /// Returns the path of the data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Reads and verifies a file with a checksum. Returns `None` if it does not exist.
    pub fn read(&self, name: &'static str) -> Result<Option<String>, FileError> {
        let body = read_checked(self.env.as_ref(), &self.dir, name)?;
        if let Some(body) = &body {
            self.remember(name, with_checksum(body));
        }
        Ok(body)
    }

    /// Reads a file with a hexadecimal message. A missing file gives the default message.
    pub fn read_message<M: Message + Default>(&self, name: &'static str) -> Result<M, FileError> {
        let text = self.read(name)?.unwrap_or_default();
        let message = hex::decode(text)
            .ok()
            .and_then(|bytes| M::decode(&bytes[..]).ok());
        message.ok_or_else(|| FileError::Damaged(self.dir.join(name)))
    }

    /// Reads a file without a checksum. Returns `None` if it does not exist.
    pub fn read_unchecked(&self, name: &'static str) -> io::Result<Option<Vec<u8>>> {
        let bytes = read_whole(self.env.as_ref(), &self.dir.join(name))?;
        if let Some(bytes) = &bytes {
            self.remember(name, bytes.clone());
        }
        Ok(bytes)
    }

    /// Replaces a file, and appends a checksum.
    pub fn write(&self, name: &'static str, body: &str) -> io::Result<()> {
        self.write_unchecked(name, with_checksum(body))
    }

    /// Replaces a file with a hexadecimal message.
    pub fn write_message(&self, name: &'static str, message: &impl Message) -> io::Result<()> {
        self.write(name, &hex::encode(message.encode_to_vec()))
    }

    /// Replaces a file, unless it is known to hold these bytes.
    pub fn write_unchecked(&self, name: &'static str, bytes: Vec<u8>) -> io::Result<()> {
        let mut contents = self.contents.lock();
        let contents = contents.as_mut().ok_or_else(closed_error)?;
        // After an error, the file may have either version.
        if contents.remove(name).as_ref() != Some(&bytes) {
            replace(self.env.as_ref(), &self.dir.join(name), &bytes)?;
        }
        contents.insert(name, bytes);
        Ok(())
    }

    /// Writes each file again that is missing or has changed, and returns their paths.
    pub fn verify(&self) -> io::Result<Vec<PathBuf>> {
        let (contents, mut damaged) = (self.contents.lock(), Vec::new());
        for (name, bytes) in contents.as_ref().ok_or_else(closed_error)? {
            let path = self.dir.join(name);
            match read_whole(self.env.as_ref(), &path) {
                Ok(Some(found)) if found == *bytes => continue,
                Err(error) if tinykv_env::is_shortage(&error) => return Err(error),
                _ => replace(self.env.as_ref(), &path, bytes)?,
            }
            damaged.push(path);
        }
        Ok(damaged)
    }

    /// Waits for a write in progress, and makes all later ones fail.
    pub(super) fn close(&self) {
        *self.contents.lock() = None;
    }

    fn remember(&self, name: &'static str, bytes: Vec<u8>) {
        if let Some(contents) = &mut *self.contents.lock() {
            contents.insert(name, bytes);
        }
    }
}

/// Replaces a file with a checksum, in a directory on which no process runs.
pub fn write_checked(env: &dyn Env, dir: &Path, name: &str, body: &str) -> io::Result<()> {
    replace(env, &dir.join(name), &with_checksum(body))
}

/// Reads and verifies a file with a checksum. Returns `None` if it does not exist.
pub fn read_checked(env: &dyn Env, dir: &Path, name: &str) -> Result<Option<String>, FileError> {
    let file = dir.join(name);
    let Some(bytes) = read_whole(env, &file)? else {
        return Ok(None);
    };
    let checked = std::str::from_utf8(&bytes)
        .ok()
        .and_then(|text| text.trim_end().rsplit_once('\n'))
        .filter(|(body, checksum)| *checksum == checksum_line(body));
    match checked {
        Some((body, _)) => Ok(Some(body.to_owned())),
        None => Err(FileError::Damaged(file)),
    }
}

/// Returns the failure for a data directory with a missing, damaged or outdated part.
pub fn lost_part(cause: &dyn Display) -> Failure {
    Failure::storage(format!(
        "{cause}; mount the right volume, or else move the whole data directory away, and this \
         process joins with an empty one"
    ))
}

fn closed_error() -> io::Error {
    io::Error::other("the data directory is closed")
}

fn with_checksum(body: &str) -> Vec<u8> {
    format!("{body}\n{}\n", checksum_line(body)).into_bytes()
}

pub(super) fn checksum_line(body: &str) -> String {
    format!("crc32c {:08x}", crc32c::crc32c(body.as_bytes()))
}

fn replace(env: &dyn Env, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut new = path.to_owned();
    new.as_mut_os_string().push(TEMP_SUFFIX);
    if env.exists(&new)? {
        env.remove_file(&new)?;
    }
    let file = env.create(&new)?;
    file.write_at(bytes, 0)?;
    file.sync_data()?;
    env.rename(&new, path)?;
    env.sync_dir(path.parent().expect("a file is in a directory"))
}

pub(super) fn read_whole(env: &dyn Env, path: &Path) -> io::Result<Option<Vec<u8>>> {
    if !env.exists(path)? {
        return Ok(None);
    }
    let file = env.open(path)?;
    let len = file.len()?.min(FILE_BYTES_MAX);
    let mut bytes = vec![0; usize::try_from(len).unwrap_or(0)];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(Some(bytes))
}

#[cfg(test)]
mod tests {
    use tinykv_env::OsEnv;

    use crate::identity::{DataDir, Role};

    #[test]
    fn every_file_that_was_read_or_written_is_repaired() {
        let temp = tempfile::tempdir().expect("temp dir");
        let open = || DataDir::open(OsEnv::shared(), temp.path(), Role::Store).expect("opened");
        let mut dir = open();
        dir.establish(7, 11).expect("established");
        dir.files().write("READ", "old").expect("written");
        drop(dir);
        let dir = open();
        let files = dir.files();
        assert_eq!(files.read("READ").expect("read").as_deref(), Some("old"));
        files
            .write_unchecked("PLAIN", b"new".to_vec())
            .expect("written");
        assert!(files.verify().expect("read").is_empty());

        let paths = ["IDENTITY", "PLAIN", "READ"].map(|name| temp.path().join(name));
        let contents = || {
            paths
                .each_ref()
                .map(|it| std::fs::read(it).expect("a file"))
        };
        let before = contents();
        std::fs::write(&paths[0], "rot").expect("damaged");
        std::fs::write(&paths[1], "rot").expect("damaged");
        std::fs::remove_file(&paths[2]).expect("removed");
        assert_eq!(files.verify().expect("written"), paths);
        assert_eq!(contents(), before);
    }

    #[test]
    fn no_file_is_written_after_the_directory_is_unlocked() {
        let temp = tempfile::tempdir().expect("temp dir");
        let dir = DataDir::open(OsEnv::shared(), temp.path(), Role::Store).expect("opened");
        let files = dir.files().clone();
        drop(dir);
        assert!(files.write("POLICY", "late").is_err());
        assert!(!temp.path().join("POLICY").exists());
    }
}
