//! A table as a version names it.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use tinykv_sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tinykv_env::Env;
use tinykv_sync::Mutex;

use crate::cache::BlockCache;
use crate::changes::Changes;
use crate::key;
use crate::range::KeyRange;
use crate::table::{Fetch, Properties, Table, TableIter, TableSource, TableSummary};
use crate::{LsmError, LsmOptions};

/// A table is small below one part in so many of a full one.
const SMALL_PARTS: u64 = 64;

/// Where the table of this number stands.
pub(crate) fn table_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:08}.sst"))
}

/// What the MANIFEST records about a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileMeta {
    pub(crate) number: u64,
    /// Size on disk.
    pub(crate) size: u64,
    /// The checksum of its footer: a file that was swapped for another is found out.
    pub(crate) tag: u32,
    /// All keys and range tombstones lie inside.
    pub(crate) range: KeyRange,
    pub(crate) smallest_sequence: u64,
    pub(crate) largest_sequence: u64,
    /// The sequence of every entry, for a table taken in from outside.
    pub(crate) sequence: Option<u64>,
    pub(crate) entries: u64,
    pub(crate) deletes: u64,
    pub(crate) range_tombstones: u64,
    /// Bytes of user keys and values.
    pub(crate) raw_bytes: u64,
}

impl FileMeta {
    /// The record of a table just written.
    pub(crate) fn new(number: u64, summary: &TableSummary) -> FileMeta {
        FileMeta::from_parts(number, summary.size, summary.tag, &summary.properties)
    }

    pub(crate) fn from_parts(
        number: u64,
        size: u64,
        tag: u32,
        properties: &Properties,
    ) -> FileMeta {
        FileMeta {
            number,
            size,
            tag,
            range: KeyRange {
                start: properties.smallest.clone(),
                end: properties.largest.clone(),
                end_excluded: properties.largest_excluded,
            },
            smallest_sequence: properties.smallest_sequence,
            largest_sequence: properties.largest_sequence,
            sequence: None,
            entries: properties.entries,
            deletes: properties.deletes,
            range_tombstones: properties.range_tombstones,
            raw_bytes: properties.raw_bytes,
        }
    }

    /// The record of a table from outside, whose entries all get one sequence.
    pub(crate) fn ingested(self, sequence: u64) -> FileMeta {
        FileMeta {
            sequence: Some(sequence),
            smallest_sequence: sequence,
            largest_sequence: sequence,
            ..self
        }
    }

    /// Whether it is better merged with its neighbours than kept as a file.
    pub(crate) fn is_small(&self, options: &LsmOptions) -> bool {
        self.raw_bytes < options.table_bytes_max / SMALL_PARTS
    }
}

/// What every table of a tree needs.
#[derive(Debug)]
pub(crate) struct FileContext {
    pub(crate) env: Arc<dyn Env>,
    pub(crate) dir: PathBuf,
    pub(crate) cache: Arc<BlockCache>,
    pub(crate) obsolete_files: ObsoleteFiles,
    pub(crate) changes: Changes,
}

/// Files that no version names any more and that wait for their removal.
#[derive(Debug, Default)]
pub(crate) struct ObsoleteFiles {
    paths: Mutex<Vec<PathBuf>>,
}

impl ObsoleteFiles {
    pub(crate) fn is_empty(&self) -> bool {
        self.paths.lock().is_empty()
    }

    pub(crate) fn push(&self, path: PathBuf) {
        self.paths.lock().push(path);
    }

    pub(crate) fn take(&self) -> Vec<PathBuf> {
        std::mem::take(&mut *self.paths.lock())
    }
}

/// A table named by at least one version. Opened when first needed.
#[derive(Debug)]
pub(crate) struct TableFile {
    meta: FileMeta,
    context: Arc<FileContext>,
    table: OnceLock<Arc<Table>>,
    /// Set once the edit that removes it is durable; the last one to let go buries the file.
    obsolete: AtomicBool,
    /// About how many of its bytes range deletes of other tables cover, as far as anybody looked.
    covered_bytes: AtomicU64,
}

impl TableFile {
    pub(crate) fn new(meta: FileMeta, context: &Arc<FileContext>) -> Arc<TableFile> {
        Arc::new(TableFile {
            meta,
            context: context.clone(),
            table: OnceLock::new(),
            obsolete: AtomicBool::new(false),
            covered_bytes: AtomicU64::new(0),
        })
    }

    pub(crate) fn meta(&self) -> &FileMeta {
        &self.meta
    }

    pub(crate) fn path(&self) -> PathBuf {
        table_path(&self.context.dir, self.meta.number)
    }

    /// The table if it is open already.
    pub(crate) fn opened(&self) -> Option<&Arc<Table>> {
        self.table.get()
    }

    /// The table, opened if need be.
    pub(crate) fn table(&self) -> Result<Arc<Table>, LsmError> {
        if let Some(table) = self.table.get() {
            return Ok(table.clone());
        }
        let table = self.open()?;
        // Two readers may open it at once; either handle does.
        Ok(self.table.get_or_init(|| table).clone())
    }

    /// Opens and checks the table, whether it is open already or not.
    pub(crate) fn open(&self) -> Result<Arc<Table>, LsmError> {
        let source = TableSource {
            path: self.path(),
            number: self.meta.number,
            tag: Some(self.meta.tag),
            size: Some(self.meta.size),
            sequence: self.meta.sequence,
        };
        let table = Table::open(&self.context.env, source, &self.context.cache)?;
        Ok(Arc::new(table))
    }

    /// About how many bytes a compaction has to write anew.
    pub(crate) fn live_bytes(&self) -> u64 {
        let covered = self.covered_bytes.load(Ordering::Relaxed);
        self.meta.size.saturating_sub(covered)
    }

    pub(crate) fn set_covered_bytes(&self, bytes: u64) {
        self.covered_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Lets the file go with its last version.
    pub(crate) fn mark_obsolete(&self) {
        self.obsolete.store(true, Ordering::Release);
    }
}

impl Drop for TableFile {
    fn drop(&mut self) {
        if self.obsolete.load(Ordering::Acquire) {
            self.context.obsolete_files.push(self.path());
            self.context.changes.note();
        }
    }
}

/// Whether one of the tables has a key or a range tombstone in the range. May read a block of each.
pub(crate) fn any_touches<'a>(
    files: impl IntoIterator<Item = &'a Arc<TableFile>>,
    range: &KeyRange,
) -> Result<bool, LsmError> {
    for file in files
        .into_iter()
        .filter(|file| file.meta.range.overlaps(range))
    {
        let table = file.table()?;
        let mut deleted = table
            .tombstones()
            .iter()
            .map(|it| KeyRange::half_open(it.start.clone(), it.end.clone()));
        let mut keys = TableIter::new(Arc::clone(&table), Fetch::Read);
        keys.seek(&key::encode_seek(&range.start, key::SEQUENCE_MAX))?;
        if keys.valid() && range.contains(key::user(keys.key()))
            || deleted.any(|it| it.overlaps(range))
        {
            return Ok(true);
        }
    }
    Ok(false)
}
