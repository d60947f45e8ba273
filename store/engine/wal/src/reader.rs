//! Reads log entries concurrently with the writer.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tinykv_env::Env;
use tinykv_raft::{Entry, EntryId, GroupId, LogIndex, Term};

use crate::ReadError;
use crate::codec::next_record;
use crate::index::Index;
use crate::runs::Run;
use crate::segment::Segment;

/// A reader of the log. It is cheap to clone and can be used from any thread while the writer runs.
/// It sees all appended entries, whether or not they are durable.
#[derive(Clone)]
pub struct WalReader {
    pub(crate) log_id: u64,
    pub(crate) index: Arc<Mutex<Index>>,
    pub(crate) env: Arc<dyn Env>,
    pub(crate) dir: Arc<Path>,
}

/// The extent of a group's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Extent {
    /// The last truncated entry. The log starts after it.
    pub truncated: EntryId,
    /// The last entry appended, or `truncated` if the log is empty.
    pub last: EntryId,
    /// The last index known to be durable in this log.
    pub durable: LogIndex,
    /// Approximate size of the entries in the log, in bytes.
    pub bytes: u64,
}

impl WalReader {
    /// Returns the approximate size of the log's files, including spare ones.
    pub fn file_bytes(&self) -> u64 {
        self.index.lock().file_bytes
    }

    /// Returns the entries `from..=upto`, limited to a total [`Entry::size`] of `bytes_max`. At
    /// least one entry is returned.
    ///
    /// # Errors
    /// Returns `Truncated` if `from` has been truncated, `BeyondEnd` if it has not been written
    /// yet, and `Corrupt` if the file's contents differ from what was written.
    pub fn entries(
        &self,
        group: GroupId,
        from: LogIndex,
        upto: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        let pieces = self.locate(group, from, upto, bytes_max)?;
        let mut entries: Vec<Entry> = Vec::new();
        let mut bytes = 0;
        for (segment, run) in pieces {
            let read = read_record(self.log_id, &segment, group, &run);
            for entry in
                read.inspect_err(|error| self.index.lock().on_read_error(segment.number, error))?
            {
                let index = entry.id.index;
                let wanted = from.max(run.span.first)..=upto.min(run.span.last);
                if !wanted.contains(&index) {
                    continue;
                }
                bytes += entry.size();
                if bytes > bytes_max && !entries.is_empty() {
                    return Ok(entries);
                }
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    /// Returns the extent of a group's log, or `None` if the group is not in the log.
    pub fn extent(&self, group: GroupId) -> Option<Extent> {
        let index = self.index.lock();
        let log = index.groups.get(group)?;
        Some(log.extent(index.durable))
    }

    /// Returns a group's last truncated entry, or `None` if the group is not in the log.
    pub fn truncated(&self, group: GroupId) -> Option<EntryId> {
        Some(self.index.lock().groups.get(group)?.state.truncated)
    }

    /// Returns a group's last durable index, or `None` if the group is not in the log. Later
    /// entries must not be applied (invariant 6).
    pub fn durable_index(&self, group: GroupId) -> Option<LogIndex> {
        let index = self.index.lock();
        let log = index.groups.get(group)?;
        Some(log.durable_index(index.durable))
    }

    /// Returns the first of these indexes that is beyond its group's [durable
    /// index](WalReader::durable_index). Groups that are not in the log are skipped. The log is
    /// locked once, while `indexes` is iterated.
    pub fn first_not_durable(
        &self,
        indexes: impl Iterator<Item = (GroupId, LogIndex)>,
    ) -> Option<(GroupId, LogIndex)> {
        self.index.lock().first_not_durable(indexes)
    }

    /// Like [`WalReader::first_not_durable`], but finds nothing while another thread has locked the log.
    pub fn try_first_not_durable(
        &self,
        indexes: impl Iterator<Item = (GroupId, LogIndex)>,
    ) -> Option<(GroupId, LogIndex)> {
        self.index.try_lock()?.first_not_durable(indexes)
    }

    /// Returns the term of an index between the truncation point and the last entry, inclusive.
    pub fn term(&self, group: GroupId, index: LogIndex) -> Option<Term> {
        self.index.lock().groups.get(group)?.term(index)
    }

    /// Returns the snapshot that a group is installing according to the log, whether or not that
    /// record is durable.
    pub fn installing(&self, group: GroupId) -> Option<EntryId> {
        let index = self.index.lock();
        let installing = &index.groups.get(group)?.state.installing;
        installing.as_ref().map(|(snapshot, _)| *snapshot)
    }

    /// Returns the groups in the log, in ascending order.
    pub fn groups(&self) -> Vec<GroupId> {
        self.index.lock().groups.iter().map(|it| it.0).collect()
    }

    /// Returns the records to read. Each comes with a reference to its segment, which prevents
    /// recycling during the read.
    fn locate(
        &self,
        group: GroupId,
        from: LogIndex,
        upto: LogIndex,
        bytes_max: usize,
    ) -> Result<Vec<(Arc<Segment>, Run)>, ReadError> {
        let index = self.index.lock();
        let log = index
            .groups
            .get(group)
            .ok_or(ReadError::UnknownGroup(group))?;
        let truncated = log.state.truncated.index;
        if from <= truncated {
            return Err(ReadError::Truncated {
                group,
                upto: truncated,
            });
        }
        let mut pieces = Vec::new();
        let mut bytes = 0u64;
        for run in log.runs_from(from) {
            let enough = bytes > bytes_max as u64 && !pieces.is_empty();
            if run.span.first > upto || run.at >= index.written || enough {
                break;
            }
            if let Some(used) = index.segments.get(&run.at.segment()) {
                pieces.push((used.segment.clone(), *run));
                // Only part of the first record may be needed, so it does not count towards the
                // limit.
                let whole = run.span.first >= from;
                bytes += if whole { u64::from(run.len) } else { 0 };
            }
        }
        if pieces.is_empty() {
            return Err(ReadError::BeyondEnd {
                group,
                last: log.last().index,
            });
        }
        Ok(pieces)
    }
}

impl fmt::Debug for WalReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("WalReader").finish_non_exhaustive()
    }
}

/// Reads and verifies the record that holds a run.
pub(crate) fn read_record(
    log_id: u64,
    segment: &Segment,
    group: GroupId,
    run: &Run,
) -> Result<Vec<Entry>, ReadError> {
    assert_eq!(
        run.at.segment(),
        segment.number,
        "a record is looked for in another segment"
    );
    let corrupt = |what| ReadError::Corrupt {
        path: segment.file.path().to_owned(),
        offset: u64::from(run.at.offset()),
        what,
    };
    let mut bytes = vec![0; run.len as usize];
    segment
        .file
        .read_exact_at(&mut bytes, u64::from(run.at.offset()))
        .map_err(|e| ReadError::Io(Arc::new(e)))?;
    let found = next_record(log_id, &bytes, 0)
        .ok_or_else(|| corrupt("the checksum of a record does not match"))?;
    let (owner, entries) = found
        .entries()
        .ok_or_else(|| corrupt("a record of entries holds something else"))?;
    let holds = |index: LogIndex| {
        entries
            .iter()
            .any(|entry| entry.id.index == index && entry.id.term == run.span.term)
    };
    if owner != group || !holds(run.span.first) || !holds(run.span.last) {
        return Err(corrupt("a record holds other entries than were written"));
    }
    Ok(entries)
}
