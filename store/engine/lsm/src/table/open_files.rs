//! A bounded cache of open table files.
//!
//! A table stays loaded while a version references it, but its file may be closed between two reads
//! and reopened by the next one. This bounds a tree's file descriptors regardless of its number of
//! tables.

use std::fmt;
use std::io;

use quick_cache::sync::{Cache, DefaultLifecycle};
use quick_cache::{OptionsBuilder, UnitWeighter};
use tinykv_env::FileHandle;

use crate::cache::DeterministicBuildHasher;

/// The open table files, by file number.
pub(crate) struct OpenFiles {
    files: Cache<u64, FileHandle, UnitWeighter, DeterministicBuildHasher>,
}

impl fmt::Debug for OpenFiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OpenFiles")
            .field("open", &self.files.len())
            .finish_non_exhaustive()
    }
}

impl OpenFiles {
    pub(crate) fn new(files_max: usize) -> OpenFiles {
        let options = OptionsBuilder::new()
            .shards(1)
            .estimated_items_capacity(files_max)
            .weight_capacity(files_max as u64)
            .build()
            .expect("both capacities are given");
        let lifecycle = DefaultLifecycle::default();
        OpenFiles {
            files: Cache::with_options(options, UnitWeighter, DeterministicBuildHasher, lifecycle),
        }
    }

    /// Returns the file with this number, opening it if necessary. If the file exists but cannot be
    /// opened, closes all other files and retries once, because the process may be out of
    /// descriptors.
    pub(crate) fn get(
        &self,
        number: u64,
        open: impl Fn() -> io::Result<FileHandle>,
    ) -> io::Result<FileHandle> {
        if let Some(file) = self.get_if_open(number) {
            return Ok(file);
        }
        let file = match open() {
            Err(error) if error.kind() != io::ErrorKind::NotFound && !self.files.is_empty() => {
                self.files.clear();
                open()
            }
            opened => opened,
        }?;
        // Two readers may open the file concurrently, and either handle works.
        self.files.insert(number, file.clone());
        Ok(file)
    }

    /// Returns the file with this number if it is open.
    pub(crate) fn get_if_open(&self, number: u64) -> Option<FileHandle> {
        self.files.get(&number)
    }

    /// Closes the file, so that its space is free once its name is removed.
    pub(crate) fn close(&self, number: u64) {
        self.files.remove(&number);
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::path::Path;

    use tinykv_env::{Env, SimEnv};

    use super::*;

    fn file(env: &SimEnv, number: u64) -> io::Result<FileHandle> {
        let path = format!("/{number}");
        let path = Path::new(&path);
        if env.exists(path)? {
            env.open(path)
        } else {
            env.create(path)
        }
    }

    #[test]
    fn no_more_files_are_open_than_allowed() {
        let env = SimEnv::new(1);
        let files = OpenFiles::new(4);
        for round in 0..3 {
            for number in 0..20 {
                let found = files.get(number, || file(&env, number)).expect("opens");
                assert_eq!(found.path(), Path::new(&format!("/{number}")), "{round}");
                assert!(files.files.len() <= 4, "{files:?}");
            }
        }
        files.get(7, || file(&env, 7)).expect("opens");
        let reopened = files.get(7, || unreachable!("it is open"));
        reopened.expect("it is open");
        files.close(7);
        let missing = files.get(7, || Err(io::ErrorKind::NotFound.into()));
        assert_eq!(missing.expect_err("closed").kind(), io::ErrorKind::NotFound);
        assert!(!files.files.is_empty(), "a missing file closes no other");
    }

    #[test]
    fn running_out_of_descriptors_closes_other_files() {
        let env = SimEnv::new(1);
        let files = OpenFiles::new(4);
        files.get(1, || file(&env, 1)).expect("opens");
        let attempts = Cell::new(0);
        let opened = files.get(2, || {
            attempts.set(attempts.get() + 1);
            if files.files.is_empty() {
                file(&env, 2)
            } else {
                Err(io::Error::from_raw_os_error(24))
            }
        });
        opened.expect("a descriptor is free now");
        assert_eq!(attempts.get(), 2);
    }
}
