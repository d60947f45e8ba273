//! Writes the records of a batch that hold collections.
//!
//! A small collection is one unit. A long one goes through a draft, and may continue in the next batch.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_records::Record;
use tinykv_records::text::escaped;
use tinykv_redis::units::SendError;
use tinykv_types::portable::draft::DraftId;
use tinykv_types::portable::{Answer, Chunk, OnConflict, Request};

use crate::collections::{Client, build_unit, extract_answer};

/// Size of the chunks after which a call takes no further one. A leader runs about as much at a time.
const CALL_BYTES: usize = 128 << 10;

/// The long collections that are begun and not complete, by key. Concurrent batches share no key.
#[derive(Clone, Default)]
pub(super) struct Uploads(Arc<Mutex<BTreeMap<Bytes, Upload>>>);

/// The progress of a long collection.
#[derive(Clone, Copy, Default)]
struct Upload {
    draft: Option<DraftId>,
    /// The number of elements that the leader has acknowledged.
    end: u64,
}

/// The chunks that are still to be written, with their keys.
#[derive(Default)]
pub(super) struct PendingChunks {
    /// The small collections, encoded.
    small: VecDeque<(Bytes, Bytes)>,
    /// The long collections. The one that continues an earlier batch is written last, because it fails if that
    /// batch has failed.
    long: VecDeque<(Bytes, Vec<Chunk>)>,
}

impl PendingChunks {
    /// Separates records into strings and chunks. Records that a later one replaces are left out, so the
    /// two have no key in common.
    pub(super) fn separate(records: &[Record]) -> (Vec<Record>, PendingChunks) {
        let mut strings = BTreeMap::new();
        let mut collections = BTreeMap::<Bytes, Vec<Chunk>>::new();
        for record in records {
            if !record.is_continuation() {
                strings.remove(&record.key);
                collections.remove(&record.key);
            }
            let Some(chunk) = record.chunk() else {
                strings.insert(&record.key, record.clone());
                continue;
            };
            let chunks = collections.entry(record.key.clone()).or_default();
            for next in chunk.split() {
                match chunks.last_mut() {
                    Some(last) if last.has_room() => last.join(next),
                    _ => chunks.push(next),
                }
            }
        }
        let mut pending = PendingChunks::default();
        for (key, chunks) in collections {
            match &chunks[0] {
                only if only.is_small_collection() => pending.small.push_back((key, only.encode())),
                first if first.offset == 0 => pending.long.push_front((key, chunks)),
                _ => pending.long.push_back((key, chunks)),
            }
        }
        (strings.into_values().collect(), pending)
    }

    /// Writes the collections, until one fails.
    pub(super) async fn write(
        &mut self,
        client: &Client,
        uploads: &Uploads,
    ) -> Result<(), SendError> {
        // Even after a failure, no later batch may continue an older collection of the same key.
        for (key, _) in self.long.iter().filter(|(_, it)| it[0].offset == 0) {
            uploads.0.lock().remove(key);
        }
        self.write_small(client).await?;
        while let Some((key, chunks)) = self.long.front() {
            for chunk in chunks {
                uploads.write(client, key, chunk).await?;
            }
            self.long.pop_front();
        }
        Ok(())
    }

    async fn write_small(&mut self, client: &Client) -> Result<(), SendError> {
        while !self.small.is_empty() {
            let (mut units, mut bytes) = (Vec::new(), 0);
            for (key, chunk) in &self.small {
                units.push(build_unit(key, Request::Load(chunk.clone())));
                bytes += key.len() + chunk.len();
                if bytes >= CALL_BYTES {
                    break;
                }
            }
            let (results, mut refusal) = (client.run(units).await?, None);
            let mut results = results.iter();
            self.small.retain(
                |(key, _)| match results.next().map(|it| extract_answer(key, it)) {
                    Some(Ok(_)) => false,
                    Some(Err(failure)) => {
                        refusal.get_or_insert(failure);
                        true
                    }
                    None => true,
                },
            );
            if let Some(failure) = refusal {
                return Err(failure);
            }
        }
        Ok(())
    }

    /// Returns the keys that are not completely written.
    pub(super) fn into_keys(self) -> BTreeSet<Bytes> {
        let small = self.small.into_iter().map(|(key, _)| key);
        small
            .chain(self.long.into_iter().map(|(key, _)| key))
            .collect()
    }
}

impl Uploads {
    /// Writes a chunk of a long collection. The last one also publishes the collection.
    async fn write(&self, client: &Client, key: &Bytes, chunk: &Chunk) -> Result<(), SendError> {
        let mut upload = self.0.lock().get(key).copied().unwrap_or_default();
        if upload.end < chunk.offset {
            return Err(SendError::Undetermined(format!(
                "`{}`: an earlier record of the collection is undetermined",
                escaped(key)
            )));
        }
        upload.build(client, key, chunk).await?;
        upload.end = chunk.end();
        if chunk.is_last {
            self.0.lock().remove(key)
        } else {
            self.0.lock().insert(key.clone(), upload)
        };
        Ok(())
    }
}

impl Upload {
    async fn build(
        &mut self,
        client: &Client,
        key: &Bytes,
        chunk: &Chunk,
    ) -> Result<(), SendError> {
        let mut encoded = chunk.encode();
        // A first chunk begins no draft if the key's expiry has passed.
        while self.draft.is_some() || chunk.offset == 0 {
            let request = Request::Build {
                draft: self.draft,
                existing: OnConflict::Replace,
                chunk: std::mem::replace(&mut encoded, chunk.tail().encode()),
            };
            match send(client, key, request).await? {
                Answer::Building(draft) => self.draft = Some(draft),
                _ => break,
            }
            if !chunk.is_last {
                break;
            }
        }
        Ok(())
    }
}

async fn send(client: &Client, key: &Bytes, request: Request) -> Result<Answer, SendError> {
    extract_answer(key, &client.run(vec![build_unit(key, request)]).await?[0])
}
