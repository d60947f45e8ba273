//! Reads the pairs that a restore requests from a backup file, under their new keys, in batches
//! that fit one table.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_backup::{contains, file};
use tinykv_command::value::PlacementTime;
use tinykv_keys::Database;
use tinykv_machine::space;
use tinykv_proto::backup::{Cursor, Family, File, Pair, RestoreFileRequest};
use tinykv_replica::RegionState;
use tinykv_types::portable::{Chunk, convert_expiries};

use super::pairs::is_internal;

/// Maximum size of a batch in bytes, unless it has only one pair. Its table fits in a log entry
/// even if it is incompressible.
const BYTES_MAX: usize = 8 << 20;
/// Fixed cost per pair in bytes. It also limits the number of keys that a shard looks up for one
/// entry.
const PAIR_OVERHEAD: usize = 64;

pub(super) struct Batches {
    request: Arc<RestoreFileRequest>,
    /// The position of the first wanted pair.
    start: Cursor,
    blocks: Vec<Bytes>,
    /// The position of the next block, once the first wanted one has been found.
    next_block: Option<usize>,
    /// The region, soon after whose end a batch ends.
    state: Arc<RegionState>,
    /// The unread pairs of the current block.
    left: VecDeque<Pair>,
    bytes_max: usize,
}

impl Batches {
    /// Creates a reader whose batches are small enough that a memtable of `memtable_bytes` holds
    /// several.
    pub(super) fn new(
        request: Arc<RestoreFileRequest>,
        start: Cursor,
        blocks: Vec<Bytes>,
        state: Arc<RegionState>,
        memtable_bytes: u64,
    ) -> Batches {
        Batches {
            request,
            start,
            blocks,
            next_block: None,
            state,
            left: VecDeque::new(),
            bytes_max: BYTES_MAX.min(memtable_bytes as usize / 4),
        }
    }

    /// Returns the next batch, which is empty at the end of the file, or `None` if the file is
    /// damaged.
    pub(super) fn read(&mut self) -> Option<Vec<Pair>> {
        let (mut batch, mut bytes) = (Vec::new(), 0);
        loop {
            while let Some(pair) = self.left.front() {
                // A key may appear six times: in a version, in a body, and in two index levels of
                // each.
                bytes += 6 * pair.key.len() + pair.value.len() + PAIR_OVERHEAD;
                if bytes > self.bytes_max && !batch.is_empty() {
                    return Some(batch);
                }
                batch.extend(self.left.pop_front());
            }
            let at = self.next_block.unwrap_or_else(|| self.find_first_block());
            let bounds = space::bounds(&self.state.region);
            let is_outside = |pair: &Pair| !contains(&bounds, family(&self.request), &pair.key);
            if at == self.blocks.len() || batch.last().is_some_and(is_outside) {
                return Some(batch);
            }
            let pairs = file::decode_pairs(&self.blocks[at])?;
            self.left = select_pairs(&self.request, &self.start, pairs).into();
            self.next_block = Some(at + 1);
        }
    }

    /// Returns the position of the first block that may have a wanted pair.
    fn find_first_block(&self) -> usize {
        let request = &self.request;
        let rest = self.start.key.strip_prefix(&request.new_prefix[..]);
        let start = [&request.prefix, rest.unwrap_or_default()].concat();
        if request.file.as_ref().is_none_or(|it| start <= it.first_key) {
            return 0;
        }
        self.blocks.partition_point(|block| {
            let last = file::decode_pairs(block).and_then(|mut pairs| pairs.pop());
            last.is_some_and(|last| last.key < start)
        })
    }
}

fn family(request: &RestoreFileRequest) -> Family {
    request.file.as_ref().map(File::family).unwrap_or_default()
}

fn select_pairs(request: &RestoreFileRequest, start: &Cursor, mut pairs: Vec<Pair>) -> Vec<Pair> {
    let family = family(request);
    pairs.retain_mut(|pair| {
        let Some(rest) = pair.key.strip_prefix(&request.prefix[..]) else {
            return false;
        };
        if request.skips_databases && Database::of(&pair.key).is_some_and(|(it, _)| it.number() > 0)
        {
            return false;
        }
        if request.prefix != request.new_prefix {
            // Backups from older releases contain internal keys, which cannot be moved to another
            // prefix. Nor can the libraries of functions.
            let is_library = family == Family::Raw && pair.key.starts_with(Database::FUNCTIONS);
            if is_library || is_internal(family, &pair.key) {
                return false;
            }
            pair.key = [&request.new_prefix, rest].concat().into();
        }
        (&pair.key, pair.offset) >= (&start.key, start.offset)
    });
    if request.expiry_delay_ms > 0 {
        for pair in &mut pairs {
            delay_expiries(pair, family, request.expiry_delay_ms);
        }
    }
    pairs
}

/// Delays the expiry of a pair, and those of the fields in its chunk.
fn delay_expiries(pair: &mut Pair, family: Family, delay_ms: u64) {
    let delay = |time: PlacementTime| PlacementTime(time.0.saturating_add(delay_ms));
    if pair.expires_at_ms > 0 {
        pair.expires_at_ms = delay(PlacementTime(pair.expires_at_ms)).0;
    }
    // A damaged chunk is reported when it is restored.
    if family == Family::Collections
        && let Some(mut chunk) = Chunk::decode(&pair.value)
    {
        convert_expiries(&mut chunk, &delay);
        pair.value = chunk.encode();
    }
}
