//! Writes the records of a batch that hold collections.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use tinykv_redis::units::SendError;
use tinykv_types::portable::{Chunk, Request};

use crate::command::keys::collections::{Client, build_unit, extract_answer};
use crate::records::Record;

/// Size of the chunks after which a call takes no further one. A leader runs about as much at a time.
const CALL_BYTES: usize = 128 << 10;

/// The chunks that are still to be written, encoded, with their keys.
pub(super) struct PendingChunks(VecDeque<(Bytes, Bytes)>);

impl PendingChunks {
    /// Separates records into strings and chunks. Records that a later one replaces are left out, so the
    /// two have no key in common.
    pub(super) fn separate(records: &[Record]) -> (Vec<Record>, PendingChunks) {
        let mut strings = BTreeMap::new();
        let mut collections = BTreeMap::<&Bytes, Vec<Bytes>>::new();
        for record in records {
            let chunk = record.chunk();
            if chunk.as_ref().is_none_or(|chunk| chunk.offset == 0) {
                strings.remove(&record.key);
                collections.remove(&record.key);
            }
            match chunk.map(Chunk::split) {
                Some(chunks) => collections
                    .entry(&record.key)
                    .or_default()
                    .extend(chunks.iter().map(Chunk::encode)),
                None => drop(strings.insert(&record.key, record.clone())),
            }
        }
        let loads = collections
            .into_iter()
            .flat_map(|(key, chunks)| chunks.into_iter().map(|it| (key.clone(), it)));
        (
            strings.into_values().collect(),
            PendingChunks(loads.collect()),
        )
    }

    /// Writes the chunks in order, until one fails.
    pub(super) async fn write(&mut self, client: &Client) -> Result<(), SendError> {
        while !self.0.is_empty() {
            let (mut units, mut bytes) = (Vec::new(), 0);
            for (key, chunk) in &self.0 {
                units.push(build_unit(key, Request::Load(chunk.clone())));
                bytes += key.len() + chunk.len();
                if bytes >= CALL_BYTES {
                    break;
                }
            }
            let (results, mut refusal) = (client.run(units).await?, None);
            let mut results = results.iter();
            self.0.retain(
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
        self.0.into_iter().map(|(key, _)| key).collect()
    }
}
