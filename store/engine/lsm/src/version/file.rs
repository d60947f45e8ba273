//! Table files as referenced by versions.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use tinykv_sync::atomic::{AtomicBool, Ordering};

use tinykv_env::Env;
use tinykv_sync::Mutex;

use crate::cache::BlockCache;
use crate::changes::Changes;
use crate::damage::DamageCell;
use crate::garbage::{SampleCell, State};
use crate::key;
use crate::range::KeyRange;
use crate::table::{Properties, ReadPolicy, Table, TableIter, TableSource, TableSummary};
use crate::values::ValueUse;
use crate::{LsmError, LsmOptions};

/// A table is small if it is below `1 / SMALL_TABLE_DIVISOR` of the full table size.
const SMALL_TABLE_DIVISOR: u64 = 64;

/// The number of value files to which a table may refer before its values count as scattered. Each use
/// takes memory and space in the MANIFEST.
const USES_MAX: u64 = 128;

/// Returns the path of the table with this file number.
pub(crate) fn table_path(dir: &Path, number: u64) -> PathBuf {
    dir.join(format!("{number:08}.sst"))
}

/// A table's metadata, as recorded in the MANIFEST.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FileMeta {
    pub(crate) number: u64,
    /// Size on disk, in bytes.
    pub(crate) size: u64,
    /// The checksum of the table's footer, which detects a file that was replaced by another.
    pub(crate) tag: u32,
    /// The range that contains all keys and range tombstones.
    pub(crate) range: KeyRange,
    pub(crate) smallest_sequence: u64,
    pub(crate) largest_sequence: u64,
    /// The sequence number of all entries, if the table was ingested.
    pub(crate) sequence: Option<u64>,
    pub(crate) entries: u64,
    pub(crate) deletes: u64,
    pub(crate) range_tombstones: u64,
    /// Bytes of user keys and values.
    pub(crate) raw_bytes: u64,
    /// The value files to which the table refers, by ascending number.
    pub(crate) values: Arc<[ValueUse]>,
}

impl FileMeta {
    /// Creates the metadata of a newly written table.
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
            values: Arc::default(),
        }
    }

    /// Marks the table as ingested, assigning `sequence` to all its entries.
    pub(crate) fn ingested(self, sequence: u64) -> FileMeta {
        FileMeta {
            sequence: Some(sequence),
            smallest_sequence: sequence,
            largest_sequence: sequence,
            ..self
        }
    }

    pub(crate) fn has_mostly_deletes(&self) -> bool {
        self.deletes * 2 > self.entries
    }

    /// Returns whether the table has range tombstones or mostly deletes.
    pub(crate) fn is_deleting(&self) -> bool {
        self.range_tombstones > 0 || self.has_mostly_deletes()
    }

    /// Returns whether the table is small enough that it should be merged with its neighbours.
    pub(crate) fn is_small(&self, options: &LsmOptions) -> bool {
        self.raw_bytes < options.table_bytes_max / SMALL_TABLE_DIVISOR
    }
}

/// Resources shared by all tables of a tree.
#[derive(Debug)]
pub(crate) struct FileContext {
    pub(crate) env: Arc<dyn Env>,
    pub(crate) dir: PathBuf,
    pub(crate) cache: Arc<BlockCache>,
    pub(crate) obsolete_files: ObsoleteFiles,
    pub(crate) changes: Changes,
}

/// The queue of unreferenced files waiting to be removed.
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

/// A table referenced by at least one version. It is opened on first use.
#[derive(Debug)]
pub(crate) struct TableFile {
    meta: FileMeta,
    context: Arc<FileContext>,
    table: OnceLock<Arc<Table>>,
    /// Set once the edit that removes the table is durable. Dropping the last reference then queues
    /// the file for removal.
    obsolete: AtomicBool,
    /// The files of [`FileMeta::values`].
    pub(crate) values: Vec<Arc<TableFile>>,
    weight: u64,
    /// Whether this is a value file whose garbage is being collected.
    pub(crate) is_collected: std::sync::atomic::AtomicBool,
    pub(crate) samples: SampleCell,
    pub(crate) damage: DamageCell,
    /// Whether the deletes justify a compaction. Set by [`crate::compaction::prepare`].
    pub(crate) frees_enough: OnceLock<bool>,
}

impl TableFile {
    pub(crate) fn new(meta: FileMeta, context: &Arc<FileContext>) -> Arc<TableFile> {
        TableFile::with_values(meta, Vec::new(), context)
    }

    /// Creates the handle of a value file. Its metadata has no range and no counts.
    pub(crate) fn for_values(used: &ValueUse, context: &Arc<FileContext>) -> Arc<TableFile> {
        TableFile::new(
            FileMeta::from_parts(used.number, used.size, used.tag, &Properties::default()),
            context,
        )
    }

    pub(crate) fn with_values(
        meta: FileMeta,
        values: Vec<Arc<TableFile>>,
        context: &Arc<FileContext>,
    ) -> Arc<TableFile> {
        Arc::new(TableFile {
            weight: meta
                .values
                .iter()
                .map(|it| it.used_bytes)
                .fold(meta.size, u64::saturating_add),
            values,
            is_collected: false.into(),
            meta,
            context: context.clone(),
            table: OnceLock::new(),
            obsolete: AtomicBool::new(false),
            samples: SampleCell::default(),
            damage: DamageCell::default(),
            frees_enough: OnceLock::new(),
        })
    }

    pub(crate) fn meta(&self) -> &FileMeta {
        &self.meta
    }

    /// Returns the size on disk, including that of the values to which the table refers.
    pub(crate) fn weight(&self) -> u64 {
        self.weight
    }

    /// Returns the table and the value files that were written with it.
    pub(crate) fn own_files(&self) -> impl Iterator<Item = &FileMeta> {
        let values = self
            .values
            .iter()
            .map(|it| it.meta())
            .filter(|it| it.number > self.meta.number);
        values.chain([&self.meta])
    }

    /// Returns whether the table's values in its value file `at` should be stored with their neighbours:
    /// the file is small, or it is one of too many that hold a small part each.
    pub(crate) fn has_scattered_values(&self, at: usize, options: &LsmOptions) -> bool {
        let uses = &self.meta.values;
        uses[at].size < options.table_bytes_max / SMALL_TABLE_DIVISOR
            || uses.len() as u64 > USES_MAX && uses[at].used_bytes < self.weight / USES_MAX
    }

    /// Returns the size of the table's values in files that are being collected.
    pub(crate) fn collected_bytes(&self) -> u64 {
        let uses = self.meta.values.iter().zip(&self.values);
        uses.filter(|(_, it)| it.is_collected.load(Ordering::Relaxed))
            .map(|(it, _)| it.used_bytes)
            .sum()
    }

    pub(crate) fn path(&self) -> PathBuf {
        table_path(&self.context.dir, self.meta.number)
    }

    /// Returns the table if it is already open.
    pub(crate) fn table_if_open(&self) -> Option<&Arc<Table>> {
        self.table.get()
    }

    /// Returns the table, opening it if necessary.
    pub(crate) fn table(&self) -> Result<Arc<Table>, LsmError> {
        if let Some(table) = self.table.get() {
            return Ok(table.clone());
        }
        let table = self.open()?;
        // Two readers may open the table concurrently, and either handle works.
        Ok(self.table.get_or_init(|| table).clone())
    }

    /// Like [`TableFile::table`], but fails if `fetch` forbids the wait for opening it.
    pub(crate) fn table_for(&self, fetch: ReadPolicy) -> Result<Arc<Table>, LsmError> {
        if fetch.may_wait() {
            self.table()
        } else {
            self.table.get().cloned().ok_or_else(LsmError::would_block)
        }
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
        let table = Table::open(&self.context.env, source, &self.context.cache);
        if table.as_ref().is_err_and(LsmError::is_damage) {
            self.context.cache.suspects.lock().insert(self.meta.number);
        }
        table.map(Arc::new)
    }

    /// Returns the most that a merge with other tables writes for this one. A merge keeps the garbage that
    /// only tables outside it hide.
    pub(crate) fn merged_bytes(&self) -> u64 {
        self.meta.size + self.collected_bytes()
    }

    /// Returns the approximate number of bytes that a rewrite of this table alone writes.
    pub(crate) fn live_bytes(&self) -> u64 {
        // A large share of dead values may be a small share of the table's own bytes.
        let garbage = self
            .bytes_in(&[State::Garbage])
            .saturating_sub(self.weight - self.meta.size);
        self.meta.size.saturating_sub(garbage) + self.collected_bytes()
    }

    /// Returns the approximate size of the entries that are known to be in one of these states.
    pub(crate) fn bytes_in(&self, states: &[State]) -> u64 {
        (self.weight as f64 * self.samples.share(states)) as u64
    }

    /// Returns the share of the table in these states. A table of an earlier release may be far larger
    /// than a new one, and is measured against a new one, because rewriting it costs no more.
    pub(crate) fn share_in(&self, states: &[State], options: &LsmOptions) -> f64 {
        let tables = (self.weight / options.table_weight_max()).max(1);
        self.samples.share(states) * tables as f64
    }

    /// Returns whether damage was ever confirmed in any table of this table's tree.
    pub(crate) fn is_tree_damaged(&self) -> bool {
        self.context.cache.was_damaged()
    }

    pub(crate) fn is_obsolete(&self) -> bool {
        self.obsolete.load(Ordering::Acquire)
    }

    /// Marks the file for removal when the last version that references it is dropped.
    pub(crate) fn mark_obsolete(&self) {
        self.obsolete.store(true, Ordering::Release);
    }
}

impl Drop for TableFile {
    fn drop(&mut self) {
        if self.is_obsolete() {
            self.context.obsolete_files.push(self.path());
            self.context.changes.note();
        }
    }
}

/// Returns whether any of the tables has a key or a range tombstone in the range. May read one
/// block of each.
pub(crate) fn any_has_data_in<'a>(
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
        let mut keys = TableIter::new(Arc::clone(&table), ReadPolicy::Read);
        keys.seek(&key::encode_seek(&range.start, key::SEQUENCE_MAX))?;
        if keys.valid() && range.contains(key::user_key(keys.key()))
            || deleted.any(|it| it.overlaps(range))
        {
            return Ok(true);
        }
    }
    Ok(false)
}
