//! The records that callers write, and batches of records from many groups.

use bytes::Bytes;
use tinykv_raft::{Entry, EntryId, GroupId, HardState};

/// A durable change to one group. A group's records take effect in the order in which they were
/// written. Writing a record for a group that does not exist is a bug in the caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Record {
    /// New consecutive entries, which replace the group's log from `entries[0]` onwards. The first
    /// entry must directly follow the existing log or overwrite part of it.
    Entries {
        /// The group whose log is written.
        group: GroupId,
        /// At least one entry, with consecutive indexes and non-decreasing terms.
        entries: Vec<Entry>,
    },
    /// The group's new hard state.
    HardState {
        /// The group whose hard state changes.
        group: GroupId,
        /// Term, vote and commit index.
        hard_state: HardState,
    },
    /// Truncates the log up to and including `upto`, which must not exceed the applied index that
    /// the LSM tree has *flushed* (invariant 3). If the log has no entry at that index, or a
    /// different one, the whole log is discarded and restarts after `upto`.
    Truncated {
        /// The group whose log is truncated.
        group: GroupId,
        /// The last entry to remove.
        upto: EntryId,
    },
    /// Creates the group, at bootstrap, as the child of a split, or in response to a message. Any
    /// earlier state under the same id is discarded, but its tombstone remains until it is
    /// forgotten.
    Birth {
        /// The new group.
        group: GroupId,
        /// Opaque data of a few hundred bytes, returned to the owner on recovery.
        birth: Bytes,
        /// The initial hard state.
        hard_state: HardState,
        /// The entry that the initial state corresponds to. The log starts after it.
        truncated: EntryId,
    },
    /// Marks the start of a snapshot installation that replaces the group's data. The log is
    /// truncated up to the snapshot, as with `Truncated`. After a crash that precedes `Installed`,
    /// the installation is repeated (invariant 5).
    Installing {
        /// The group whose data is replaced.
        group: GroupId,
        /// The last entry the snapshot contains.
        snapshot: EntryId,
        /// Opaque data that the owner needs to repeat the installation.
        payload: Bytes,
    },
    /// Records that the snapshot of the last `Installing` is durable in the LSM tree.
    Installed {
        /// The group whose data was replaced.
        group: GroupId,
        /// The last entry the snapshot contains.
        snapshot: EntryId,
        /// Opaque data, returned to the owner on recovery.
        payload: Bytes,
    },
    /// Destroys the group, discarding its log, states and installations. Only the tombstone
    /// remains.
    Tombstone {
        /// The destroyed group.
        group: GroupId,
        /// Opaque data that the owner must retain about the group.
        payload: Bytes,
    },
    /// Removes a tombstone that is not needed any more.
    ForgetTombstone {
        /// The group whose tombstone is removed.
        group: GroupId,
    },
}

impl Record {
    /// Returns the group that the record belongs to.
    pub fn group(&self) -> GroupId {
        match self {
            Record::Entries { group, .. }
            | Record::HardState { group, .. }
            | Record::Truncated { group, .. }
            | Record::Birth { group, .. }
            | Record::Installing { group, .. }
            | Record::Installed { group, .. }
            | Record::Tombstone { group, .. }
            | Record::ForgetTombstone { group } => *group,
        }
    }
}

/// Records of any number of groups that are written together.
///
/// A batch whose encoding fits in one segment is atomic: a crash preserves all of it or none. A
/// larger batch is split between records (and between entries) and written in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Batch {
    /// The records, in the order in which they take effect.
    pub records: Vec<Record>,
}

impl Batch {
    /// Adds a record at the end.
    pub fn push(&mut self, record: Record) {
        self.records.push(record);
    }

    /// Appends the records of another batch, so that both share one write and one sync.
    pub fn extend(&mut self, other: Batch) {
        self.records.extend(other.records);
    }

    /// Like [`Batch::extend`], but leaves `other` empty and with its allocation.
    pub fn append(&mut self, other: &mut Batch) {
        self.records.append(&mut other.records);
    }

    /// Removes all records, keeping the allocation of the list.
    pub fn clear(&mut self) {
        self.records.clear();
    }

    /// Removes and returns the `Truncated` records. They may be written before all others, because
    /// they refer to entries that are applied and flushed. They may also free the space that the
    /// other records need.
    pub fn take_cuts(&mut self) -> Batch {
        let is_cut = |record: &Record| matches!(record, Record::Truncated { .. });
        let records = std::mem::take(&mut self.records);
        let (cuts, others) = records.into_iter().partition(is_cut);
        self.records = others;
        Batch { records: cuts }
    }

    /// Returns whether the batch has no records.
    pub fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// Returns the batch's size for queue limits, in bytes: its payloads plus a fixed overhead per
    /// record.
    pub fn size(&self) -> usize {
        const OVERHEAD: usize = 32;
        self.records
            .iter()
            .map(|record| {
                OVERHEAD
                    + match record {
                        Record::Entries { entries, .. } => entries.iter().map(Entry::size).sum(),
                        Record::Birth { birth: payload, .. }
                        | Record::Installing { payload, .. }
                        | Record::Installed { payload, .. }
                        | Record::Tombstone { payload, .. } => payload.len(),
                        Record::HardState { .. }
                        | Record::Truncated { .. }
                        | Record::ForgetTombstone { .. } => 0,
                    }
            })
            .sum()
    }
}

impl From<Vec<Record>> for Batch {
    fn from(records: Vec<Record>) -> Batch {
        Batch { records }
    }
}
