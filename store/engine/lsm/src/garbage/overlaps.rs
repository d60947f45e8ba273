//! Looks up the keys of one table in the other tables of its version.
//!
//! The results stay true in later versions, because a compaction keeps an entry or a range tombstone as
//! long as an older version exists below it. An unreadable table yields the result that keeps the entry.

use std::sync::Arc;

use crate::LsmError;
use crate::key;
use crate::table::{Lookup, PointReader, ReadPolicy};
use crate::version::{TableFile, Version};

/// The tables that overlap one table. Keys must be looked up in ascending order.
pub(crate) struct Overlaps<'a> {
    above: Vec<Run<'a>>,
    below: Vec<Run<'a>>,
}

struct Run<'a> {
    /// The tables that end at or after the last key.
    files: &'a [Arc<TableFile>],
    /// The reader of the first table.
    reader: Option<PointReader>,
}

impl<'a> Overlaps<'a> {
    /// Returns `None` if `file` is not part of `version`.
    pub(crate) fn new(version: &'a Version, file: &'a Arc<TableFile>) -> Option<Overlaps<'a>> {
        let runs = version.runs(&file.meta().range);
        let mut above = Vec::from_iter(runs.map(|files| Run {
            files,
            reader: None,
        }));
        let own = above
            .iter()
            .position(|run| Arc::ptr_eq(&run.files[0], file))?;
        let below = above.drain(own..).skip(1).collect();
        Some(Overlaps { above, below })
    }

    /// Returns a value that changes with the set of tables.
    pub(super) fn fingerprint(&self) -> u64 {
        let files = self
            .above
            .iter()
            .chain(&self.below)
            .flat_map(|run| run.files);
        files.fold(1, |hash: u64, it| {
            hash.wrapping_mul(0x100_0000_01b3) ^ it.meta().number
        })
    }

    /// Returns whether a newer entry or range tombstone hides this version of a key.
    pub(crate) fn is_hidden(&mut self, user: &[u8], sequence: u64) -> bool {
        self.above.iter_mut().any(|run| {
            run.find(user)
                .is_ok_and(|(entry, covering)| entry.unwrap_or(0).max(covering) > sequence)
        })
    }

    /// Returns whether an older table may hold the key.
    pub(crate) fn has_older(&mut self, user: &[u8]) -> bool {
        self.below
            .iter_mut()
            .any(|run| !matches!(run.find(user), Ok((None, _))))
    }
}

impl Run<'_> {
    /// Returns the sequence numbers of the key's entry, and of the range tombstone that covers it or 0.
    fn find(&mut self, user: &[u8]) -> Result<(Option<u64>, u64), LsmError> {
        while let [first, rest @ ..] = self.files
            && first.meta().range.ends_before(user)
        {
            (self.files, self.reader) = (rest, None);
        }
        let Some(file) = self
            .files
            .first()
            .filter(|it| it.meta().range.start <= user)
        else {
            return Ok((None, 0));
        };
        let reader = match &mut self.reader {
            Some(reader) => reader,
            None => self
                .reader
                .insert(PointReader::new(file.table()?, ReadPolicy::ReadOnce)),
        };
        let entry = match reader.get(user, &key::encode_seek(user, key::SEQUENCE_MAX))? {
            Lookup::Found(found) => Some(found.sequence),
            Lookup::Reference { sequence, .. } => Some(sequence),
            Lookup::Missing => None,
            Lookup::NeedsRead => unreachable!("the read may wait"),
        };
        Ok((
            entry,
            reader
                .table()
                .tombstones()
                .covering_sequence(user, u64::MAX),
        ))
    }
}
