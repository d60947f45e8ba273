//! Ordered iteration over the keys and values of a snapshot.
//!
//! The merge yields every version of every key. An [`Iter`] returns the newest version of each key
//! that is visible to its snapshot, unless that version is a delete or is covered by a range
//! tombstone. When iterating forward, the first visible version decides, and the merge stays
//! positioned at it. When iterating backward, all versions of a key are read first, and the merge
//! is positioned before them.

mod merge;
mod source;

pub(crate) use merge::Merge;
pub(crate) use source::{LevelIter, Source};

use std::sync::Arc;

use bytes::Bytes;

use crate::LsmError;
use crate::key::{self, Kind};
use crate::salvage::Losses;
use crate::snapshot::Snapshot;
use crate::sweep::SkipCounter;
use crate::table::ReadPolicy;
use crate::tombstone::Fragments;
use crate::values::{self, Part};
use crate::version::TableFile;

/// Maximum number of old versions to step over before seeking past the rest.
const VERSIONS_STEPPED_MAX: usize = 16;

/// The work of an iterator that must not delay its thread, and the cost of one key, in bytes.
const NO_WAIT_BUDGET: usize = 256 << 10;
const KEY_COST: usize = 128;

/// The position of an iterator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Position {
    /// The iterator has not moved yet.
    Start,
    /// At a key, with the merge at the returned version and moving forward.
    AtForward,
    /// At a key, with the merge before all its versions and moving backward.
    AtBackward,
    /// Before the first key.
    Before,
    /// After the last key.
    Behind,
}

/// A bidirectional cursor over a [`Snapshot`]. It owns its data and keeps the snapshot's tables and
/// memtables alive.
///
/// After an error the iterator is not at any key and should be repositioned.
#[derive(Debug)]
pub struct Iter {
    /// Keeps the tables on disk until the iterator has opened them.
    snapshot: Snapshot,
    sequence: u64,
    merge: Merge,
    /// The range tombstones of all sources, clipped to the bounds.
    tombstones: Fragments,
    lower: Bytes,
    /// The exclusive upper bound; empty for no bound.
    upper: Bytes,
    /// If set, only keys of this length are returned.
    key_len: Option<usize>,
    /// Whether forward iteration also stops at deletes.
    shows_deletes: bool,
    position: Position,
    key: Vec<u8>,
    value: Bytes,
    part: Part,
    /// The bytes of the current value that `value` lacks.
    omitted_bytes: usize,
    /// The unreadable parts of tables, when salvaging. If `None`, damage is an error.
    losses: Option<Losses>,
    skips: SkipCounter,
    fetch: ReadPolicy,
    /// The work that the iterator may still do, in bytes.
    budget: usize,
}

impl Iter {
    pub(crate) fn new(
        snapshot: Snapshot,
        merge: Merge,
        tombstones: Fragments,
        lower: &[u8],
        upper: &[u8],
        fetch: ReadPolicy,
    ) -> Iter {
        Iter {
            sequence: snapshot.sequence().0,
            snapshot,
            merge,
            tombstones,
            lower: Bytes::copy_from_slice(lower),
            upper: Bytes::copy_from_slice(upper),
            key_len: None,
            shows_deletes: false,
            position: Position::Start,
            key: Vec::new(),
            value: Bytes::new(),
            part: Part::Whole,
            omitted_bytes: 0,
            losses: None,
            skips: SkipCounter::default(),
            fetch,
            budget: if fetch.may_wait() {
                usize::MAX
            } else {
                NO_WAIT_BUDGET
            },
        }
    }

    /// Makes the iterator read no value that is [stored beside the tree](crate::Lsm::separate_values).
    /// [`Iter::value`] then returns only its [header](crate::CompactionFilter::header_bytes).
    pub fn with_headers_only(self) -> Iter {
        Iter {
            part: Part::Header,
            ..self
        }
    }

    /// Hides versions that lost data may have replaced.
    pub(crate) fn salvaging(self, losses: Option<Losses>) -> Iter {
        Iter { losses, ..self }
    }

    pub(crate) fn with_deletes(self) -> Iter {
        Iter {
            shows_deletes: true,
            ..self
        }
    }

    /// Returns whether a forward iterator is at a delete.
    pub(crate) fn is_at_delete(&self) -> bool {
        key::kind(self.merge.key()) == Some(Kind::Delete)
    }

    /// Restricts the iterator to keys of this length.
    pub(crate) fn with_key_len(self, key_len: usize) -> Iter {
        Iter {
            key_len: Some(key_len),
            ..self
        }
    }

    /// Moves to the first key at or after `key`. Returns `false` if there is none within the
    /// bounds.
    pub fn seek(&mut self, key: &[u8]) -> Result<bool, LsmError> {
        self.leave_key(Position::Behind);
        let from = key.max(&self.lower);
        self.merge
            .seek(&key::encode_seek(from, key::SEQUENCE_MAX))?;
        self.find_forward()
    }

    /// Moves to the last key at or before `key`. Returns `false` if there is none within the
    /// bounds.
    pub fn seek_back(&mut self, key: &[u8]) -> Result<bool, LsmError> {
        self.leave_key(Position::Before);
        if !self.upper.is_empty() && key >= self.upper.as_ref() {
            return self.last();
        }
        // This target sorts after every version of the key.
        self.merge.seek_before(&key::encode(key, 0, Kind::Delete))?;
        self.find_backward()
    }

    /// Moves to the first key.
    pub fn first(&mut self) -> Result<bool, LsmError> {
        self.seek(&[])
    }

    /// Moves to the last key.
    pub fn last(&mut self) -> Result<bool, LsmError> {
        self.leave_key(Position::Before);
        if self.upper.is_empty() {
            self.merge.last()?;
        } else {
            let upper = key::encode_seek(&self.upper, key::SEQUENCE_MAX);
            self.merge.seek_before(&upper)?;
        }
        self.find_backward()
    }

    /// Moves to the next key, or to the first key if the iterator is new or before the first key.
    /// After returning `false`, the iterator is positioned after the last key.
    #[expect(
        clippy::should_implement_trait,
        reason = "fallible, and does not hand out the item"
    )]
    pub fn next(&mut self) -> Result<bool, LsmError> {
        match self.position {
            Position::Start | Position::Before => self.first(),
            Position::Behind => Ok(false),
            Position::AtForward => {
                self.leave_key(Position::Behind);
                self.skip_versions()?;
                self.find_forward()
            }
            Position::AtBackward => {
                self.leave_key(Position::Behind);
                self.merge.seek(&key::encode(&self.key, 0, Kind::Delete))?;
                self.skip_versions()?;
                self.find_forward()
            }
        }
    }

    /// Moves to the previous key, or to the last key if the iterator is new or after the last key.
    /// After returning `false`, the iterator is positioned before the first key.
    pub fn prev(&mut self) -> Result<bool, LsmError> {
        match self.position {
            Position::Start | Position::Behind => self.last(),
            Position::Before => Ok(false),
            Position::AtBackward => {
                self.leave_key(Position::Before);
                self.find_backward()
            }
            Position::AtForward => {
                self.leave_key(Position::Before);
                let first = key::encode_seek(&self.key, key::SEQUENCE_MAX);
                self.merge.seek_before(&first)?;
                self.find_backward()
            }
        }
    }

    /// Returns whether the iterator is at a key.
    pub fn valid(&self) -> bool {
        matches!(self.position, Position::AtForward | Position::AtBackward)
    }

    /// Returns the current key, or an empty slice if there is none.
    pub fn key(&self) -> &[u8] {
        if self.valid() { &self.key } else { &[] }
    }

    /// Returns the current value, or an empty one if there is none. The value shares the memory of
    /// its block or memtable and keeps it alive.
    pub fn value(&self) -> Bytes {
        self.value.clone()
    }

    /// Returns the length of the whole current value, also [with headers only](Iter::with_headers_only).
    pub fn value_len(&self) -> usize {
        self.value.len() + self.omitted_bytes
    }

    /// Reports that the caller is skipping the current key, and that the tree's [compaction
    /// filter](crate::CompactionFilter) would drop it. A range in which reads skip many keys gets
    /// compacted.
    pub fn mark_garbage(&mut self) {
        self.skips.live = self.skips.live.saturating_sub(1);
        self.skips.has_garbage = true;
        self.on_dead_entry();
    }

    /// Counts a dead entry of `self.key`.
    fn on_dead_entry(&mut self) {
        self.skips
            .on_dead_entry(&self.key, &self.snapshot.state.sweeps);
    }

    /// Leaves the current key. `self.key` is kept as the starting point of the next move.
    fn leave_key(&mut self, position: Position) {
        self.position = position;
        self.budget = self.budget.saturating_sub(self.value.len());
        self.value = Bytes::new();
        self.omitted_bytes = 0;
    }

    /// Moves forward past all versions of `self.key`.
    fn skip_versions(&mut self) -> Result<(), LsmError> {
        let mut steps = 0;
        while self.merge.valid() && key::user_key(self.merge.key()) == self.key {
            steps += 1;
            match steps {
                // Most keys have one version.
                1 => self.merge.step()?,
                VERSIONS_STEPPED_MAX if self.losses.is_none() => {
                    self.merge.seek(&key::encode(&self.key, 0, Kind::Delete))?;
                }
                _ => self.merge.step_over_versions()?,
            }
            if steps > 1 {
                self.on_dead_entry();
            }
        }
        Ok(())
    }

    fn find_forward(&mut self) -> Result<bool, LsmError> {
        while self.merge.valid() {
            self.budget = self
                .budget
                .checked_sub(KEY_COST)
                .ok_or_else(LsmError::would_block)?;
            let internal = self.merge.key();
            let user = key::user_key(internal);
            if !self.upper.is_empty() && user >= self.upper.as_ref() {
                break;
            }
            let (sequence, kind) = key::split_trailer(internal).unwrap_or((u64::MAX, 0));
            if sequence > self.sequence {
                self.merge.step()?;
                continue;
            }
            self.key.clear();
            self.key.extend_from_slice(user);
            if self.is_visible(sequence, kind)
                && let Some(value) =
                    self.resolve(self.merge.value(), self.merge.referring_table())?
            {
                (self.value, self.omitted_bytes) = value;
                self.position = Position::AtForward;
                self.skips.live += 1;
                return Ok(true);
            }
            self.on_dead_entry();
            self.skip_versions()?;
        }
        Ok(false)
    }

    fn find_backward(&mut self) -> Result<bool, LsmError> {
        while self.merge.valid() {
            self.budget = self
                .budget
                .checked_sub(KEY_COST)
                .ok_or_else(LsmError::would_block)?;
            let user = key::user_key(self.merge.key());
            if user < self.lower.as_ref() {
                break;
            }
            self.key.clear();
            self.key.extend_from_slice(user);
            // The oldest version comes first, so the last visible one is the newest.
            let mut newest = None;
            while self.merge.valid() && key::user_key(self.merge.key()) == self.key {
                let (sequence, kind) =
                    key::split_trailer(self.merge.key()).unwrap_or((u64::MAX, 0));
                if sequence <= self.sequence
                    && newest
                        .replace((
                            sequence,
                            kind,
                            self.merge.value(),
                            self.merge.referring_table().cloned(),
                        ))
                        .is_some()
                {
                    self.on_dead_entry();
                }
                self.merge.step()?;
            }
            if let Some((sequence, kind, value, table)) = newest
                && self.is_visible(sequence, kind)
                && let Some(value) = self.resolve(value, table.as_ref())?
            {
                (self.value, self.omitted_bytes) = value;
                self.position = Position::AtBackward;
                self.skips.live += 1;
                return Ok(true);
            }
            self.on_dead_entry();
        }
        Ok(false)
    }

    /// Returns the value of an entry of `self.key`, which is a reference if `table` is given, and the
    /// number of bytes omitted from it. Returns `None` if a salvaging iterator finds it lost.
    #[inline]
    fn resolve(
        &self,
        stored: Bytes,
        table: Option<&Arc<TableFile>>,
    ) -> Result<Option<(Bytes, usize)>, LsmError> {
        let Some(table) = table else {
            return Ok(Some((stored, 0)));
        };
        if self.part == Part::Header {
            let (header, len) = values::header(table, &stored)?;
            let omitted_bytes = len.saturating_sub(header.len());
            return Ok(Some((header, omitted_bytes)));
        }
        match (
            values::read(table, &self.key, &stored, self.fetch),
            &self.losses,
        ) {
            (Err(error), Some(losses)) if error.is_damage() => {
                losses.record_value(
                    &table.values[values::locate(table, &stored)?.1],
                    &self.key,
                    &error,
                );
                Ok(None)
            }
            (read, _) => read.map(|value| Some((value, 0))),
        }
    }

    /// Returns whether this version of `self.key` is a visible value.
    fn is_visible(&self, sequence: u64, kind: u8) -> bool {
        (kind != Kind::Delete as u8 || self.shows_deletes)
            && self.key_len.is_none_or(|len| len == self.key.len())
            && self.tombstones.covering_sequence(&self.key, self.sequence) < sequence
            && !(self.losses.as_ref()).is_some_and(|losses| losses.may_shadow(&self.key, sequence))
    }
}
