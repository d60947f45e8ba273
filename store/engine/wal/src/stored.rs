//! The internal form of records. It covers the records that callers write, and those that the log
//! adds to copy live state out of a segment before recycling it.

use std::ops::Deref;

use bytes::Bytes;
use tinykv_raft::{EntryId, GroupId, HardState, LogIndex, Term};

/// Consecutive entries of one term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Span {
    /// The first index.
    pub(crate) first: LogIndex,
    /// The last index, inclusive.
    pub(crate) last: LogIndex,
    /// The term of the entries.
    pub(crate) term: Term,
}

/// The spans of one record, in order. A record rarely has more than one, which needs no allocation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Spans {
    #[default]
    None,
    One(Span),
    Many(Vec<Span>),
}

impl Spans {
    /// Adds the entry that follows the last one.
    pub(crate) fn push(&mut self, id: EntryId) {
        let new = Span {
            first: id.index,
            last: id.index,
            term: id.term,
        };
        match self {
            Spans::None => *self = Spans::One(new),
            Spans::One(span) if span.term == id.term => span.last = id.index,
            Spans::One(span) => *self = Spans::Many(vec![*span, new]),
            Spans::Many(spans) => match spans.last_mut() {
                Some(span) if span.term == id.term => span.last = id.index,
                _ => spans.push(new),
            },
        }
    }
}

impl Deref for Spans {
    type Target = [Span];

    fn deref(&self) -> &[Span] {
        match self {
            Spans::None => &[],
            Spans::One(span) => std::slice::from_ref(span),
            Spans::Many(spans) => spans,
        }
    }
}

/// A group's state, apart from its entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct GroupState {
    pub(crate) birth: Bytes,
    pub(crate) hard_state: HardState,
    pub(crate) truncated: EntryId,
    pub(crate) installing: Option<(EntryId, Bytes)>,
    pub(crate) installed: Option<(EntryId, Bytes)>,
    pub(crate) damaged: bool,
}

/// A record without entry payloads. Variants have the same meaning as those of the same name in
/// [`crate::Record`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum StoredRecord {
    Entries {
        group: GroupId,
        spans: Spans,
        /// Whether the entries were copied from an old segment. Copies replace the originals
        /// without truncating later entries.
        carried: bool,
    },
    HardState {
        group: GroupId,
        hard_state: HardState,
    },
    Truncated {
        group: GroupId,
        upto: EntryId,
        /// Whether the whole log is discarded. This is decided at write time, because a replay may
        /// lack the entries needed to decide it.
        reset: bool,
    },
    Birth {
        group: GroupId,
        birth: Bytes,
        hard_state: HardState,
        truncated: EntryId,
    },
    Installing {
        group: GroupId,
        snapshot: EntryId,
        payload: Bytes,
        /// As in `Truncated`.
        reset: bool,
    },
    Installed {
        group: GroupId,
        snapshot: EntryId,
        payload: Bytes,
    },
    Tombstone {
        group: GroupId,
        payload: Bytes,
        /// Whether the tombstone was copied from an old segment. A copy does not destroy the group.
        carried: bool,
    },
    ForgetTombstone {
        group: GroupId,
    },
    /// The state of a live group, written when it is copied from an old segment or its damage mark
    /// changes.
    Carried {
        group: GroupId,
        state: GroupState,
    },
}

impl StoredRecord {
    pub(crate) fn group(&self) -> GroupId {
        match self {
            StoredRecord::Entries { group, .. }
            | StoredRecord::HardState { group, .. }
            | StoredRecord::Truncated { group, .. }
            | StoredRecord::Birth { group, .. }
            | StoredRecord::Installing { group, .. }
            | StoredRecord::Installed { group, .. }
            | StoredRecord::Tombstone { group, .. }
            | StoredRecord::ForgetTombstone { group }
            | StoredRecord::Carried { group, .. } => *group,
        }
    }
}
