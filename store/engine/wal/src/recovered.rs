//! The state recovered from the log at startup.

use std::collections::BTreeMap;
use std::path::PathBuf;

use bytes::Bytes;
use tinykv_raft::{EntryId, GroupId, HardState, TermStart};

use crate::Position;

/// The state of the log after opening. All of it is durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recovered {
    /// All groups that were created and not destroyed.
    pub groups: BTreeMap<GroupId, RecoveredGroup>,
    /// The payloads of the tombstones that have not been forgotten.
    pub tombstones: BTreeMap<GroupId, Bytes>,
    /// Damage found at this startup (D6). The groups that existed have
    /// [`RecoveredGroup::damaged`] set, at this and every later startup.
    pub damaged: Vec<Damage>,
    /// A flipped bit at the end of the log that this startup has corrected. Nothing was lost.
    pub corrected: Option<Damage>,
    /// The end of the recovered log; everything before it is durable.
    pub durable: Position,
    /// The number of frames discarded after a torn tail. They were never acknowledged as durable.
    pub torn_frames: u64,
}

/// A group's state as recovered from the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// The payload of the group's [`crate::Record::Birth`].
    pub birth: Bytes,
    /// The last hard state written.
    pub hard_state: HardState,
    /// The last truncated entry. The log starts after it.
    pub truncated: EntryId,
    /// The start of each term after `truncated`, in ascending order; empty if the log is empty.
    /// Together with `truncated` and `last`, this determines the term of every index.
    pub terms: Vec<TermStart>,
    /// The last entry, or `truncated` if the log is empty.
    pub last: EntryId,
    /// A snapshot installation that started and is not known to have finished. The caller must
    /// repeat it.
    pub installing: Option<(EntryId, Bytes)>,
    /// The last snapshot installation that finished.
    pub installed: Option<(EntryId, Bytes)>,
    /// Whether this peer may have lost acknowledged data. If so, it never votes again under its id
    /// and must be replaced (D6).
    pub damaged: bool,
}

/// An acknowledged part of the log that cannot be read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The damaged file if it is known, otherwise the log's directory.
    pub path: PathBuf,
    /// The offset in that file, in bytes.
    pub offset: u64,
    /// A description of the damage, as a clause.
    pub what: &'static str,
}
