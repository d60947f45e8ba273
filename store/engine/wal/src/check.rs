//! Checks a caller's batch against the index.

use std::collections::BTreeMap;

use tinykv_raft::{Entry, EntryId, GroupId, LogIndex};

use crate::codec::split_by_term;
use crate::index::{GroupLog, Index};
use crate::stored::{Span, StoredRecord};
use crate::{Batch, Record};

/// The state of one batch's check. It is kept between batches for its allocations.
#[derive(Debug, Default)]
pub(crate) struct BatchCheck {
    /// The groups that the batch has changed. `None` marks a destroyed or unknown group.
    changed: Vec<(GroupId, Option<GroupSummary>)>,
    /// The positions in `changed` of the groups that the index lacks. The others have theirs in
    /// [`GroupLog::checked_at`].
    unknown: BTreeMap<GroupId, usize>,
    /// The batch's entries, oldest first. Later entries override earlier ones.
    appended: Vec<(GroupId, Span)>,
    /// The stored form of each record.
    stored: Vec<Option<StoredRecord>>,
}

impl BatchCheck {
    /// Checks a batch against the index and returns the stored form of each record. The result is
    /// `None` for entries, and for records that have no effect.
    ///
    /// # Panics
    /// Panics if a record is inconsistent with the preceding records.
    pub(crate) fn run<'a>(
        &'a mut self,
        index: &mut Index,
        batch: &Batch,
    ) -> impl Iterator<Item = Option<StoredRecord>> + use<'a> {
        self.changed.clear();
        self.unknown.clear();
        self.appended.clear();
        self.stored.clear();
        let mut view = View { index, batch: self };
        for record in &batch.records {
            let stored = view.check(record);
            view.batch.stored.push(stored);
        }
        self.stored.drain(..)
    }
}

/// Checks a single entry against the index.
///
/// # Panics
/// Panics if the group is unknown, or if the entry would leave a gap or is truncated.
pub(crate) fn check_entry(index: &Index, group: GroupId, id: EntryId) {
    let Some(log) = index.groups.get(group) else {
        panic!("entries of group {group}, which is not in the log");
    };
    GroupSummary::from_log(log).check_start(group, id);
}

/// The index as it will be after applying the records checked so far.
struct View<'a> {
    index: &'a mut Index,
    batch: &'a mut BatchCheck,
}

/// The part of a group's state that later records in a batch can depend on.
#[derive(Clone, Copy, Debug)]
struct GroupSummary {
    truncated: EntryId,
    last: EntryId,
    /// The last index up to which the log is unchanged by the batch.
    original_upto: LogIndex,
    installing: bool,
}

impl View<'_> {
    /// Asserts that the record is consistent with the preceding records, and returns its stored
    /// form.
    fn check(&mut self, record: &Record) -> Option<StoredRecord> {
        let group = record.group();
        Some(match record {
            Record::Entries { entries, .. } => {
                self.check_entries(group, entries);
                return None;
            }
            Record::HardState { hard_state, .. } => {
                self.summary(group, "a hard state");
                StoredRecord::HardState {
                    group,
                    hard_state: *hard_state,
                }
            }
            Record::Truncated { upto, .. } => {
                // Log maintenance may already have truncated further.
                if upto.index < self.summary(group, "a truncation").truncated.index {
                    return None;
                }
                let reset = self.truncate(group, *upto, "a truncation");
                StoredRecord::Truncated {
                    group,
                    upto: *upto,
                    reset,
                }
            }
            Record::Birth {
                birth,
                hard_state,
                truncated,
                ..
            } => {
                *self.group_mut(group) = Some(GroupSummary::new(*truncated));
                StoredRecord::Birth {
                    group,
                    birth: birth.clone(),
                    hard_state: *hard_state,
                    truncated: *truncated,
                }
            }
            Record::Installing {
                snapshot, payload, ..
            } => {
                let reset = self.truncate(group, *snapshot, "an installation");
                self.summary(group, "an installation").installing = true;
                StoredRecord::Installing {
                    group,
                    snapshot: *snapshot,
                    payload: payload.clone(),
                    reset,
                }
            }
            Record::Installed {
                snapshot, payload, ..
            } => {
                let outline = self.summary(group, "the end of an installation");
                assert!(
                    outline.installing,
                    "group {group}: an installation of {snapshot} ended that had not begun"
                );
                outline.installing = false;
                StoredRecord::Installed {
                    group,
                    snapshot: *snapshot,
                    payload: payload.clone(),
                }
            }
            Record::Tombstone { payload, .. } => {
                *self.group_mut(group) = None;
                StoredRecord::Tombstone {
                    group,
                    payload: payload.clone(),
                    carried: false,
                }
            }
            Record::ForgetTombstone { .. } => StoredRecord::ForgetTombstone { group },
        })
    }

    fn check_entries(&mut self, group: GroupId, entries: &[Entry]) {
        let (Some(first), Some(last)) = (entries.first(), entries.last()) else {
            panic!("group {group}: a record of no entries");
        };
        for [one, next] in entries.array_windows() {
            assert!(
                next.id.index == one.id.index.next() && next.id.term >= one.id.term,
                "group {group}: in a record, {} follows {}",
                next.id,
                one.id
            );
        }
        let outline = self.summary(group, "entries");
        outline.check_start(group, first.id);
        outline.last = last.id;
        outline.original_upto = outline.original_upto.min(first.id.index.previous());
        let spans = split_by_term(entries);
        let spans = spans.iter().map(|span| (group, *span));
        self.batch.appended.extend(spans);
    }

    /// Truncates the group's outline up to `upto`. Returns whether this discards the whole log.
    fn truncate(&mut self, group: GroupId, upto: EntryId, what: &str) -> bool {
        let outline = *self.summary(group, what);
        assert!(
            upto.index >= outline.truncated.index,
            "group {group}: {what} up to {upto} of a log cut up to {}",
            outline.truncated
        );
        let in_span = |(owner, span): &&(GroupId, Span)| {
            *owner == group && span.first <= upto.index && upto.index <= span.last
        };
        let term = if upto.index > outline.last.index {
            None
        } else if upto.index == outline.truncated.index {
            Some(outline.truncated.term)
        } else if upto.index <= outline.original_upto {
            let original = self.index.groups.get(group);
            original.and_then(|log| log.term(upto.index))
        } else {
            let newest = self.batch.appended.iter().rev().find(in_span);
            newest.map(|(_, span)| span.term)
        };
        let reset = term != Some(upto.term);
        let outline = self.summary(group, what);
        if reset {
            *outline = GroupSummary {
                installing: outline.installing,
                ..GroupSummary::new(upto)
            };
        }
        outline.truncated = upto;
        reset
    }

    fn summary(&mut self, group: GroupId, what: &str) -> &mut GroupSummary {
        match self.group_mut(group) {
            Some(outline) => outline,
            None => panic!("{what} of group {group}, which is not in the log"),
        }
    }

    /// Returns a group's state in the batch, which starts as its state in the index.
    fn group_mut(&mut self, group: GroupId) -> &mut Option<GroupSummary> {
        let BatchCheck {
            changed, unknown, ..
        } = &mut *self.batch;
        let is_at = |at: usize| changed.get(at).is_some_and(|(id, _)| *id == group);
        let (newest, end) = (changed.len().saturating_sub(1), changed.len());
        // The records of a group are usually adjacent.
        let at = if is_at(newest) {
            newest
        } else if let Some(log) = self.index.groups.get_mut(group) {
            if !is_at(log.checked_at) {
                log.checked_at = end;
                changed.push((group, Some(GroupSummary::from_log(log))));
            }
            log.checked_at
        } else {
            *unknown.entry(group).or_insert_with(|| {
                changed.push((group, None));
                end
            })
        };
        &mut changed[at].1
    }
}

impl GroupSummary {
    /// Returns the outline of a log that the batch has not changed yet.
    fn from_log(log: &GroupLog) -> GroupSummary {
        let last = log.last();
        GroupSummary {
            truncated: log.state.truncated,
            last,
            original_upto: last.index,
            installing: log.state.installing.is_some(),
        }
    }

    /// Asserts that entries from `first` follow the log or overwrite part of it.
    fn check_start(&self, group: GroupId, first: EntryId) {
        assert!(
            first.index > self.truncated.index && first.index <= self.last.index.next(),
            "group {group}: entries from {first} do not follow a log from {} to {}",
            self.truncated,
            self.last
        );
    }

    /// Creates the outline of an empty log that starts after `truncated`.
    fn new(truncated: EntryId) -> GroupSummary {
        GroupSummary {
            truncated,
            last: truncated,
            original_upto: LogIndex(0),
            installing: false,
        }
    }
}
