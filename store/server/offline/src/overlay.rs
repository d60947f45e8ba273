//! A copy-on-write environment that reads from disk and keeps all writes in memory.
//!
//! The log and the LSM tree write when they open: they create a segment and a MANIFEST, and remove
//! files left by a crash. In this environment they open a directory as usual without changing a
//! byte, so the directory may even be read-only. Memory use equals the amount written. Zeros use
//! none, since the log fills whole segments with them.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, RwLock};
use tinykv_env::{DirEntry, DirLock, Env, File, FileHandle, OsEnv};

use crate::pages::Pages;

/// The free space that is always reported, since nothing is written to disk.
const FREE_SPACE_BYTES: u64 = 1 << 50;

/// The overlay environment. It applies to all paths, not only the directories being read.
#[derive(Debug)]
pub(crate) struct Overlay {
    /// The real environment, for the clock and randomness.
    system: Arc<dyn Env>,
    names: Mutex<Namespace>,
}

/// The changes to the file system's namespace, relative to the disk.
#[derive(Debug, Default)]
struct Namespace {
    /// Files that were created or opened. `None` marks a removed file.
    files: BTreeMap<PathBuf, Option<Arc<Contents>>>,
    /// Directories that were created.
    directories: BTreeSet<PathBuf>,
}

/// The contents of a file, shared by all of its hard links.
#[derive(Debug)]
struct Contents {
    /// The underlying file on disk, or `None` for a new file.
    base: Option<fs::File>,
    pages: RwLock<Pages>,
}

impl Overlay {
    /// Creates an empty overlay.
    pub(crate) fn new_shared() -> Arc<dyn Env> {
        Arc::new(Overlay {
            system: OsEnv::shared(),
            names: Mutex::default(),
        })
    }
}

impl Namespace {
    /// Returns the contents of the file at `path`, opening it if necessary.
    fn open(&mut self, path: &Path) -> io::Result<Arc<Contents>> {
        match self.files.get(path) {
            Some(Some(contents)) => return Ok(Arc::clone(contents)),
            Some(None) => return Err(error_with_path(path, ErrorKind::NotFound.into())),
            None => {}
        }
        let opened = fs::File::open(path).and_then(|file| {
            let len = file.metadata()?.len();
            Ok((file, len))
        });
        let (file, len) = opened.map_err(|cause| error_with_path(path, cause))?;
        let contents = Arc::new(Contents {
            base: Some(file),
            pages: RwLock::new(Pages::with_len(len)),
        });
        let known = Some(Arc::clone(&contents));
        self.files.insert(path.to_owned(), known);
        Ok(contents)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.files.get(path) {
            Some(known) => Ok(known.is_some()),
            None if self.directories.contains(path) => Ok(true),
            None => path
                .try_exists()
                .map_err(|cause| error_with_path(path, cause)),
        }
    }

    fn insert_new(&mut self, path: &Path, contents: Arc<Contents>) -> io::Result<()> {
        if self.exists(path)? {
            return Err(error_with_path(path, ErrorKind::AlreadyExists.into()));
        }
        self.files.insert(path.to_owned(), Some(contents));
        Ok(())
    }
}

impl Env for Overlay {
    fn create_dir_all(&self, path: &Path) -> io::Result<()> {
        if !path.is_dir() {
            let ancestors = path.ancestors().map(Path::to_owned);
            self.names.lock().directories.extend(ancestors);
        }
        Ok(())
    }

    fn create(&self, path: &Path) -> io::Result<FileHandle> {
        let contents = Arc::new(Contents {
            base: None,
            pages: RwLock::default(),
        });
        self.names.lock().insert_new(path, Arc::clone(&contents))?;
        Ok(Handle::new_shared(path, contents))
    }

    fn open(&self, path: &Path) -> io::Result<FileHandle> {
        let contents = self.names.lock().open(path)?;
        Ok(Handle::new_shared(path, contents))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut names = self.names.lock();
        if !names.exists(path)? {
            return Err(error_with_path(path, ErrorKind::NotFound.into()));
        }
        names.files.insert(path.to_owned(), None);
        Ok(())
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut names = self.names.lock();
        let contents = names.open(from)?;
        names.files.insert(to.to_owned(), Some(contents));
        names.files.insert(from.to_owned(), None);
        Ok(())
    }

    fn hard_link(&self, original: &Path, link: &Path) -> io::Result<()> {
        let mut names = self.names.lock();
        let contents = names.open(original)?;
        names.insert_new(link, contents)
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let names = self.names.lock();
        let mut entries = BTreeMap::new();
        if path.is_dir() {
            let listed = self.system.list_dir(path)?;
            entries.extend(listed.into_iter().map(|entry| (entry.name.clone(), entry)));
        }
        let inside = |other: &Path| {
            let name = other.file_name().filter(|_| other.parent() == Some(path));
            name.map(|name| name.to_string_lossy().into_owned())
        };
        for name in names.directories.iter().filter_map(|it| inside(it)) {
            let entry = DirEntry {
                name: name.clone(),
                len: 0,
                is_dir: true,
            };
            entries.insert(name, entry);
        }
        for (file, contents) in &names.files {
            let Some(name) = inside(file) else { continue };
            match contents {
                None => drop(entries.remove(&name)),
                Some(contents) => {
                    let entry = DirEntry {
                        name: name.clone(),
                        len: contents.pages.read().len(),
                        is_dir: false,
                    };
                    entries.insert(name, entry);
                }
            }
        }
        Ok(entries.into_values().collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.names.lock().exists(path)
    }

    fn remove_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Locks the existing lock file, so that no process modifies the directory meanwhile. A
    /// directory without a lock file was never in use.
    fn lock_dir(&self, path: &Path) -> io::Result<Box<dyn DirLock>> {
        let path = path.join("LOCK");
        let file = match fs::File::open(&path) {
            Ok(file) => file,
            Err(cause) if cause.kind() == ErrorKind::NotFound => return Ok(Box::new(Lock(None))),
            Err(cause) => return Err(error_with_path(&path, cause)),
        };
        match file.try_lock() {
            Ok(()) => Ok(Box::new(Lock(Some(file)))),
            Err(fs::TryLockError::WouldBlock) => {
                Err(error_with_path(&path, ErrorKind::WouldBlock.into()))
            }
            Err(fs::TryLockError::Error(cause)) => Err(error_with_path(&path, cause)),
        }
    }

    fn available_space(&self, _: &Path) -> io::Result<u64> {
        Ok(FREE_SPACE_BYTES)
    }

    fn now(&self) -> Duration {
        self.system.now()
    }

    fn wall_clock(&self) -> Duration {
        self.system.wall_clock()
    }

    fn random_u64(&self) -> u64 {
        self.system.random_u64()
    }
}

/// The directory lock, held while the directory is read.
#[derive(Debug)]
struct Lock(#[expect(dead_code, reason = "the lock goes with the open file")] Option<fs::File>);

impl DirLock for Lock {}

/// An open file under one of its names.
#[derive(Debug)]
struct Handle {
    path: PathBuf,
    contents: Arc<Contents>,
}

impl Handle {
    fn new_shared(path: &Path, contents: Arc<Contents>) -> FileHandle {
        let path = path.to_owned();
        Arc::new(Handle { path, contents })
    }
}

impl File for Handle {
    fn path(&self) -> &Path {
        &self.path
    }

    fn read_at(&self, buf: &mut [u8], offset: u64) -> io::Result<usize> {
        let pages = self.contents.pages.read();
        let read = pages.read(self.contents.base.as_ref(), buf, offset);
        read.map_err(|cause| error_with_path(&self.path, cause))
    }

    fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        if self.read_at(buf, offset)? == buf.len() {
            Ok(())
        } else {
            Err(error_with_path(&self.path, ErrorKind::UnexpectedEof.into()))
        }
    }

    fn write_at(&self, buf: &[u8], offset: u64) -> io::Result<()> {
        let mut pages = self.contents.pages.write();
        let written = pages.write(self.contents.base.as_ref(), buf, offset);
        written.map_err(|cause| error_with_path(&self.path, cause))
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.contents.pages.read().len())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut pages = self.contents.pages.write();
        let cut = pages.set_len(self.contents.base.as_ref(), len);
        cut.map_err(|cause| error_with_path(&self.path, cause))
    }
}

/// Adds the path to an error's message.
fn error_with_path(path: &Path, cause: io::Error) -> io::Error {
    io::Error::new(cause.kind(), format!("{}: {cause}", path.display()))
}

#[cfg(test)]
mod tests;
