//! Reads the segments of a replay, and downloads their files several at a time.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use tinykv_archive::Archive;
use tinykv_proto::archive::Segment;

use super::{ArchiveService, malformed};
use crate::serve::ServeError;

const DOWNLOADS_AT_ONCE: usize = 8;

const CACHE_BYTES_MAX: usize = 32 << 20;

/// The files that were read last, by hash, so that a replay finds those of its check.
#[derive(Debug, Default)]
pub(super) struct FileCache(VecDeque<(String, Bytes)>);

/// Reads a list of segments in order.
pub(super) struct SegmentReader<'a> {
    service: &'a ArchiveService,
    archive: &'a Archive,
    /// The name of the base, if the segments are of one.
    base: &'a str,
    /// The contents of all files, in the order of their first segments.
    downloads: BoxStream<'a, Result<Bytes, ServeError>>,
    /// For each file, whether it was taken from `downloads`.
    is_taken: BTreeMap<&'a str, bool>,
}

impl<'a> SegmentReader<'a> {
    pub(super) fn new(
        service: &'a ArchiveService,
        archive: &'a Archive,
        base: &'a str,
        segments: &[&'a Segment],
    ) -> SegmentReader<'a> {
        let mut is_taken = BTreeMap::new();
        let firsts = segments
            .iter()
            .filter(|it| is_taken.insert(&it.file[..], false).is_none());
        let downloads = Vec::from_iter(firsts.map(|it| service.read_file(archive, base, it)));
        SegmentReader {
            service,
            archive,
            base,
            downloads: stream::iter(downloads).buffered(DOWNLOADS_AT_ONCE).boxed(),
            is_taken,
        }
    }

    /// Returns the writes of the list's next segment.
    pub(super) async fn read(&mut self, segment: &'a Segment) -> Result<Bytes, ServeError> {
        let text = if self.is_taken.insert(&segment.file, true) == Some(false) {
            self.downloads
                .next()
                .await
                .expect("each file has a download")?
        } else {
            self.service
                .read_file(self.archive, self.base, segment)
                .await?
        };
        self.service
            .files
            .lock()
            .insert(&segment.file, text.clone());
        let part = text
            .get(segment.offset as usize..)
            .and_then(|it| it.get(..segment.len as usize));
        Ok(text.slice_ref(part.ok_or_else(malformed)?))
    }
}

impl ArchiveService {
    /// Returns the verified contents of a segment's file. A cached file leaves the cache.
    async fn read_file(
        &self,
        archive: &Archive,
        base: &str,
        segment: &Segment,
    ) -> Result<Bytes, ServeError> {
        if let Some(text) = self.files.lock().take(&segment.file) {
            return Ok(text);
        }
        let stored = archive.read_file(segment.batch, segment).await?;
        let (same, hash) = (archive.clone(), segment.file.clone());
        let unpacked = self.on_pool(move || Ok(same.unpack(hash.as_bytes(), stored)?));
        match unpacked.await? {
            Some(text) => Ok(text),
            None => Err(archive
                .mark_damaged(segment.batch, base, segment)
                .await
                .into()),
        }
    }
}

impl FileCache {
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }

    fn take(&mut self, hash: &str) -> Option<Bytes> {
        let at = self.0.iter().rposition(|it| it.0 == hash)?;
        Some(self.0.remove(at)?.1)
    }

    fn insert(&mut self, hash: &str, text: Bytes) {
        let mut bytes = text.len() + self.0.iter().map(|it| it.1.len()).sum::<usize>();
        while let Some((_, oldest)) = self.0.pop_front_if(|_| bytes > CACHE_BYTES_MAX) {
            bytes -= oldest.len();
        }
        self.0.push_back((hash.to_owned(), text));
    }
}
