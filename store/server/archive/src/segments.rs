//! Builds the files that hold the segments of batches and bases.

use std::collections::BTreeMap;
use std::mem::take;

use bytes::{Bytes, BytesMut};
use tinykv_backup::Keys;
use tinykv_backup::file::sha256;
use tinykv_command::archive::EngineWrite;
use tinykv_proto::archive::{Segment, Span};

use crate::files::pack;

/// The size at which a file is full, before compression.
const FILE_BYTES: usize = 4 << 20;

/// Maximum size of a segment with several writes. A segment must fit in a log entry.
const SEGMENT_BYTES_MAX: usize = 2 << 20;

/// Builds one file in memory. The same writes give the same file.
#[derive(Debug, Default)]
pub struct SegmentWriter {
    text: BytesMut,
    segments: Vec<Segment>,
    /// The segment that is being written.
    open: Segment,
    /// Its lowest and highest key of each kind.
    extremes: BTreeMap<u8, [Bytes; 2]>,
}

impl SegmentWriter {
    /// Appends a write, which a region of this version made before the batch's cut with this index.
    ///
    /// # Panics
    /// Panics if the write is a table.
    pub fn add(&mut self, cut: u32, version: u64, write: &EngineWrite) {
        let len = write.encoded_len();
        if (cut, version) != (self.open.cut, self.open.version)
            || self.open.len as usize + len > SEGMENT_BYTES_MAX
        {
            self.end_segment();
        }
        (self.open.cut, self.open.version) = (cut, version);
        self.open.len += len as u32;
        write.encode_into(&mut self.text);
        let (first, last) = match write {
            EngineWrite::Put(key, _) | EngineWrite::Delete(key) => (key, key),
            EngineWrite::DeleteRange(start, end) => (start, end),
            EngineWrite::Table(_) => panic!("an archive holds no tables"),
        };
        let [lowest, highest] = self
            .extremes
            .entry(first[0])
            .or_insert_with(|| [first.clone(), last.clone()]);
        if *first < *lowest {
            lowest.clone_from(first);
        }
        if *last > *highest {
            highest.clone_from(last);
        }
    }

    /// Makes the next write begin a segment.
    pub fn end_segment(&mut self) {
        // The keys are copied, because they share the buffers of their values.
        let span = |[lowest, highest]: [Bytes; 2]| Span {
            start: Bytes::copy_from_slice(&lowest),
            end: [&highest[..], &[0]].concat().into(),
        };
        if self.open.len > 0 {
            self.segments.push(Segment {
                offset: self.text.len() as u32 - self.open.len,
                spans: take(&mut self.extremes).into_values().map(span).collect(),
                ..take(&mut self.open)
            });
        }
    }

    /// Returns whether further writes belong in another file.
    pub fn is_full(&self) -> bool {
        self.text.len() >= FILE_BYTES
    }

    /// Returns the segments and the file's contents, or `None` if nothing was added.
    pub fn finish(mut self, keys: &Keys) -> Option<(Vec<Segment>, Bytes)> {
        self.end_segment();
        let contents = (!self.text.is_empty()).then(|| pack(&self.text, keys))?;
        let (file, key_id) = (sha256(&contents), keys.first_id());
        for segment in &mut self.segments {
            (segment.file, segment.key_id) = (file.clone(), key_id);
        }
        Some((self.segments, contents))
    }
}
