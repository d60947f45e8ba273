//! Versions: the sets of tables that make up the tree at a point in time.
//!
//! A [`Version`] is immutable, and applying an edit creates the next one. Level 0 holds flushed and
//! ingested tables, newest first, whose ranges may overlap. In every lower level the tables are
//! sorted and disjoint (L6). A table stays on disk as long as any version, and therefore any
//! snapshot, references it.

mod edit;
mod file;
mod level;
mod manifest;

pub(crate) use edit::VersionEdit;
pub(crate) use file::{
    FileContext, FileMeta, ObsoleteFiles, TableFile, any_has_data_in, table_path,
};
pub(crate) use level::{Level, positions_in};
pub(crate) use manifest::CURRENT_TMP;
pub(crate) use manifest::{
    Manifest, ManifestState, RecoveredManifest, is_manifest_name, manifest_name, recover,
    write_fresh,
};

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use crate::codec::Malformed;
use crate::range::KeyRange;
use crate::snapshot::in_bounds;

/// An immutable set of tables, arranged in levels.
#[derive(Clone, Debug, Default)]
pub(crate) struct Version {
    levels: Vec<Level>,
    /// The bytes waiting for compaction, cached on first use because every write needs them.
    pub(crate) debt_bytes: OnceLock<u64>,
    /// The bytes of the last level that level 0 rewrites if it goes straight there, or `None` if it
    /// should not. Set by [`crate::compaction::prepare`].
    pub(crate) append_cost: OnceLock<Option<u64>>,
}

impl Version {
    pub(crate) fn level_count(&self) -> usize {
        self.levels.len()
    }

    /// Returns the tables of a level, or an empty slice if the level does not exist.
    pub(crate) fn level(&self, level: usize) -> &[Arc<TableFile>] {
        self.levels.get(level).map_or(&[], |it| &it.files)
    }

    pub(crate) fn levels(&self) -> impl Iterator<Item = (usize, &[Arc<TableFile>])> {
        self.levels.iter().map(|it| &*it.files).enumerate()
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = (usize, &Arc<TableFile>)> {
        self.levels()
            .flat_map(|(level, files)| files.iter().map(move |file| (level, file)))
    }

    /// Returns the value files, and then the tables.
    pub(crate) fn all_files(&self) -> impl Iterator<Item = &Arc<TableFile>> {
        let tables = || self.files().map(|(_, it)| it);
        let values = BTreeMap::from_iter(
            tables()
                .flat_map(|it| &it.values)
                .map(|it| (it.meta().number, it)),
        );
        values.into_values().chain(tables())
    }

    /// Returns the positions of the runs of small tables in the last level.
    pub(crate) fn small_runs(&self) -> &[Range<usize>] {
        let runs = self.levels.last().and_then(|it| it.small_runs.get());
        runs.map_or(&[], Vec::as_slice)
    }

    pub(crate) fn summaries(&self) -> &[Level] {
        &self.levels
    }

    pub(crate) fn level_bytes(&self, level: usize) -> u64 {
        self.levels.get(level).map_or(0, |it| it.bytes)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.levels.iter().map(|it| it.bytes).sum()
    }

    /// Returns the tables that overlap `lower..upper`, with their levels. An empty `upper` means no
    /// upper bound.
    pub(crate) fn files_in(
        &self,
        lower: &[u8],
        upper: &[u8],
    ) -> impl Iterator<Item = (usize, &Arc<TableFile>)> {
        self.levels().flat_map(move |(level, files)| {
            let near = if level == 0 {
                files
            } else {
                &files[positions_in(files, lower, upper)]
            };
            near.iter()
                .filter(move |it| in_bounds(&it.meta().range, lower, upper))
                .map(move |it| (level, it))
        })
    }

    /// Returns the table with this metadata and its level, if it is part of the version.
    pub(crate) fn locate(&self, meta: &FileMeta) -> Option<(usize, &Arc<TableFile>)> {
        let sorted = (1..self.level_count())
            .filter_map(|level| Some((level, self.find(level, &meta.range.start)?)));
        self.level(0)
            .iter()
            .map(|it| (0, it))
            .chain(sorted)
            .find(|(_, it)| it.meta().number == meta.number)
    }

    /// Returns the tables of a sorted level that overlap the range, in key order.
    pub(crate) fn overlapping(&self, level: usize, range: &KeyRange) -> &[Arc<TableFile>] {
        assert!(level > 0, "level 0 is not sorted by key");
        let files = self.level(level);
        let first = files.partition_point(|f| f.meta().range.ends_before(&range.start));
        let last = files.partition_point(|f| !range.ends_before(&f.meta().range.start));
        files.get(first..last).unwrap_or(&[])
    }

    /// Returns the tables that overlap the range as sorted runs, newest first: one for each table of
    /// level 0, and one for each other level.
    pub(crate) fn runs<'a>(
        &'a self,
        range: &'a KeyRange,
    ) -> impl Iterator<Item = &'a [Arc<TableFile>]> {
        let newest = self
            .level(0)
            .iter()
            .filter(|it| it.meta().range.overlaps(range));
        let sorted = (1..self.level_count()).map(|level| self.overlapping(level, range));
        newest
            .map(std::slice::from_ref)
            .chain(sorted)
            .filter(|run| !run.is_empty())
    }

    /// Returns whether any table of the level overlaps the range.
    pub(crate) fn overlaps(&self, level: usize, range: &KeyRange) -> bool {
        if level == 0 {
            let mut files = self.level(0).iter();
            return files.any(|f| f.meta().range.overlaps(range));
        }
        !self.overlapping(level, range).is_empty()
    }

    /// Returns the table of a sorted level that may hold the key.
    pub(crate) fn find(&self, level: usize, user: &[u8]) -> Option<&Arc<TableFile>> {
        let files = self.level(level);
        let index = files.partition_point(|f| f.meta().range.ends_before(user));
        files
            .get(index)
            .filter(|f| f.meta().range.start.as_ref() <= user)
    }

    /// Returns the version that results from removing tables by number and adding others to their
    /// levels.
    pub(crate) fn apply(
        &self,
        removed: &BTreeSet<u64>,
        added: &[(usize, Arc<TableFile>)],
    ) -> Version {
        self.try_apply(removed, added)
            .expect("edits keep levels sorted and disjoint")
    }

    /// Creates a version with at least `levels` levels. Fails if tables in a sorted level overlap.
    pub(crate) fn from_files(
        levels: usize,
        files: &[(usize, Arc<TableFile>)],
    ) -> Result<Version, Malformed> {
        let count = files
            .iter()
            .map(|(level, _)| level + 1)
            .fold(levels, usize::max);
        Version {
            levels: vec![Level::default(); count],
            ..Version::default()
        }
        .try_apply(&BTreeSet::new(), files)
    }

    fn try_apply(
        &self,
        removed: &BTreeSet<u64>,
        added: &[(usize, Arc<TableFile>)],
    ) -> Result<Version, Malformed> {
        let (mut levels, mut left) = (self.levels.clone(), removed.len());
        for (number, level) in levels.iter_mut().enumerate() {
            let new = added
                .iter()
                .filter(|(to, _)| *to == number)
                .map(|(_, file)| file);
            let is_removed = |file: &&Arc<TableFile>| removed.contains(&file.meta().number);
            let gone = level.files.iter().filter(is_removed).take(left).count();
            left -= gone;
            if gone > 0 || new.clone().next().is_some() {
                let kept = level.files.iter().filter(|it| !is_removed(it));
                *level = Level::new(number, kept.chain(new).cloned().collect())?;
            }
        }
        Ok(Version {
            levels,
            ..Version::default()
        })
    }
}

#[cfg(test)]
mod tests;
