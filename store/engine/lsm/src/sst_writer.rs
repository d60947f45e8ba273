//! Writes tables outside a tree for a later [`Ingest`](crate::Ingest), as Raft snapshots and bulk
//! loads do.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tinykv_env::Env;

use crate::cache::BlockCache;
use crate::key::{self, Kind};
use crate::table::{Properties, Table, TableSettings, TableSource, TableWriter};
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

impl SstSummary {
    /// Reads the summary of a table's file, and verifies the checksums of all its blocks.
    pub fn read(env: &Arc<dyn Env>, path: &Path) -> Result<SstSummary, LsmError> {
        let source = TableSource {
            path: path.to_owned(),
            number: 0,
            tag: None,
            size: None,
            sequence: None,
        };
        let table = Table::open(env, source, &Arc::new(BlockCache::new(0, 0)))?;
        table.check()?;
        let Properties {
            entries,
            smallest,
            largest,
            ..
        } = table.properties().clone();
        Ok(SstSummary {
            bytes: table.size(),
            entries,
            smallest,
            largest,
        })
    }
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
        add_external(&mut self.writer, key, Some(value))?;
        self.entries += 1;
        Ok(())
    }

    /// Like [`SstWriter::add`], but removes the key from the copies of [`Lsm::ingest_over`](crate::Lsm::ingest_over).
    pub fn delete(&mut self, key: &[u8]) -> Result<(), LsmError> {
        add_external(&mut self.writer, key, None)?;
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

/// Adds a key and its value, or a delete, to a table that is written outside a tree.
pub(crate) fn add_external(
    writer: &mut TableWriter,
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<(), LsmError> {
    if !writer.last_key().is_empty() && key <= key::user_key(writer.last_key()) {
        return Err(LsmError::invalid("keys of a table must be ascending"));
    }
    let (kind, value) = value.map_or((Kind::Delete, &[][..]), |it| (Kind::Put, it));
    key::check_lengths(key.len(), value.len())?;
    writer.add(&key::encode(key, 0, kind), value)
}
