//! Versions: the sets of tables that make up the tree at a point in time.
//!
//! A [`Version`] is immutable, and applying an edit creates the next one. Level 0 holds flushed and
//! ingested tables, newest first, whose ranges may overlap. In every lower level the tables are
//! sorted and disjoint (L6). A table stays on disk as long as any version, and therefore any
//! snapshot, references it.

mod edit;
mod file;
mod manifest;

pub(crate) use edit::VersionEdit;
pub(crate) use file::{
    FileContext, FileMeta, ObsoleteFiles, TableFile, any_has_data_in, table_path,
};
pub(crate) use manifest::CURRENT_TMP;
pub(crate) use manifest::{
    Manifest, ManifestState, RecoveredManifest, is_manifest_name, manifest_name, recover,
    write_fresh,
};

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};

use crate::codec::Malformed;
use crate::range::KeyRange;

/// An immutable set of tables, arranged in levels.
#[derive(Clone, Debug)]
pub(crate) struct Version {
    levels: Vec<Vec<Arc<TableFile>>>,
    /// The bytes waiting for compaction, cached on first use because every write needs them.
    pub(crate) debt_bytes: OnceLock<u64>,
}

impl Version {
    pub(crate) fn level_count(&self) -> usize {
        self.levels.len()
    }

    /// Returns the tables of a level, or an empty slice if the level does not exist.
    pub(crate) fn level(&self, level: usize) -> &[Arc<TableFile>] {
        self.levels.get(level).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn levels(&self) -> impl Iterator<Item = (usize, &[Arc<TableFile>])> {
        self.levels.iter().map(Vec::as_slice).enumerate()
    }

    pub(crate) fn files(&self) -> impl Iterator<Item = (usize, &Arc<TableFile>)> {
        self.levels()
            .flat_map(|(level, files)| files.iter().map(move |file| (level, file)))
    }

    pub(crate) fn level_bytes(&self, level: usize) -> u64 {
        self.level(level).iter().map(|file| file.meta().size).sum()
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
        let mut levels = self.levels.clone();
        for files in &mut levels {
            files.retain(|file| !removed.contains(&file.meta().number));
        }
        Version::from_files(levels, added).expect("edits keep levels sorted and disjoint")
    }

    /// Creates a version from `levels` and the `added` tables. Fails if tables in a sorted level
    /// overlap.
    pub(crate) fn from_files(
        mut levels: Vec<Vec<Arc<TableFile>>>,
        added: &[(usize, Arc<TableFile>)],
    ) -> Result<Version, Malformed> {
        let deepest = added.iter().map(|(level, _)| level + 1).max().unwrap_or(0);
        levels.resize(levels.len().max(deepest), Vec::new());
        for (level, files) in levels.iter_mut().enumerate() {
            let new = added.iter().filter(|(to, _)| *to == level);
            files.extend(new.map(|(_, file)| file.clone()));
            if level == 0 {
                files.sort_by_key(|f| Reverse((f.meta().largest_sequence, f.meta().number)));
                continue;
            }
            files.sort_by(|a, b| a.meta().range.start.cmp(&b.meta().range.start));
            let disjoint = |pair: &[Arc<TableFile>]| {
                let next = &pair[1].meta().range.start;
                pair[0].meta().range.ends_before(next)
            };
            if !files.windows(2).all(disjoint) {
                return Err(Malformed("tables of a sorted level overlap"));
            }
        }
        Ok(Version {
            levels,
            debt_bytes: OnceLock::new(),
        })
    }
}

#[cfg(test)]
mod tests;
