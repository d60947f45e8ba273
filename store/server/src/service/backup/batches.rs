//! The pairs of a file that a restore asks for, under their new keys, a table's worth at a time.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_backup::file;
use tinykv_proto::backup::{File, Pair, RestoreFileRequest};

use super::pairs::is_internal;

/// Bytes of a batch, unless it has one pair. Its table fits a log entry even if it cannot be compressed.
const BYTES_MAX: usize = 8 << 20;
/// Counted for each pair beside its bytes. It also bounds the keys that a shard looks up for one entry.
const PAIR_OVERHEAD: usize = 64;

pub(super) struct Batches {
    request: Arc<RestoreFileRequest>,
    blocks: std::vec::IntoIter<Bytes>,
    /// The rest of the last block.
    left: VecDeque<Pair>,
    bytes_max: usize,
}

impl Batches {
    /// Batches of which a memtable of this size holds several.
    pub(super) fn new(
        request: Arc<RestoreFileRequest>,
        blocks: Vec<Bytes>,
        memtable_bytes: u64,
    ) -> Batches {
        Batches {
            request,
            blocks: blocks.into_iter(),
            left: VecDeque::new(),
            bytes_max: BYTES_MAX.min(memtable_bytes as usize / 4),
        }
    }

    /// The next batch; an empty one at the end. `None`: the file is damaged.
    pub(super) fn read(&mut self) -> Option<Vec<Pair>> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        loop {
            while let Some(pair) = self.left.front() {
                // A key may stand in a version, a body, and two levels of the index of each.
                bytes += 6 * pair.key.len() + pair.value.len() + PAIR_OVERHEAD;
                if bytes > self.bytes_max && !batch.is_empty() {
                    return Some(batch);
                }
                batch.extend(self.left.pop_front());
            }
            match self.blocks.next() {
                Some(block) => self.left = wanted(&self.request, file::pairs(&block)?).into(),
                None => return Some(batch),
            }
        }
    }
}

fn wanted(request: &RestoreFileRequest, mut pairs: Vec<Pair>) -> Vec<Pair> {
    let family = request.file.as_ref().map(File::family).unwrap_or_default();
    pairs.retain_mut(|pair| {
        let Some(rest) = pair.key.strip_prefix(&request.prefix[..]) else {
            return false;
        };
        if request.prefix != request.new_prefix {
            // Backups of older releases have such keys, and no other prefix fits them.
            if is_internal(family, &pair.key) {
                return false;
            }
            pair.key = [&request.new_prefix, rest].concat().into();
        }
        pair.key >= request.start_key
    });
    pairs
}
