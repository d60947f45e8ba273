//! Collects the changes that follow a watcher's cursor.

use bytes::Bytes;
use tinykv_command::journal::{Change, ChangeKind, JournalId, Mark, Record, Span};
use tinykv_lsm::Snapshot;
use tinykv_mutants::{Mutant, planted};
use tinykv_replica::Region;

use super::Records;
use crate::probe;
use crate::raw::read::ViewError;

/// Size of the changes at which a page ends, unless the watcher asks for less.
pub const PAGE_BYTES_MAX: usize = 1 << 20;

/// Size of the records after which a read stops, even if the watcher wants none of them.
pub(super) const SCANNED_BYTES_MAX: usize = 8 << 20;

/// A watcher's place in a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor {
    /// The watched keys.
    pub span: Span,
    /// The journal that records their changes.
    pub journal: JournalId,
    /// The last record that was read.
    pub mark: Mark,
}

/// The changes that a watcher wants from one read.
#[derive(Clone, Debug)]
pub struct Selection {
    /// The first key whose value the watcher has yet to receive.
    pub unlisted: Option<Bytes>,
    /// Whether values are omitted.
    pub keys_only: bool,
    /// The size at which the page ends; at least 1.
    pub bytes_max: usize,
}

/// The changes of consecutive, whole records.
#[derive(Clone, Debug)]
pub struct Page {
    /// The cursor after the page's last record.
    pub cursor: Cursor,
    /// The changes that the watcher wants.
    pub selection: Selection,
    /// The selected changes, oldest first.
    pub changes: Vec<Change>,
    /// The regions in which the cursor's keys continue, if the page ends with a hand-over.
    pub successors: Option<Vec<Span>>,
    pub(super) bytes: usize,
}

/// The point at which a read of a journal stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadEnd {
    /// The snapshot lacks the cursor's record: it was removed, or this replica has yet to apply it.
    CursorMissing,
    /// The page is complete, and more records may follow.
    PageEnd,
    /// The snapshot has no further record.
    JournalEnd,
}

impl Cursor {
    /// Returns whether the region records the next changes of all the cursor's keys in its journal.
    pub fn is_fed_by(&self, region: &Region) -> bool {
        let own =
            super::span(self.journal.family, region).filter(|own| own.start == self.journal.anchor);
        own.and_then(|own| own.intersection(&self.span)).as_ref() == Some(&self.span)
            && self.mark.version <= region.epoch.version
    }
}

impl Selection {
    pub(super) fn project(&self, mut change: Change) -> Change {
        match &mut change.kind {
            ChangeKind::Put { value, .. } if self.keys_only => *value = Bytes::new(),
            kind @ ChangeKind::LongPut { .. } if self.keys_only => {
                *kind = ChangeKind::Put {
                    value: Bytes::new(),
                    collection: None,
                    expires_at: None,
                };
            }
            _ => {}
        }
        change
    }
}

impl Page {
    /// Creates an empty page.
    pub fn new(cursor: Cursor, selection: Selection) -> Page {
        Page {
            cursor,
            selection,
            changes: Vec::new(),
            successors: None,
            bytes: 0,
        }
    }

    /// Returns whether the page has neither a change nor a hand-over.
    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.successors.is_none()
    }

    /// Adds the record that follows the cursor. Returns whether the page takes another.
    pub fn add(&mut self, mark: Mark, record: &Record) -> bool {
        self.cursor.mark = mark;
        match record {
            Record::HandOver(parts) => {
                probe::hit("cursor_handed_over");
                self.successors = Some(parts.clone());
            }
            Record::Changes(changes) => {
                for change in changes.iter().filter_map(|it| it.within(&self.cursor.span)) {
                    let change = self.selection.project(change);
                    self.bytes += change.size();
                    self.changes.push(change);
                }
            }
        }
        self.successors.is_none() && self.bytes < self.selection.bytes_max
    }

    /// Adds the records that follow the cursor in a snapshot. Any replica's snapshot gives a correct page.
    pub fn read(&mut self, snapshot: &Snapshot) -> Result<ReadEnd, ViewError> {
        let Cursor { journal, mark, .. } = &mut self.cursor;
        if mark.index == 0 && planted(Mutant::ChildStartsAtNewest) {
            *mark = super::newest_mark(snapshot, journal)?.unwrap_or(*mark);
        }
        let Some(mut records) = Records::after(snapshot, journal, *mark)? else {
            return Ok(ReadEnd::CursorMissing);
        };
        let mut scanned = 0;
        while let Some((mark, stored)) = records.advance()? {
            scanned += self.cursor.journal.anchor.len() + stored.len();
            if !self.add(mark, &super::decode(stored)?) || scanned >= SCANNED_BYTES_MAX {
                if planted(Mutant::CursorAheadOfChanges) {
                    self.cursor.mark = records.advance()?.map_or(mark, |(next, _)| next);
                }
                return Ok(ReadEnd::PageEnd);
            }
        }
        Ok(ReadEnd::JournalEnd)
    }
}
