//! Encodes records into the buffer from which their frame is written.

use tinykv_raft::{Entry, EntryId, GroupId};

use crate::codec::{self, RECORD_HEADER_BYTES, entry_bytes_max, split_by_term};
use crate::frame::FRAME_HEADER_BYTES;
use crate::stored::{Spans, StoredRecord};
use crate::tail::PADDING_BYTES_MAX;
use crate::{Batch, BatchEncoding, Record, WalError};

/// Encoded records, laid out as one frame.
#[derive(Debug, Default)]
pub(crate) struct EncodedRecords {
    /// Room for a frame's header, followed by the records.
    pub(crate) frame: Vec<u8>,
    /// The records, in order.
    pub(crate) list: Vec<EncodedRecord>,
}

/// An encoded record's size, and its decoded form for the index.
#[derive(Clone, Debug)]
pub(crate) struct EncodedRecord {
    pub(crate) len: usize,
    pub(crate) stored: StoredRecord,
}

/// Target size of a record of entries, in bytes. Splitting at this size keeps reading one entry
/// cheap.
pub(crate) const RECORD_BYTES_TARGET: usize = 256 << 10;

/// Maximum size of a record beyond what [`Batch::size`] counts, in bytes.
const RECORD_OVERHEAD_MAX: usize = 64;

impl EncodedRecords {
    /// Returns the encoding of records that the log generates internally.
    pub(crate) fn from_records(
        log_id: u64,
        records: impl IntoIterator<Item = StoredRecord>,
    ) -> EncodedRecords {
        let mut parts = EncodedRecords::default();
        parts.reset(0);
        for stored in records {
            parts.push(log_id, stored);
        }
        parts
    }

    /// Removes all records, and makes room for `bytes` bytes of new ones.
    pub(crate) fn reset(&mut self, bytes: usize) {
        self.list.clear();
        self.frame.clear();
        // Reserve the exact size: a frame can be megabytes long, and growth by doubling would use
        // three times that.
        self.frame
            .reserve_exact(FRAME_HEADER_BYTES as usize + bytes + PADDING_BYTES_MAX);
        self.frame
            .extend_from_slice(&[0; FRAME_HEADER_BYTES as usize]);
    }

    /// Returns the encoded records.
    pub(crate) fn payload(&self) -> &[u8] {
        &self.frame[FRAME_HEADER_BYTES as usize..]
    }

    /// Replaces the records with those of a batch, given the results of its check and the bytes of
    /// those that are already encoded.
    pub(crate) fn set_batch(
        &mut self,
        log_id: u64,
        batch: &Batch,
        encodings: &[BatchEncoding],
        checked: impl Iterator<Item = Option<StoredRecord>>,
        payload_max: usize,
    ) -> Result<(), WalError> {
        self.reset(batch.size() + RECORD_OVERHEAD_MAX * batch.records.len());
        let mut encoded = encodings.iter().flat_map(BatchEncoding::records);
        for (record, stored) in batch.records.iter().zip(checked) {
            let bytes = encoded
                .next()
                .filter(|it| (1..=payload_max).contains(&it.len()));
            match (record, stored, bytes) {
                (&Record::Entries { group, ref entries }, _, Some(bytes)) => {
                    let stored = StoredRecord::Entries {
                        group,
                        spans: split_by_term(entries),
                        carried: false,
                    };
                    self.push_encoded(bytes, stored);
                }
                (Record::Entries { group, entries }, _, None) => {
                    self.push_entries(log_id, *group, entries, false, payload_max);
                }
                (_, Some(stored), Some(bytes)) => self.push_encoded(bytes, stored),
                (_, Some(stored), None) => self.push(log_id, stored),
                (_, None, _) => {}
            }
        }
        self.check_sizes(payload_max)
    }

    /// Replaces the records with one entry, whose command of `len` bytes `command` appends.
    pub(crate) fn set_command(
        &mut self,
        log_id: u64,
        group: GroupId,
        id: EntryId,
        len: usize,
        command: &dyn Fn(&mut Vec<u8>),
    ) {
        self.reset(len + RECORD_OVERHEAD_MAX);
        codec::encode_command(log_id, &mut self.frame, group, id, len, command);
        let mut spans = Spans::None;
        spans.push(id);
        self.list.push(EncodedRecord {
            len: self.payload().len(),
            stored: StoredRecord::Entries {
                group,
                spans,
                carried: false,
            },
        });
    }

    /// Fails if a record is larger than `payload_max`.
    pub(crate) fn check_sizes(&self, payload_max: usize) -> Result<(), WalError> {
        match self.list.iter().find(|part| part.len > payload_max) {
            None => Ok(()),
            Some(part) => Err(WalError::TooLarge {
                bytes: part.len,
                bytes_max: payload_max,
            }),
        }
    }

    fn push_encoded(&mut self, bytes: &[u8], stored: StoredRecord) {
        self.frame.extend_from_slice(bytes);
        let len = bytes.len();
        self.list.push(EncodedRecord { len, stored });
    }

    /// Adds a record of any kind except entries.
    fn push(&mut self, log_id: u64, stored: StoredRecord) {
        let start = self.frame.len();
        codec::encode(log_id, &mut self.frame, &stored);
        let len = self.frame.len() - start;
        self.list.push(EncodedRecord { len, stored });
    }

    /// Adds entries in records of about the target size. A record exceeds `payload_max` only if a
    /// single entry does.
    pub(crate) fn push_entries(
        &mut self,
        log_id: u64,
        group: GroupId,
        entries: &[Entry],
        carried: bool,
        payload_max: usize,
    ) {
        let target = RECORD_BYTES_TARGET.min(payload_max);
        let mut rest = entries;
        while !rest.is_empty() {
            let mut bytes = RECORD_HEADER_BYTES;
            let fits = |entry: &&Entry| {
                bytes += entry_bytes_max(entry);
                bytes <= target
            };
            let count = rest.iter().take_while(fits).count().max(1);
            let (now, later) = rest.split_at(count);
            let start = self.frame.len();
            codec::encode_entries(log_id, &mut self.frame, group, now, carried);
            self.list.push(EncodedRecord {
                len: self.frame.len() - start,
                stored: StoredRecord::Entries {
                    group,
                    spans: split_by_term(now),
                    carried,
                },
            });
            rest = later;
        }
    }
}
