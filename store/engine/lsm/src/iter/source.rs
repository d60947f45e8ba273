//! The inputs of a merge: memtables, tables and sorted levels of tables.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;

use crate::LsmError;
use crate::damage::SkippedGaps;
use crate::key;
use crate::salvage::Losses;
use crate::skiplist;
use crate::table::{Block, ReadPolicy, TableIter};
use crate::version::TableFile;

/// A bidirectional iterator over a sorted run of internal keys.
#[derive(Debug)]
pub(crate) enum Source {
    Memtable(skiplist::Iter),
    Table(TableIter),
    Level(LevelIter),
}

impl Source {
    /// See [`LevelIter::skip`]. Other sources are in memory, and have no gaps.
    pub(crate) fn skip(&mut self, skipped: &SkippedGaps) {
        if let Source::Level(iter) = self {
            iter.skip(skipped);
        }
    }

    pub(crate) fn valid(&self) -> bool {
        match self {
            Source::Memtable(iter) => iter.valid(),
            Source::Table(iter) => iter.valid(),
            Source::Level(iter) => iter.valid(),
        }
    }

    pub(crate) fn key(&self) -> &[u8] {
        match self {
            Source::Memtable(iter) => iter.key(),
            Source::Table(iter) => iter.key(),
            Source::Level(iter) => iter.key(),
        }
    }

    pub(crate) fn value(&self) -> Bytes {
        match self {
            Source::Memtable(iter) => iter.value(),
            Source::Table(iter) => iter.value(),
            Source::Level(iter) => iter.value(),
        }
    }

    pub(crate) fn apply(&mut self, step: Step<'_>) -> Result<(), LsmError> {
        match self {
            Source::Level(iter) => iter.apply(step),
            Source::Table(iter) => match step {
                Step::First => iter.first(),
                Step::Last => iter.last(),
                Step::Next | Step::OverVersions => iter.next(),
                Step::Prev => iter.prev(),
                Step::Seek(target) => iter.seek(target),
                Step::SeekBefore(target) => iter.seek_before(target),
            },
            Source::Memtable(iter) => {
                match step {
                    Step::First => iter.first(),
                    Step::Last => iter.last(),
                    Step::Next => iter.next(),
                    Step::OverVersions => iter.next_key(),
                    Step::Prev => iter.prev(),
                    Step::Seek(target) => iter.seek(target),
                    Step::SeekBefore(target) => iter.seek_before(target),
                }
                Ok(())
            }
        }
    }
}

/// A cursor movement to apply to a source.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step<'a> {
    First,
    Last,
    Next,
    /// Moves to the next entry, skipping older versions of the same key if that is cheap.
    OverVersions,
    Prev,
    /// Moves to the first entry at or after the internal key.
    Seek(&'a [u8]),
    /// Moves to the last entry before the internal key.
    SeekBefore(&'a [u8]),
}

/// An iterator over sorted, disjoint tables. It opens each table on reaching it.
#[derive(Debug)]
pub(crate) struct LevelIter {
    /// The tables of the run are `level[positions]`.
    level: Arc<[Arc<TableFile>]>,
    positions: Range<usize>,
    fetch: ReadPolicy,
    /// The index of the current table.
    index: usize,
    table: Option<TableIter>,
    /// If set, damage is recorded here and skipped. Otherwise it is an error.
    losses: Option<Losses>,
    skipped: SkippedGaps,
}

impl LevelIter {
    pub(crate) fn new(files: Vec<Arc<TableFile>>, fetch: ReadPolicy) -> LevelIter {
        let positions = 0..files.len();
        LevelIter::over(files.into(), positions, fetch)
    }

    /// Creates an iterator over a part of a level, without copying its list of tables.
    pub(crate) fn over(
        level: Arc<[Arc<TableFile>]>,
        positions: Range<usize>,
        fetch: ReadPolicy,
    ) -> LevelIter {
        LevelIter {
            level,
            positions,
            fetch,
            index: 0,
            table: None,
            losses: None,
            skipped: SkippedGaps::default(),
        }
    }

    /// Makes the iterator skip unreadable data. Only forward iteration is supported then.
    pub(crate) fn salvaging(self, losses: Option<Losses>) -> LevelIter {
        LevelIter { losses, ..self }
    }

    /// Makes the iterator pass over gaps that cannot affect its caller's result.
    fn skip(&mut self, skipped: &SkippedGaps) {
        self.level = self
            .files()
            .iter()
            .filter(|file| !skipped.has_table(file))
            .cloned()
            .collect();
        self.positions = 0..self.level.len();
        self.skipped = skipped.clone();
    }

    fn valid(&self) -> bool {
        self.table.as_ref().is_some_and(TableIter::valid)
    }

    fn key(&self) -> &[u8] {
        self.table.as_ref().map_or(&[], TableIter::key)
    }

    fn value(&self) -> Bytes {
        self.table
            .as_ref()
            .map_or_else(Bytes::new, TableIter::value)
    }

    fn apply(&mut self, step: Step<'_>) -> Result<(), LsmError> {
        let mut moved = self.try_step(step);
        while let (Err(error), Some(losses), Some(file)) =
            (&moved, &self.losses, self.files().get(self.index))
        {
            let Some(lost) = losses.record(file, error) else {
                break;
            };
            self.table = None;
            let behind = [&lost[..], &[0]].concat();
            moved = self.try_step(Step::Seek(&key::encode_seek(&behind, key::SEQUENCE_MAX)));
        }
        moved
    }

    fn try_step(&mut self, step: Step<'_>) -> Result<(), LsmError> {
        match step {
            Step::First => {
                self.open_table(Some(0))?;
                self.table.as_mut().map_or(Ok(()), TableIter::first)?;
                self.skip_forward()
            }
            Step::Last => {
                self.open_table(self.files().len().checked_sub(1))?;
                self.table.as_mut().map_or(Ok(()), TableIter::last)?;
                self.skip_backward()
            }
            Step::Next | Step::OverVersions => {
                self.table.as_mut().map_or(Ok(()), TableIter::next)?;
                self.skip_forward()
            }
            Step::Prev => {
                self.table.as_mut().map_or(Ok(()), TableIter::prev)?;
                self.skip_backward()
            }
            Step::Seek(target) => {
                self.open_table(Some(self.file_at(target)))?;
                let sought = self.table.as_mut().map(|table| table.seek(target));
                sought.unwrap_or(Ok(()))?;
                self.skip_forward()
            }
            Step::SeekBefore(target) => {
                // All tables after the one that may hold the target contain only larger keys.
                let last = self.files().len().checked_sub(1);
                self.open_table(last.map(|last| last.min(self.file_at(target))))?;
                let sought = self.table.as_mut().map(|table| table.seek_before(target));
                sought.unwrap_or(Ok(()))?;
                self.skip_backward()
            }
        }
    }

    /// Returns the current block if this is its first entry and it can be copied.
    pub(crate) fn entered_block(&self) -> Option<&Arc<Block>> {
        self.table.as_ref()?.entered_block()
    }

    pub(super) fn file(&self) -> Option<&Arc<TableFile>> {
        self.files().get(self.index)
    }

    fn files(&self) -> &[Arc<TableFile>] {
        &self.level[self.positions.clone()]
    }

    fn file_at(&self, target: &[u8]) -> usize {
        let user = key::user_key(target);
        self.files()
            .partition_point(|file| file.meta().range.ends_before(user))
    }

    fn skip_forward(&mut self) -> Result<(), LsmError> {
        while self.table.as_ref().is_some_and(|table| !table.valid()) {
            self.open_table(Some(self.index + 1))?;
            self.table.as_mut().map_or(Ok(()), TableIter::first)?;
        }
        Ok(())
    }

    fn skip_backward(&mut self) -> Result<(), LsmError> {
        while self.table.as_ref().is_some_and(|table| !table.valid()) {
            self.open_table(self.index.checked_sub(1))?;
            self.table.as_mut().map_or(Ok(()), TableIter::last)?;
        }
        Ok(())
    }

    fn open_table(&mut self, index: Option<usize>) -> Result<(), LsmError> {
        let Some((index, file)) =
            index.and_then(|i| Some((i, self.level[self.positions.clone()].get(i)?)))
        else {
            self.table = None;
            return Ok(());
        };
        if self.table.is_none() || self.index != index {
            self.table = None;
            self.index = index;
            self.table = Some(
                TableIter::new(file.table_for(self.fetch)?, self.fetch)
                    .skipping(self.skipped.blocks_of(file)),
            );
        }
        Ok(())
    }
}
