//! Offsets the wall clock of processes with libfaketime.

use std::io;
use std::path::{Path, PathBuf};

use crate::tool::is_alive;

/// A wall clock whose offset is in a file. Drop it after the processes that use it.
#[derive(Debug)]
pub struct FakeClock {
    library: PathBuf,
    file: PathBuf,
}

impl FakeClock {
    /// Returns the reason why this machine cannot fake a clock.
    pub fn missing_requirement() -> Option<String> {
        library().err().map(|it| it.to_string())
    }

    /// Creates a clock that shows the right time.
    ///
    /// # Errors
    /// libfaketime is not installed, or `file` cannot be written.
    pub fn new(file: PathBuf) -> io::Result<FakeClock> {
        let clock = FakeClock {
            library: library()?,
            file,
        };
        clock.set(0)?;
        Ok(clock)
    }

    /// Changes the offset. Processes read it once a second.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn set(&self, seconds_ahead: i64) -> io::Result<()> {
        // The rename is atomic, so a process never reads a partial file.
        let new = self.file.with_extension("new");
        std::fs::write(&new, format!("{seconds_ahead:+}"))?;
        std::fs::rename(&new, &self.file)
    }

    /// Returns the environment variables that make a process use this clock.
    pub fn environment(&self) -> Vec<(String, String)> {
        [
            ("LD_PRELOAD", self.library.display().to_string()),
            ("FAKETIME_TIMESTAMP_FILE", self.file.display().to_string()),
            ("FAKETIME_CACHE_DURATION", "1".to_owned()),
            // Monotonic clocks are controlled by the process's time namespace instead.
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("DONT_FAKE_MONOTONIC", "1".to_owned()),
            ("NO_FAKE_STAT", "1".to_owned()),
        ]
        .map(|(name, value)| (name.to_owned(), value))
        .to_vec()
    }
}

impl Drop for FakeClock {
    /// Removes the shared memory that libfaketime has left behind for killed processes.
    fn drop(&mut self) {
        let left = std::fs::read_dir("/dev/shm")
            .into_iter()
            .flatten()
            .flatten();
        for entry in left {
            let name = entry.file_name().to_string_lossy().into_owned();
            let owner = name
                .strip_prefix("faketime_shm_")
                .or_else(|| name.strip_prefix("sem.faketime_sem_"))
                .and_then(|id| id.parse().ok());
            if owner.is_some_and(|owner| !is_alive(owner)) {
                // If this fails, the next run retries.
                let _ = std::fs::remove_file(entry.path());
            }
        }
    }
}

fn library() -> io::Result<PathBuf> {
    let roots = ["/usr/lib", "/usr/local/lib", "/usr/lib64"].map(Path::new);
    let below = roots
        .iter()
        .flat_map(|root| std::fs::read_dir(root).into_iter().flatten().flatten())
        .map(|entry| entry.path());
    roots
        .iter()
        .map(|root| root.to_path_buf())
        .chain(below)
        .map(|dir| dir.join("faketime/libfaketimeMT.so.1"))
        .find(|library| library.is_file())
        .ok_or_else(|| io::Error::other("libfaketime is not installed (Debian: libfaketime)"))
}
