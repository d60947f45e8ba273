//! Point-in-time views of the tree.
//!
//! A snapshot consists of a set of memtables and tables (a [`SuperVersion`]) and a sequence number.
//! Only the active memtable of a super version changes, and the sequence number hides its newer
//! entries. A snapshot holds its own references to its files, so the tree does not need to track
//! snapshots.

mod export;
mod lookup;
mod narrow;
mod stamps;

use std::sync::Arc;

use tinykv_sync::atomic::AtomicU64;

use crate::LsmError;
use crate::damage::SkippedGaps;
use crate::iter::{Iter, LevelIter, Merge, Source};
use crate::key::Sequence;
use crate::memtable::Memtable;
use crate::range::KeyRange;
use crate::salvage::Losses;
use crate::sweep::Sweeps;
use crate::table::ReadPolicy;
use crate::tombstone::Fragments;
use crate::version::{Level, TableFile, Version, positions_in};

pub use export::{Export, ExportedChange, ExportedTable};
pub use lookup::Cached;

/// Selects the tables whose keys an iterator reads.
type TableFilter<'a> = dyn Fn(&TableFile) -> Result<bool, LsmError> + 'a;

/// All memtables and tables that a read consults.
#[derive(Debug)]
pub(crate) struct SuperVersion {
    /// The memtable that receives writes.
    pub(crate) active: Arc<Memtable>,
    /// The immutable memtables, newest first.
    pub(crate) immutables: Vec<Arc<Memtable>>,
    pub(crate) version: Arc<Version>,
    /// Readers see everything up to this sequence number, even if the visible sequence is lower.
    /// Ingested tables are added to the version before their sequence number is published.
    pub(crate) floor: u64,
    /// The sweep state, shared by all super versions of a tree.
    pub(crate) sweeps: Arc<Sweeps>,
    /// The highest sequence number of a write that may have left no record: a delete, a range delete
    /// or a filtered value. It rises before the record goes, and all super versions of a tree share it.
    pub(crate) dropped: Arc<AtomicU64>,
}

impl SuperVersion {
    /// Returns the oldest sequence number in any memtable, or `u64::MAX` if there is none.
    pub(crate) fn oldest_unflushed_sequence(&self) -> u64 {
        self.memtables()
            .map(|it| it.first_sequence())
            .fold(u64::MAX, u64::min)
    }

    /// Returns all memtables, newest first.
    pub(crate) fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        std::iter::once(&self.active).chain(&self.immutables)
    }

    /// Returns a copy that contains only the tables.
    pub(crate) fn without_memtables(&self) -> SuperVersion {
        SuperVersion {
            active: Arc::new(Memtable::new(0)),
            immutables: Vec::new(),
            version: Arc::clone(&self.version),
            floor: self.floor,
            sweeps: Arc::clone(&self.sweeps),
            dropped: Arc::clone(&self.dropped),
        }
    }
}

/// A point-in-time view of the tree. It keeps its memtables and tables alive, so it should not be
/// held for hours.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub(crate) state: Arc<SuperVersion>,
    sequence: u64,
    /// See [`Snapshot::stamp`]. At most `sequence`.
    stamp: u64,
}

impl Snapshot {
    /// Creates a snapshot. `visible` must be read after `state`, so that the state's entries up to
    /// it are fully inserted. `state` must have all writes up to `stamp`.
    pub(crate) fn new(state: Arc<SuperVersion>, stamp: u64, visible: u64) -> Snapshot {
        Snapshot {
            sequence: visible.max(state.floor),
            stamp,
            state,
        }
    }

    /// Returns the sequence number above which the snapshot sees no write.
    pub fn sequence(&self) -> Sequence {
        Sequence(self.sequence)
    }

    /// Returns an iterator over the keys that consist of `prefix` and exactly `suffix_bytes` more
    /// bytes, such as all versions of one logical key. With
    /// [`FilterKind::Prefix`](crate::FilterKind::Prefix) and a rule that strips the same suffix, it
    /// reads only the tables that may contain such keys.
    ///
    /// # Errors
    /// Same as [`Snapshot::iter`].
    pub fn iter_versions(&self, prefix: &[u8], suffix_bytes: usize) -> Result<Iter, LsmError> {
        let mut upper = prefix.to_vec();
        upper.resize(prefix.len() + suffix_bytes, 0xff);
        upper.push(0);
        let iter = self.iter_where(
            prefix,
            &upper,
            ReadPolicy::Read,
            None,
            Some(&|file| Ok(file.table()?.may_contain_versions(prefix, suffix_bytes))),
        )?;
        Ok(iter.with_key_len(prefix.len() + suffix_bytes))
    }

    /// Returns an iterator over `lower..upper`, positioned before the first key. An empty `upper`
    /// means no upper bound.
    ///
    /// # Errors
    /// Fails if a table with range tombstones cannot be read. This call reads those tables
    /// immediately.
    pub fn iter(&self, lower: &[u8], upper: &[u8]) -> Result<Iter, LsmError> {
        self.iter_where(lower, upper, ReadPolicy::Read, None, None)
    }

    /// Like [`Snapshot::iter`], but reads only what [`Snapshot::try_get`] would, and at most about
    /// 256 KiB of values or 2,000 entries.
    ///
    /// # Errors
    ///
    /// This call and the iterator fail with [`LsmError::is_would_block`] if they would need more.
    pub fn try_iter(&self, lower: &[u8], upper: &[u8]) -> Result<Iter, LsmError> {
        self.iter_where(lower, upper, ReadPolicy::NoWait, None, None)
    }

    /// Like [`Snapshot::iter`], but adds no blocks to the cache. Use it for background scans, whose
    /// blocks are unlikely to be read again.
    ///
    /// # Errors
    /// Same as [`Snapshot::iter`].
    pub fn iter_once(&self, lower: &[u8], upper: &[u8]) -> Result<Iter, LsmError> {
        self.iter_where(lower, upper, ReadPolicy::ReadOnce, None, None)
    }

    /// Returns a forward-only iterator over `lower..upper` of a damaged tree. It records unreadable
    /// data in `losses` and skips it, along with any versions that the lost data may have replaced.
    ///
    /// # Errors
    /// Fails only for reasons unrelated to the contents of a table.
    pub fn salvage(&self, lower: &[u8], upper: &[u8], losses: &Losses) -> Result<Iter, LsmError> {
        self.iter_where(lower, upper, ReadPolicy::Read, Some(losses), None)
    }

    fn merge_tombstones(&self, parts: &[Arc<Fragments>], lower: &[u8], upper: &[u8]) -> Fragments {
        let upper = (!upper.is_empty()).then_some(upper);
        let parts = parts
            .iter()
            .filter(|it| !it.is_empty())
            .map(|it| it.clip(Some(lower), upper));
        Fragments::merge(&Vec::from_iter(parts), self.sequence)
    }

    /// Returns an iterator that skips the keys of tables for which `wanted` is false.
    fn iter_where(
        &self,
        lower: &[u8],
        upper: &[u8],
        fetch: ReadPolicy,
        losses: Option<&Losses>,
        wanted: Option<&TableFilter<'_>>,
    ) -> Result<Iter, LsmError> {
        let mut sources = Vec::new();
        let mut skipped = SkippedGaps::default();
        let level_iter =
            |files| Source::Level(LevelIter::new(files, fetch).salvaging(losses.cloned()));
        let mut tombstones: Vec<Arc<Fragments>> = Vec::new();
        for memtable in self.state.memtables() {
            sources.push(Source::Memtable(memtable.iter()));
            let tables = memtable
                .tables()
                .into_iter()
                .filter(|it| in_bounds(it.range(), lower, upper));
            sources.extend(tables.map(|it| it.source(fetch)));
            tombstones.push(memtable.fragments());
        }
        for (
            level,
            Level {
                files, deleting, ..
            },
        ) in self.state.version.summaries().iter().enumerate()
        {
            let Some(first) = files.first() else { continue };
            let positions = if level == 0 {
                0..files.len()
            } else {
                positions_in(files, lower, upper)
            };
            // An ordinary scan visits only the tables that it reaches, however far its bounds are apart.
            if level > 0 && wanted.is_none() && losses.is_none() && !first.is_tree_damaged() {
                for file in deleting[positions_in(deleting, lower, upper)]
                    .iter()
                    .filter(|it| it.meta().range_tombstones > 0)
                {
                    tombstones.push(file.table_for(fetch)?.tombstones().clone());
                }
                sources.push(Source::Level(LevelIter::over(
                    Arc::clone(files),
                    positions,
                    fetch,
                )));
                continue;
            }
            let mut inside: Vec<Arc<TableFile>> = Vec::new();
            for file in &files[positions] {
                if !in_bounds(&file.meta().range, lower, upper) {
                    continue;
                }
                if let Some(gaps) = file.damage.gaps() {
                    if !fetch.may_wait() {
                        return Err(LsmError::would_block());
                    }
                    let is_needed = self.gap_filter(file, lower, upper);
                    skipped.add(file, gaps.iter().filter(|gap| !is_needed(gap)));
                    if skipped.has_table(file) {
                        continue;
                    }
                }
                // A table's range tombstones apply even if its keys are skipped.
                if file.meta().range_tombstones > 0 {
                    match file.table_for(fetch) {
                        Ok(table) => tombstones.push(table.tombstones().clone()),
                        Err(error) => match losses.and_then(|losses| losses.record(file, &error)) {
                            Some(_) => continue,
                            None => return Err(error),
                        },
                    }
                }
                if wanted.map_or(Ok(true), |it| it(file))? {
                    inside.push(file.clone());
                }
            }
            if level == 0 {
                sources.extend(inside.into_iter().map(|file| level_iter(vec![file])));
            } else if !inside.is_empty() {
                sources.push(level_iter(inside));
            }
        }
        skipped.apply_to(&mut sources);
        let merged = self.merge_tombstones(&tombstones, lower, upper);
        Ok(Iter::new(
            self.clone(),
            Merge::new(sources),
            merged,
            lower,
            upper,
            fetch,
        )
        .salvaging(losses.cloned()))
    }
}

pub(crate) fn in_bounds(range: &KeyRange, lower: &[u8], upper: &[u8]) -> bool {
    !range.ends_before(lower) && (upper.is_empty() || range.start.as_ref() < upper)
}
