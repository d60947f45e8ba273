//! The newest records of a journal, decoded once for all of its readers.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::journal::{Change, JournalId, Mark, Record};
use tinykv_lsm::Snapshot;
use tinykv_machine::journal::{self, Records};
use tinykv_machine::raw::read::ViewError;
use tinykv_mutants::{Mutant, planted};

/// The memory at which a chunk ends.
const CHUNK_BYTES_MAX: usize = 256 << 10;

/// Consecutive records of a journal.
#[derive(Debug)]
pub(super) struct Chunk {
    /// The record that precedes them.
    pub(super) after: Mark,
    pub(super) records: Vec<(Mark, Record)>,
    /// The approximate memory in use.
    pub(super) bytes: usize,
}

/// Consecutive chunks.
#[derive(Debug)]
pub(super) struct Buffer {
    chunks: VecDeque<Arc<Chunk>>,
    /// The last record that was read, even if it is no longer buffered.
    pub(super) end: Mark,
    /// The memory of all chunks.
    pub(super) bytes: usize,
}

impl Chunk {
    /// Reads the records that follow a mark. Returns `None` if the snapshot lacks the record at the mark.
    pub(super) fn read(
        snapshot: &Snapshot,
        journal: &JournalId,
        after: Mark,
    ) -> Result<Option<Chunk>, ViewError> {
        let mut records = Records::after(snapshot, journal, after)?;
        if records.is_none() && planted(Mutant::TailKeptOverSnapshot) {
            let newest = journal::newest_mark(snapshot, journal)?
                .map(|mark| (mark, Record::Changes(Vec::new())));
            return Ok(Some(Chunk {
                after,
                records: newest.into_iter().collect(),
                bytes: 0,
            }));
        }
        let Some(records) = &mut records else {
            return Ok(None);
        };
        let mut chunk = Chunk {
            after,
            records: Vec::new(),
            bytes: 0,
        };
        while !chunk.is_full()
            && let Some((mark, stored)) = records.advance()?
        {
            // A slice would keep its whole block in memory.
            let mut record = journal::decode(Bytes::copy_from_slice(&stored))?;
            if let Record::Changes(changes) = &mut record {
                changes.shrink_to_fit();
                chunk.bytes += changes.len() * size_of::<Change>();
            }
            chunk.bytes += stored.len() + size_of::<(Mark, Record)>();
            chunk.records.push((mark, record));
        }
        chunk.records.shrink_to_fit();
        Ok(Some(chunk))
    }

    /// Returns the number of changes in all records.
    pub(super) fn changes(&self) -> usize {
        let count = |(_, record): &(Mark, Record)| match record {
            Record::Changes(changes) => changes.len(),
            Record::HandOver(_) => 0,
        };
        self.records.iter().map(count).sum()
    }

    /// Returns whether the journal may have had more records than the chunk holds.
    pub(super) fn is_full(&self) -> bool {
        self.bytes >= CHUNK_BYTES_MAX
    }
}

impl Buffer {
    pub(super) fn new(end: Mark) -> Buffer {
        Buffer {
            chunks: VecDeque::new(),
            end,
            bytes: 0,
        }
    }

    /// Appends a chunk, and drops the oldest ones until at most `bytes_max` remain.
    pub(super) fn push(&mut self, chunk: Chunk, bytes_max: usize) {
        assert_eq!(
            chunk.after, self.end,
            "the chunks of a buffer are consecutive"
        );
        if let Some((last, _)) = chunk.records.last() {
            (self.end, self.bytes) = (*last, self.bytes + chunk.bytes);
            self.chunks.push_back(Arc::new(chunk));
        }
        while self.bytes > bytes_max
            && let Some(oldest) = self.chunks.pop_front()
        {
            self.bytes -= oldest.bytes;
        }
    }

    /// Returns the chunks with the records that follow a mark, and the number of records to skip in the first.
    /// Returns `None` if the mark is not one of the buffer's.
    pub(super) fn after(&self, mark: Mark) -> Option<(Vec<Arc<Chunk>>, usize)> {
        if mark == self.end {
            return Some((Vec::new(), 0));
        }
        let at = self
            .chunks
            .partition_point(|it| it.after <= mark)
            .checked_sub(1)?;
        let skipped = match &self.chunks[at] {
            first if first.after == mark => 0,
            first => first.records.binary_search_by_key(&mark, |it| it.0).ok()? + 1,
        };
        Some((self.chunks.range(at..).cloned().collect(), skipped))
    }
}
