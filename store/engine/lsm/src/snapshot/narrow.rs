//! Snapshots that are held for long, and the disk space that they cost.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Snapshot, SuperVersion};
use crate::version::Version;

impl Snapshot {
    /// Returns a snapshot that keeps only the tables that overlap `ranges`, each a pair of `lower`
    /// and `upper` as in [`Snapshot::iter`]. Within them it reads the same as this one. It must not
    /// be read outside them, where it may miss keys and deletes.
    pub fn narrowed<K: AsRef<[u8]>>(&self, ranges: &[(K, K)]) -> Snapshot {
        let state = &self.state;
        let overlapping = ranges
            .iter()
            .flat_map(|(lower, upper)| state.version.files_in(lower.as_ref(), upper.as_ref()));
        let by_number = BTreeMap::from_iter(overlapping.map(|it| (it.1.meta().number, it)));
        let files = by_number
            .into_values()
            .map(|(level, file)| (level, Arc::clone(file)));
        let version = Version::from_files(state.version.level_count(), &Vec::from_iter(files))
            .expect("a part of a sorted level is sorted");
        let state = SuperVersion {
            active: Arc::clone(&state.active),
            immutables: state.immutables.clone(),
            version: Arc::new(version),
            floor: state.floor,
            sweeps: Arc::clone(&state.sweeps),
            dropped: Arc::clone(&state.dropped),
        };
        Snapshot {
            state: Arc::new(state),
            sequence: self.sequence,
            stamp: self.stamp,
        }
    }

    /// Returns the files that the tree has replaced but this snapshot keeps on disk: their sizes in
    /// bytes, by file number.
    pub fn pinned_files(&self) -> BTreeMap<u64, u64> {
        let pinned = self.state.version.all_files().filter(|it| it.is_obsolete());
        pinned
            .map(|it| (it.meta().number, it.meta().size))
            .collect()
    }
}
