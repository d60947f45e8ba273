//! Encodes the records of a batch on the thread that made it, so that the log's one writer only copies
//! them.

use crate::codec;
use crate::parts::RECORD_BYTES_TARGET;
use crate::stored::StoredRecord;
use crate::{Batch, Record, WalReader};

/// The encoded records of one [`Batch`], for [`crate::Wal::append_encoded`].
///
/// It has only hard states and short lists of entries, which are nearly all records. The encoding of others
/// depends on the log's state or on the size of its segments, and is left to the writer.
#[derive(Debug, Default)]
pub struct BatchEncoding {
    bytes: Vec<u8>,
    /// The length of each record in `bytes`, in the order of the batch. It is 0 if the record is missing.
    lens: Vec<usize>,
}

/// The largest list of entries that is encoded ahead, in bytes. A second copy of a longer one would cost
/// more memory than the writer saves time.
const ENTRIES_BYTES_MAX: usize = RECORD_BYTES_TARGET / 4;

impl WalReader {
    /// Encodes the records of `batch` for this log.
    pub fn encode(&self, batch: &Batch) -> BatchEncoding {
        let mut bytes = Vec::with_capacity(batch.size().min(RECORD_BYTES_TARGET));
        let encode = |record: &Record| {
            let start = bytes.len();
            match *record {
                Record::Entries { group, ref entries } if is_short(entries) => {
                    codec::encode_entries(self.log_id, &mut bytes, group, entries, false);
                }
                Record::HardState { group, hard_state } => {
                    let stored = StoredRecord::HardState { group, hard_state };
                    codec::encode(self.log_id, &mut bytes, &stored);
                }
                _ => {}
            }
            bytes.len() - start
        };
        let lens = batch.records.iter().map(encode).collect();
        BatchEncoding { bytes, lens }
    }
}

impl BatchEncoding {
    /// Returns the number of encoded bytes.
    pub fn size(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the number of records of the batch.
    pub(crate) fn count(&self) -> usize {
        self.lens.len()
    }

    /// Returns the bytes of each record of the batch, which are empty if it was not encoded.
    pub(crate) fn records(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = &self.bytes[..];
        let take = move |len: &usize| rest.split_off(..*len).expect("the lengths add up");
        self.lens.iter().map(take)
    }
}

fn is_short(entries: &[tinykv_raft::Entry]) -> bool {
    let bytes: usize = entries.iter().map(codec::entry_bytes_max).sum();
    !entries.is_empty() && bytes <= ENTRIES_BYTES_MAX
}
