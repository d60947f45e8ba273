//! Backup data files, which hold key-value pairs in ascending order. Encoding is deterministic, so
//! the same pairs produce the same file name.

use bytes::Bytes;
use prost::Message;
use ring::digest::{SHA256, digest};
use tinykv_proto::backup::{Block, Blocks, Cursor, Family, File, Pair};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use crate::{Error, Keys};

/// Maximum size of a block, unless it holds a single pair.
const BLOCK_BYTES: usize = 1 << 20;

/// Upper bound on a decompressed block. It exceeds the largest key plus the largest chunk.
const BLOCK_BYTES_MAX: usize = 17 << 20;

/// The compressed size at which a file is full. A file is also full at eight times this size before
/// compression.
const FILE_BYTES: usize = 32 << 20;

/// Builds a file in memory.
#[derive(Debug, Default)]
pub struct Writer {
    file: File,
    contents: Vec<u8>,
    /// The current [`Block`], encoded but not yet compressed.
    block: Vec<u8>,
    /// The offset of the last pair.
    offset: u64,
}

impl Writer {
    /// Adds a pair.
    ///
    /// # Panics
    /// Panics unless key and offset follow those of the previous pair.
    pub fn add(&mut self, pair: Pair) {
        assert!(
            (&self.file.last_key, self.offset) < (&pair.key, pair.offset),
            "keys ascend"
        );
        if self.block.len() + pair.encoded_len() > BLOCK_BYTES {
            self.end_block();
        }
        prost::encoding::message::encode(1, &pair, &mut self.block);
        let file = &mut self.file;
        if file.bytes == 0 {
            file.first_key = pair.key.clone();
        }
        file.keys += u64::from(pair.offset == 0);
        file.bytes += (pair.key.len() + pair.value.len()) as u64;
        file.checksum = file.checksum.wrapping_add(checksum(&pair.key, &pair.value));
        (file.last_key, self.offset) = (pair.key, pair.offset);
    }

    /// Returns whether the file is full, so that the next pair belongs in a new one.
    pub fn is_full(&self) -> bool {
        self.contents.len() >= FILE_BYTES || self.file.bytes >= 8 * FILE_BYTES as u64
    }

    /// Returns the file's metadata and contents, or `None` if no pairs were added.
    pub fn finish(mut self, family: Family, keys: &Keys) -> Option<(File, Bytes)> {
        self.end_block();
        let contents = keys.encrypt(self.contents.into());
        let file = File {
            sha256: sha256(&contents),
            size: contents.len() as u64,
            family: family.into(),
            key_id: keys.first_id(),
            ..self.file
        };
        (file.bytes > 0).then_some((file, contents))
    }

    fn end_block(&mut self) {
        if !self.block.is_empty() {
            let packed = zstd::bulk::compress(&self.block, 1).expect("any bytes can be compressed");
            prost::encoding::bytes::encode(1, &packed, &mut self.contents);
            self.block.clear();
        }
    }
}

/// Verifies and decrypts a file. Returns its compressed blocks, or `None` if it is damaged.
pub fn verified_blocks(
    file: &File,
    contents: Bytes,
    keys: &Keys,
) -> Result<Option<Vec<Bytes>>, Error> {
    if sha256(&contents) != file.sha256 {
        return Ok(None);
    }
    let text = keys.decrypt(contents, &format!("data/{}", file.sha256))?;
    Ok(text.and_then(|it| Some(Blocks::decode(it).ok()?.blocks)))
}

/// Decodes the pairs of a block. Returns `None` if it is damaged.
pub fn decode_pairs(block: &[u8]) -> Option<Vec<Pair>> {
    let size = usize::try_from(zstd::zstd_safe::get_frame_content_size(block).ok()??).ok()?;
    let block = zstd::bulk::decompress(block, size.min(BLOCK_BYTES_MAX)).ok()?;
    let pairs = Block::decode(Bytes::from(block)).ok()?.pairs;
    pairs
        .is_sorted_by(|one, next| (&one.key, one.offset) < (&next.key, next.offset))
        .then_some(pairs)
}

/// Encodes a cursor as the `start_key` or `resume_key` of a restore.
pub fn encode_cursor(family: Family, cursor: &Cursor) -> Bytes {
    match family {
        Family::Collections => cursor.encode_to_vec().into(),
        _ => cursor.key.clone(),
    }
}

/// The inverse of [`encode_cursor`].
pub fn decode_cursor(family: Family, key: Bytes) -> Result<Cursor, Error> {
    match family {
        Family::Collections => Cursor::decode(key)
            .map_err(|_| Error::Refused("the position of the restore is malformed".to_owned())),
        _ => Ok(Cursor {
            key,
            ..Cursor::default()
        }),
    }
}

/// Returns whether a pair is a client's lock, or the reservation of a waiter.
pub fn is_lock(pair: &Pair) -> bool {
    pair.expires_at_ms > 0 && tinykv_client::lock::is_lock_value(&pair.value)
}

/// Returns the checksum of one pair.
pub fn checksum(key: &[u8], value: &[u8]) -> u64 {
    xxh3_64_with_seed(value, xxh3_64(key))
}

/// Returns the hash that names a file, in hexadecimal.
pub fn sha256(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}
