//! Storage for received snapshots: one subdirectory per handle under the data directory.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tinykv_env::{Env, FileHandle};
use tinykv_lsm::{LsmError, LsmOptions, SstSummary, SstWriter};
use tinykv_replica::{KeyRange, SnapshotHandle};

use super::chunk::{Item, Totals, split_item};

/// Size on disk at which a table is closed and the next one begun.
const TABLE_BYTES: u64 = 64 << 20;
/// The table that holds the region's state.
const STATE_TABLE: &str = "state.sst";

/// The start of the names of tables that were copied from the sender.
const COPY_PREFIX: &str = "copy-";

/// The directory of received snapshots. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SnapshotFiles {
    env: Arc<dyn Env>,
    dir: PathBuf,
    options: LsmOptions,
}

impl SnapshotFiles {
    /// Opens the directory and removes all snapshots that no unfinished installation refers to.
    pub(crate) fn open(
        env: Arc<dyn Env>,
        dir: PathBuf,
        options: LsmOptions,
        keep: &BTreeSet<SnapshotHandle>,
    ) -> io::Result<SnapshotFiles> {
        let files = SnapshotFiles { env, dir, options };
        files.env.create_dir_all(&files.dir)?;
        if let Some(parent) = files.dir.parent() {
            files.env.sync_dir(parent)?;
        }
        let keep: BTreeSet<String> = keep.iter().map(|handle| directory_name(*handle)).collect();
        for entry in files.env.list_dir(&files.dir)? {
            if !keep.contains(&entry.name) {
                files.remove(&files.dir.join(entry.name))?;
            }
        }
        Ok(files)
    }

    /// Creates the directory for a new snapshot and returns its writer.
    pub(super) fn begin(&self, ranges: Vec<KeyRange>) -> io::Result<SnapshotWriter> {
        let handle = SnapshotHandle(self.env.random_u64());
        let dir = self.dir.join(directory_name(handle));
        self.env.create_dir_all(&dir)?;
        self.env.sync_dir(&self.dir)?;
        Ok(SnapshotWriter {
            env: Arc::clone(&self.env),
            options: self.options.clone(),
            handle,
            dir,
            ranges,
            table: None,
            tables: 0,
            copy: None,
            copied: BTreeMap::new(),
            range: None,
            last_key: None,
            totals: Totals::default(),
        })
    }

    /// Adds a table with the region's state, the only pair that is not sent with the data. Returns
    /// the paths of the copied tables, and those of the others.
    pub(crate) fn complete(
        &self,
        handle: SnapshotHandle,
        key: &[u8],
        value: &[u8],
    ) -> Result<[Vec<PathBuf>; 2], LsmError> {
        let dir = self.dir.join(directory_name(handle));
        let state = dir.join(STATE_TABLE);
        if self.env.exists(&state)? {
            self.env.remove_file(&state)?;
        }
        let mut table = SstWriter::create(&self.env, &state, &self.options)?;
        table.add(key, value)?;
        table.finish()?;
        let entries = self.env.list_dir(&dir)?;
        let paths = |is_copy| {
            entries
                .iter()
                .filter(|it| it.name.starts_with(COPY_PREFIX) == is_copy)
                .map(|it| dir.join(&it.name))
                .collect()
        };
        Ok([true, false].map(paths))
    }

    /// Removes a snapshot, if it is still there.
    pub(crate) fn discard(&self, handle: SnapshotHandle) -> io::Result<()> {
        let dir = self.dir.join(directory_name(handle));
        if self.env.exists(&dir)? {
            self.remove(&dir)
        } else {
            Ok(())
        }
    }

    fn remove(&self, dir: &Path) -> io::Result<()> {
        for entry in self.env.list_dir(dir)? {
            self.env.remove_file(&dir.join(entry.name))?;
        }
        self.env.remove_dir(dir)
    }
}

/// A snapshot being received.
pub(super) struct SnapshotWriter {
    env: Arc<dyn Env>,
    options: LsmOptions,
    handle: SnapshotHandle,
    dir: PathBuf,
    ranges: Vec<KeyRange>,
    table: Option<SstWriter>,
    tables: u32,
    /// The file of the table that is being copied, and its length.
    copy: Option<(FileHandle, u64)>,
    /// The first and the last copied key of each range that has any.
    copied: BTreeMap<usize, [Bytes; 2]>,
    /// The index in `ranges` of the last key's range. A table holds keys of only one range, so that
    /// it does not span keys between the ranges, such as the region's state.
    /// The number of bounds of `copied` before the key also divides tables, since only the changes
    /// to copies must stay above the last level.
    range: Option<(usize, usize)>,
    last_key: Option<Bytes>,
    totals: Totals,
}

impl SnapshotWriter {
    pub(super) fn handle(&self) -> SnapshotHandle {
        self.handle
    }

    /// Adds the pairs of a chunk. The error is a message for the sender and the log.
    pub(super) fn add(&mut self, chunk: &[u8]) -> Result<(), String> {
        let mut rest = chunk;
        let mut pairs = 0;
        while !rest.is_empty() {
            let (item, after) = split_item(rest).ok_or("a chunk is malformed")?;
            match item {
                Item::Change(key, value) => self.add_pair(key, value)?,
                Item::Table([]) => self.close_copy()?,
                Item::Table(bytes) => self.extend_copy(bytes).map_err(|it| it.to_string())?,
            }
            pairs += 1;
            rest = after;
        }
        self.totals.add(chunk, pairs);
        Ok(())
    }

    /// Finishes the tables if the received totals match those of the sender.
    pub(super) fn finish(mut self, expected: Totals) -> Result<SnapshotHandle, String> {
        if self.totals != expected {
            return Err(format!(
                "the snapshot has {:?} instead of {expected:?}",
                self.totals
            ));
        }
        if self.copy.is_some() {
            return Err("a table of the snapshot is incomplete".to_owned());
        }
        self.close_table()?;
        Ok(self.handle)
    }

    fn extend_copy(&mut self, bytes: &[u8]) -> io::Result<()> {
        let (file, len) = match &mut self.copy {
            Some(copy) => copy,
            None => {
                let path = self
                    .dir
                    .join(format!("{COPY_PREFIX}{:06}.sst", self.tables));
                self.tables += 1;
                self.copy.insert((self.env.create(&path)?, 0))
            }
        };
        file.write_at(bytes, *len)?;
        *len += bytes.len() as u64;
        // A sync of the log waits for all earlier writes, so few may be pending.
        file.sync_data()
    }

    /// Checks a copied table's blocks and bounds.
    fn close_copy(&mut self) -> Result<(), String> {
        let (file, _) = self.copy.take().ok_or("a table of the snapshot is empty")?;
        let SstSummary {
            smallest, largest, ..
        } = SstSummary::read(&self.env, file.path()).map_err(|it| it.to_string())?;
        let range = self
            .ranges
            .iter()
            .position(|it| it.contains(&smallest) && it.contains(&largest));
        let range = range.ok_or("a table of a snapshot lies outside its region")?;
        match self.copied.get_mut(&range) {
            Some([_, last]) if smallest <= *last => {
                return Err("the tables of a snapshot do not ascend".to_owned());
            }
            Some([_, last]) => *last = largest,
            None => drop(self.copied.insert(range, [smallest, largest])),
        }
        self.env.sync_dir(&self.dir).map_err(|it| it.to_string())
    }

    fn add_pair(&mut self, key: &[u8], value: Option<&[u8]>) -> Result<(), String> {
        if self.last_key.as_ref().is_some_and(|last| key <= last) {
            return Err("the keys of a snapshot do not ascend".to_owned());
        }
        let inside = |range: &KeyRange| range.start <= key && key < range.end;
        let range = self.ranges.iter().position(inside).map(|at| {
            (
                at,
                self.copied.get(&at).map_or(0, |[first, last]| {
                    usize::from(*first <= key) + usize::from(*last < key)
                }),
            )
        });
        if range.is_none() {
            return Err("a key of a snapshot lies outside its region".to_owned());
        }
        let is_full = |table: &SstWriter| table.bytes() >= TABLE_BYTES;
        if range != self.range || self.table.as_ref().is_some_and(is_full) {
            self.close_table()?;
            self.range = range;
        }
        if self.table.is_none() {
            let path = self.dir.join(format!("{:06}.sst", self.tables));
            let table = SstWriter::create(&self.env, &path, &self.options);
            self.table = Some(table.map_err(|error| error.to_string())?);
            self.tables += 1;
        }
        let table = self.table.as_mut().expect("it was created above");
        let added = match value {
            Some(value) => table.add(key, value),
            None => table.delete(key),
        };
        added.map_err(|error| error.to_string())?;
        self.last_key = Some(Bytes::copy_from_slice(key));
        Ok(())
    }

    fn close_table(&mut self) -> Result<(), String> {
        if let Some(table) = self.table.take() {
            table.finish().map_err(|error| error.to_string())?;
        }
        Ok(())
    }
}

fn directory_name(handle: SnapshotHandle) -> String {
    format!("{:016x}", handle.0)
}

#[cfg(test)]
mod tests {
    use tinykv_env::OsEnv;
    use tinykv_lsm::{Ingest, Lsm};

    use super::super::chunk::ChunkBuilder;
    use super::*;

    fn range(start: &'static str, end: &'static str) -> KeyRange {
        KeyRange {
            start: Bytes::from_static(start.as_bytes()),
            end: Bytes::from_static(end.as_bytes()),
        }
    }

    #[test]
    fn a_copied_table_must_be_whole_and_inside_its_region() {
        let (env, options) = (tinykv_env::SimEnv::new(1).shared(), LsmOptions::default());
        let table = tinykv_lsm::TableImage::build(&options, 1, [("k1", "a"), ("k9", "b")])
            .expect("a table");
        let files = SnapshotFiles::open(env, "/snapshots".into(), options, &BTreeSet::new())
            .expect("a folder");
        let receive = |end, bytes: &[u8]| {
            let mut chunk = ChunkBuilder::default();
            for part in [&bytes[..10], &bytes[10..], &[]] {
                chunk.add(Item::Table(part));
            }
            files
                .begin(vec![range("k", end)])
                .expect("begun")
                .add(&chunk.finish().0)
        };
        assert_eq!(receive("l", table.bytes()), Ok(()));
        assert!(
            receive("k9", table.bytes())
                .expect_err("too long")
                .contains("outside")
        );
        for at in 0..table.bytes().len() {
            let mut damaged = table.bytes().to_vec();
            damaged[at] ^= 1;
            assert!(receive("l", &damaged).is_err(), "byte {at}");
        }
    }

    #[test]
    fn the_state_table_fits_between_the_data_ranges() {
        let temp = tempfile::tempdir().expect("temp dir");
        let env = OsEnv::shared();
        let dir = temp.path().join("snapshots");
        let files = SnapshotFiles::open(
            Arc::clone(&env),
            dir,
            LsmOptions::default(),
            &BTreeSet::new(),
        )
        .expect("a folder");
        let mut writer = files
            .begin(vec![range("k", "l"), range("r", "s")])
            .expect("begun");
        let mut chunk = ChunkBuilder::default();
        chunk.add(Item::Change(b"k1", Some(b"of a keyspace")));
        chunk.add(Item::Change(b"r1", Some(b"of none")));
        let (payload, pairs) = chunk.finish();
        let mut totals = Totals::default();
        totals.add(&payload, pairs);
        writer.add(&payload).expect("in its ranges");
        let handle = writer.finish(totals).expect("whole");
        let [_, tables] = files.complete(handle, b"m1", b"state").expect("tables");
        let tree = temp.path().join("tree");
        let lsm = Lsm::open(env, &tree, LsmOptions::default()).expect("a tree");
        lsm.ingest(&Ingest {
            files: tables,
            ..Ingest::default()
        })
        .expect("taken in");
        let snapshot = lsm.snapshot();
        for key in ["k1", "m1", "r1"] {
            let value = snapshot.get(key.as_bytes()).expect("read");
            assert!(value.is_some(), "{key} is missing");
        }
    }
}
