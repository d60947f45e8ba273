//! Checks whether a key was written since an earlier snapshot, which need not exist any more.
//!
//! A key's newest record keeps its sequence number through all flushes and compactions, so a write is
//! found in the memtables and tables that are newer than the earlier snapshot. Only a delete, a range
//! delete or a filtered value can vanish. The tree notes the highest sequence number of those, and a
//! missing key counts as written for every older stamp.

use tinykv_mutants::{Mutant, planted};
use tinykv_sync::atomic::Ordering;

use super::{Snapshot, SuperVersion};
use crate::LsmError;
use crate::key::{self, Sequence};
use crate::table::{Lookup, PointReader, ReadPolicy};
use crate::version::TableFile;

impl SuperVersion {
    /// Notes that the record of a write is about to go. Call this before the edit is installed.
    pub(crate) fn on_dropped(&self, sequence: u64) {
        self.dropped.fetch_max(sequence, Ordering::AcqRel);
    }
}

impl Snapshot {
    /// Returns a sequence number up to which the snapshot has every write. It is below
    /// [`Snapshot::sequence`] if writes or ingests were in progress, and it means nothing once the tree is
    /// opened again.
    pub fn stamp(&self) -> Sequence {
        Sequence(self.stamp)
    }

    /// Returns whether a key may have been written after the snapshot with this [stamp](Snapshot::stamp),
    /// and before this one. It misses no write, and errs only for a missing key. A compaction filter's
    /// removal of an older value is no write.
    ///
    /// # Errors
    /// Same as [`Snapshot::get`].
    pub fn was_written(&self, key: &[u8], since: Sequence) -> Result<bool, LsmError> {
        if self.has_newer_record(key, since.0, ReadPolicy::Read)? {
            return Ok(true);
        }
        Ok(self.has_dropped(since) && self.get_header(key)?.is_none())
    }

    /// Like [`Snapshot::was_written`], but reads only what [`Snapshot::try_get`] would.
    ///
    /// # Errors
    /// Fails with [`LsmError::is_would_block`] if it would need more.
    pub fn try_was_written(&self, key: &[u8], since: Sequence) -> Result<bool, LsmError> {
        if self.has_dropped(since) {
            return Err(LsmError::would_block());
        }
        self.has_newer_record(key, since.0, ReadPolicy::NoWait)
    }

    /// Returns whether a write after the snapshot with this stamp may have been flushed before this one.
    pub fn has_flushed_since(&self, since: Sequence) -> bool {
        self.sequence > since.0 && self.state.oldest_unflushed_sequence() > since.0 + 1
    }

    /// Returns whether a write after `since` may have left no record in this snapshot.
    fn has_dropped(&self, since: Sequence) -> bool {
        self.state.dropped.load(Ordering::Acquire) > since.0
            && !planted(Mutant::StampIgnoresDroppedDelete)
    }

    /// Returns whether an entry or a range tombstone of a key is newer than `since`.
    fn has_newer_record(
        &self,
        user: &[u8],
        since: u64,
        fetch: ReadPolicy,
    ) -> Result<bool, LsmError> {
        if self.sequence <= since {
            return Ok(false);
        }
        for memtable in self.state.memtables() {
            if memtable.last_sequence() <= since {
                continue;
            }
            let entry = memtable.get(user, self.sequence)?;
            let covering = memtable.covering_sequence(user, self.sequence);
            if covering.max(entry.map_or(0, |it| it.sequence)) > since {
                return Ok(true);
            }
        }
        let version = &self.state.version;
        let sorted = (1..version.level_count()).filter_map(|level| version.find(level, user));
        for file in version.level(0).iter().chain(sorted) {
            let meta = file.meta();
            if meta.largest_sequence > since
                && meta.range.contains(user)
                && self.newest_in_table(file, user, fetch)? > since
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the sequence number of a key's entry or range tombstone in a table, or 0.
    fn newest_in_table(
        &self,
        file: &TableFile,
        user: &[u8],
        fetch: ReadPolicy,
    ) -> Result<u64, LsmError> {
        let mut reader = PointReader::new(file.table_for(fetch)?, fetch);
        let entry = match reader.get(user, &key::encode_seek(user, self.sequence))? {
            Lookup::Found(found) => found.sequence,
            Lookup::Reference { sequence, .. } => sequence,
            Lookup::Missing => 0,
            Lookup::NeedsRead => return Err(LsmError::would_block()),
        };
        let tombstones = reader.table().tombstones();
        Ok(entry.max(tombstones.covering_sequence(user, self.sequence)))
    }
}
