//! Writes a table from entries in ascending order.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_env::{Env, FileHandle};

use super::block::{Block, BlockBuilder};
use super::compress::{Codec, Compressor};
use super::filter;
use super::format::{self, BLOCK_TRAILER_BYTES, Footer, Handle, Properties};
use crate::codec::put_varint;
use crate::key::{self, Kind};
use crate::tombstone::Fragments;
use crate::values::Reference;
use crate::{Compression, FilterKind, LsmError, LsmOptions};

/// Bytes buffered before they are written to the file.
const BUFFER_BYTES: usize = 256 << 10;
/// Bytes written between syncs. A sync of the log waits for all earlier disk writes, so a whole
/// table must not be pending at once. `sync_file_range` in place of `fdatasync` doubles the p99.9
/// of puts.
const SYNC_INTERVAL_BYTES: u64 = 1 << 20;

/// Number of entries between the whole keys of an index partition.
const INDEX_RESTART_INTERVAL: usize = 8;

/// Referenced values count with `1 / REFERENCED_DIVISOR` towards a block's size, which bounds the
/// error of estimates.
const REFERENCED_DIVISOR: u64 = 64;

/// The layout settings of a table.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TableSettings {
    pub(crate) block_bytes: usize,
    pub(crate) block_restart_interval: usize,
    pub(crate) index_partition_bytes: usize,
    pub(crate) compression: Compression,
    pub(crate) filter: FilterKind,
}

impl TableSettings {
    pub(crate) fn new(options: &LsmOptions, last_level: bool) -> TableSettings {
        TableSettings {
            block_bytes: options.block_bytes,
            block_restart_interval: options.block_restart_interval,
            index_partition_bytes: options.index_partition_bytes,
            compression: if last_level {
                options.compression_last_level
            } else {
                options.compression
            },
            filter: options.filter,
        }
    }
}

/// A summary of a finished table.
#[derive(Clone, Debug)]
pub(crate) struct TableSummary {
    /// Size on disk, in bytes.
    pub(crate) size: u64,
    /// The checksum of the table's footer.
    pub(crate) tag: u32,
    pub(crate) properties: Properties,
}

/// A table being written. Its directory entry is not durable until the directory is synced. A
/// caller that abandons the table must remove the file.
#[derive(Debug)]
pub(crate) struct TableWriter {
    /// The output file, or `None` if the whole table stays in the buffer.
    file: Option<FileHandle>,
    settings: TableSettings,
    salt: u64,
    compressor: Compressor,
    /// Bytes not yet written to the file.
    buffer: Vec<u8>,
    /// The file offset at which the buffer starts.
    buffer_offset: u64,
    data: BlockBuilder,
    /// The size of the values to which earlier blocks refer.
    referenced_before: u64,
    /// The input block, whose compressed form is reused if the output equals it.
    expected: Option<Arc<Block>>,
    index: BlockBuilder,
    top: BlockBuilder,
    /// Hashes of the user keys of this partition, or of their prefixes.
    hashes: Vec<u64>,
    last_key: Vec<u8>,
    properties: Properties,
}

impl TableWriter {
    pub(crate) fn create(
        env: &Arc<dyn Env>,
        path: &Path,
        settings: TableSettings,
        external: bool,
    ) -> Result<TableWriter, LsmError> {
        Ok(TableWriter {
            file: Some(env.create(path)?),
            ..TableWriter::in_memory(settings, env.random_u64(), external)
        })
    }

    pub(crate) fn in_memory(settings: TableSettings, salt: u64, external: bool) -> TableWriter {
        TableWriter {
            file: None,
            settings,
            salt,
            compressor: Compressor::default(),
            buffer: Vec::new(),
            buffer_offset: 0,
            data: BlockBuilder::new(settings.block_restart_interval),
            index: BlockBuilder::new(INDEX_RESTART_INTERVAL),
            top: BlockBuilder::new(1),
            expected: None,
            referenced_before: 0,
            hashes: Vec::new(),
            last_key: Vec::new(),
            properties: Properties {
                smallest_sequence: u64::MAX,
                external,
                prefix_rule: match settings.filter {
                    FilterKind::Prefix(rule) => Some(rule),
                    FilterKind::None | FilterKind::WholeKey => None,
                },
                ..Properties::default()
            },
        }
    }

    /// Returns the table's size so far in bytes, including the unfinished block.
    pub(crate) fn size(&self) -> u64 {
        self.offset() + self.data.size() as u64
    }

    /// Returns the last internal key added, or an empty slice if there is none.
    pub(crate) fn last_key(&self) -> &[u8] {
        &self.last_key
    }

    /// Raises the table's largest sequence number, which orders level 0.
    pub(crate) fn raise_largest_sequence(&mut self, sequence: u64) {
        self.properties.largest_sequence = self.properties.largest_sequence.max(sequence);
    }

    /// Announces that the next entries come from `block`. If exactly those follow, its compressed
    /// form is copied.
    pub(crate) fn expect_block(&mut self, block: &Arc<Block>) -> Result<(), LsmError> {
        if self.settings.compression == Compression::Zstd
            && (self.data.is_empty() || self.data.size() >= self.settings.block_bytes / 2)
        {
            self.end_block()?;
            self.expected = Some(Arc::clone(block));
        }
        Ok(())
    }

    /// Appends an entry, which must sort after all earlier ones.
    pub(crate) fn add(&mut self, internal: &[u8], value: &[u8]) -> Result<(), LsmError> {
        assert!(
            self.last_key.is_empty() || key::compare(&self.last_key, internal).is_lt(),
            "entries of a table rise"
        );
        let (sequence, kind) = key::split_trailer(internal).expect("internal keys have a trailer");
        let user = key::user_key(internal);
        if self.properties.entries == 0 {
            self.properties.smallest = Bytes::copy_from_slice(user);
        }
        if self.settings.filter != FilterKind::None
            && (self.hashes.is_empty() || key::user_key(&self.last_key) != user)
        {
            let hash = filter::hash(user, self.properties.prefix_rule.as_ref());
            if self.hashes.last() != Some(&hash) {
                self.hashes.push(hash);
            }
        }
        self.data.add(internal, value);
        self.last_key.clear();
        self.last_key.extend_from_slice(internal);
        let properties = &mut self.properties;
        properties.entries += 1;
        properties.deletes += u64::from(kind == Kind::Delete as u8);
        let (len, stored) = Reference::of(internal, value)
            .map_or((value.len(), 0), |it| (it.len as usize, it.stored));
        properties.raw_bytes += (user.len() + len) as u64;
        properties.referenced_bytes += u64::from(stored);
        properties.smallest_sequence = properties.smallest_sequence.min(sequence);
        properties.largest_sequence = properties.largest_sequence.max(sequence);
        let referenced = properties.referenced_bytes - self.referenced_before;
        if self.data.size() + (referenced / REFERENCED_DIVISOR) as usize
            >= self.settings.block_bytes
        {
            self.end_block()?;
        }
        Ok(())
    }

    /// Completes and syncs the file. `tombstones` may extend beyond the table's keys.
    pub(crate) fn finish(mut self, tombstones: &Fragments) -> Result<TableSummary, LsmError> {
        let tag = self.append_metadata(tombstones)?;
        self.write_buffer()?;
        if let Some(file) = &self.file {
            file.sync_data().map_err(LsmError::from_sync)?;
        }
        Ok(TableSummary {
            size: self.offset(),
            tag,
            properties: self.properties,
        })
    }

    /// Completes a table in memory.
    pub(crate) fn into_bytes(mut self) -> Result<Bytes, LsmError> {
        self.append_metadata(&Fragments::default())?;
        Ok(self.buffer.into())
    }

    /// Appends the sections that follow the data, and returns the footer's checksum.
    fn append_metadata(&mut self, tombstones: &Fragments) -> Result<u32, LsmError> {
        self.end_block()?;
        self.end_partition()?;
        self.set_bounds(tombstones);
        let top_index = if self.top.is_empty() {
            Handle::default()
        } else {
            let top = self.top.finish();
            self.append(&top, Compression::None)?
        };
        let tombstones = if tombstones.is_empty() {
            Handle::default()
        } else {
            self.append(&tombstones.encode(), self.settings.compression)?
        };
        let encoded = self.properties.encode();
        let properties = self.append(&encoded, Compression::None)?;
        let footer = Footer {
            salt: self.salt,
            top_index,
            tombstones,
            properties,
        }
        .encode();
        let (_, tag) = Footer::decode(&footer).expect("what was just encoded decodes");
        self.buffer.extend_from_slice(&footer);
        Ok(tag)
    }

    fn set_bounds(&mut self, tombstones: &Fragments) {
        let properties = &mut self.properties;
        let has_entries = properties.entries > 0;
        if has_entries {
            properties.largest = Bytes::copy_from_slice(key::user_key(&self.last_key));
        }
        if let (Some((start, end)), Some((oldest, newest))) =
            (tombstones.span(), tombstones.sequence_bounds())
        {
            if !has_entries || start < &properties.smallest {
                properties.smallest = start.clone();
            }
            if !has_entries || end > &properties.largest {
                properties.largest = end.clone();
                properties.largest_excluded = true;
            }
            properties.range_tombstones = tombstones.len() as u64;
            properties.smallest_sequence = properties.smallest_sequence.min(oldest);
            properties.largest_sequence = properties.largest_sequence.max(newest);
        }
        if properties.smallest_sequence == u64::MAX {
            properties.smallest_sequence = 0;
        }
    }

    fn end_block(&mut self) -> Result<(), LsmError> {
        if self.data.is_empty() {
            return Ok(());
        }
        let block = self.data.finish();
        let same = self.expected.take().filter(|it| it.bytes() == block);
        let handle = match same.as_ref().and_then(|it| it.compressed.as_ref()) {
            Some(compressed) => self.append_encoded(Codec::Zstd, compressed)?,
            None => self.append(&block, self.settings.compression)?,
        };
        let mut value = Vec::new();
        handle.encode_into(&mut value);
        let referenced = self.properties.referenced_bytes;
        if referenced > 0 {
            put_varint(
                &mut value,
                std::mem::replace(&mut self.referenced_before, referenced),
            );
            put_varint(&mut value, referenced);
        }
        self.index.add(&self.last_key, &value);
        self.properties.data_blocks += 1;
        if self.index.size() >= self.settings.index_partition_bytes {
            self.end_partition()?;
        }
        Ok(())
    }

    fn end_partition(&mut self) -> Result<(), LsmError> {
        if self.index.is_empty() {
            return Ok(());
        }
        let filter = match filter::build(std::mem::take(&mut self.hashes)) {
            Some(filter) => self.append(&filter, Compression::None)?,
            None => Handle::default(),
        };
        let block = self.index.finish();
        let index = self.append(&block, Compression::None)?;
        let mut value = Vec::new();
        index.encode_into(&mut value);
        filter.encode_into(&mut value);
        if self.referenced_before > 0 {
            put_varint(&mut value, self.referenced_before);
        }
        self.top.add(&self.last_key, &value);
        Ok(())
    }

    fn append(&mut self, block: &[u8], compression: Compression) -> Result<Handle, LsmError> {
        match self.compressor.compress(block, compression) {
            Some((codec, bytes)) => self.append_encoded(codec, &bytes),
            None => self.append_encoded(Codec::Stored, block),
        }
    }

    fn append_encoded(&mut self, codec: Codec, body: &[u8]) -> Result<Handle, LsmError> {
        let offset = self.offset();
        let len = format::frame_into(&mut self.buffer, codec, body, self.salt, offset);
        assert_eq!(
            self.offset(),
            offset + u64::from(len) + BLOCK_TRAILER_BYTES as u64
        );
        if self.buffer.len() >= BUFFER_BYTES {
            self.write_buffer()?;
        }
        Ok(Handle { offset, len })
    }

    fn write_buffer(&mut self) -> Result<(), LsmError> {
        let Some(file) = &self.file else {
            return Ok(());
        };
        file.write_at(&self.buffer, self.buffer_offset)?;
        if self.offset() / SYNC_INTERVAL_BYTES > self.buffer_offset / SYNC_INTERVAL_BYTES {
            file.sync_data().map_err(LsmError::from_sync)?;
        }
        self.buffer_offset = self.offset();
        self.buffer.clear();
        Ok(())
    }

    fn offset(&self) -> u64 {
        self.buffer_offset + self.buffer.len() as u64
    }
}
