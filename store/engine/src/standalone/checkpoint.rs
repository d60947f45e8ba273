//! Checkpoints: copies of a running store.

use std::io;
use std::path::{Path, PathBuf};

use tinykv_env::create_dir_durably;
use tinykv_wal::{Batch, Wal};

use super::commit::Log;
use super::{Inner, LOCAL_GROUP, birth_record};
use crate::EngineError;

impl Inner {
    /// See [`super::Standalone::checkpoint`]. The copy is built next to `dir` and then renamed, so
    /// a crash leaves at most a directory named `….partial`.
    pub(super) fn checkpoint(&self, dir: &Path) -> Result<(), EngineError> {
        // Strip any trailing slash, which would put the partial copy inside `dir`.
        let dir: &Path = &dir.components().collect::<PathBuf>();
        if dir.file_name().is_none() {
            return Err(EngineError::InvalidInput(format!(
                "the path `{}` does not end with a name for the copy",
                dir.display()
            )));
        }
        if self.env.exists(dir)? {
            return Err(EngineError::from(io::Error::new(
                io::ErrorKind::AlreadyExists,
                format!("{}: exists already", dir.display()),
            )));
        }
        self.committer.with_log(|log| self.copy_to(log, dir))
    }

    /// Copies the store to `dir`. The caller holds the log, so there are no concurrent writes.
    fn copy_to(&self, log: &mut Log, dir: &Path) -> Result<(), EngineError> {
        let mut name = dir.as_os_str().to_owned();
        name.push(".partial");
        let partial = Path::new(&name);
        create_dir_durably(&*self.env, partial)?;
        // The copy's tables may contain only entries that are durable in this store's log
        // (invariant 6).
        log.wal.sync()?;
        self.engine.lsm().checkpoint(&partial.join("lsm"))?;
        let options = self.options.engine.wal.clone();
        let (mut wal, _) = Wal::open(self.env.clone(), &partial.join("wal"), options)?;
        wal.append(&Batch::from(vec![birth_record(
            self.engine.applied(LOCAL_GROUP),
        )]))?;
        wal.sync()?;
        drop(wal);
        self.env.sync_dir(partial)?;
        self.env.rename(partial, dir)?;
        if let Some(parent) = dir.parent() {
            self.env.sync_dir(parent)?;
        }
        Ok(())
    }
}
