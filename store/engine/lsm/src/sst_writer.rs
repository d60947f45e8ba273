//! Writes tables outside a tree for a later [`Ingest`](crate::Ingest), as Raft snapshots and bulk
//! loads do.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tinykv_env::Env;

use crate::key::{self, Kind};
use crate::table::{TableSettings, TableWriter};
use crate::tombstone::Fragments;
use crate::{LsmError, LsmOptions};

/// A writer of a table outside a tree. Dropping an unfinished writer leaves its file on disk.
#[derive(Debug)]
pub struct SstWriter {
    env: Arc<dyn Env>,
    path: PathBuf,
    writer: TableWriter,
    entries: u64,
}

/// A summary of a finished table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SstSummary {
    /// Size on disk, in bytes.
    pub bytes: u64,
    /// The number of keys.
    pub entries: u64,
    /// The first key.
    pub smallest: Bytes,
    /// The last key.
    pub largest: Bytes,
}

impl SstWriter {
    /// Creates a new table file.
    ///
    /// # Errors
    /// Fails with `AlreadyExists` if the file exists.
    pub fn create(
        env: &Arc<dyn Env>,
        path: &Path,
        options: &LsmOptions,
    ) -> Result<SstWriter, LsmError> {
        options.validate()?;
        let settings = TableSettings::new(options, true);
        Ok(SstWriter {
            env: env.clone(),
            path: path.to_owned(),
            writer: TableWriter::create(env, path, settings, true)?,
            entries: 0,
        })
    }

    /// Appends a key and its value. Keys must be added in strictly ascending order.
    ///
    /// # Errors
    /// Returns `InvalidInput` if the key is out of order, or if the key or value is too long.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), LsmError> {
        add_external(&mut self.writer, key, value)?;
        self.entries += 1;
        Ok(())
    }

    /// Returns the approximate size of the file so far, in bytes.
    pub fn bytes(&self) -> u64 {
        self.writer.size()
    }

    /// Completes the table, and syncs the file and its directory. If nothing was added, removes the
    /// file and returns `None`.
    ///
    /// # Errors
    /// A failed sync is fatal.
    pub fn finish(self) -> Result<Option<SstSummary>, LsmError> {
        if self.entries == 0 {
            self.env.remove_file(&self.path)?;
            return Ok(None);
        }
        let summary = self.writer.finish(&Fragments::default())?;
        if let Some(dir) = self.path.parent() {
            self.env.sync_dir(dir).map_err(LsmError::from_sync)?;
        }
        Ok(Some(SstSummary {
            bytes: summary.size,
            entries: summary.properties.entries,
            smallest: summary.properties.smallest,
            largest: summary.properties.largest,
        }))
    }
}

/// Adds a key and its value to a table that is written outside a tree.
pub(crate) fn add_external(
    writer: &mut TableWriter,
    key: &[u8],
    value: &[u8],
) -> Result<(), LsmError> {
    if !writer.last_key().is_empty() && key <= key::user_key(writer.last_key()) {
        return Err(LsmError::invalid("keys of a table must be ascending"));
    }
    key::check_lengths(key.len(), value.len())?;
    writer.add(&key::encode(key, 0, Kind::Put), value)
}
