//! The pairs of one family in a [`Source`], in key order.

use std::collections::VecDeque;

use bytes::Bytes;
use tinykv_backup::file::Writer;
use tinykv_command::value::{PlacementTime, StoredValue, ValueError};
use tinykv_keys::engine::{self, Kind};
use tinykv_keys::{Bounds, INTERNAL_KEYSPACE, KeyspaceMode, keyspace_prefix};
use tinykv_lsm::Iter;
use tinykv_machine::mvcc::KeyRead;
use tinykv_machine::raw::read::ViewError;
use tinykv_machine::space::{self, Space};
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::backup::{Family, Pair};
use tinykv_proto::export;
use tinykv_replica::KeyRange;
use tinykv_transaction::record::Newest;
use tinykv_transaction::{Reader, Timestamp};
use tinykv_types::portable;

use super::source::Source;
use crate::serve::ServeError;

/// Bytes read in one turn on a pool thread.
const BATCH_BYTES: usize = 1 << 20;

/// An engine key and its record, or `None` if the record's removal is pending.
type Record = (Bytes, Option<Bytes>);

/// An iterator over the pairs of one key family in a region's snapshot.
pub(super) struct Pairs {
    source: Source,
    family: Family,
    /// Whether `Family::Raw` includes the collections.
    is_mixed: bool,
    reader: Reader,
    /// The time by which keys have expired.
    region_time: PlacementTime,
    /// The time by which the fields of hashes have expired. An idle region's time lags behind it.
    now: PlacementTime,
    stored: Iter,
    /// Whether `stored` is positioned at a record.
    has_stored: bool,
    pending: VecDeque<Record>,
    /// The key and head of the collection that is being read, and the offset of its next chunk.
    collection: Option<(Bytes, StoredValue, u64)>,
    /// The number of its elements that are exported so far, which excludes expired fields.
    exported: u64,
    /// Whether a collection was skipped because it belongs to another family.
    pub(super) has_collections: bool,
    /// Whether a version was skipped because it is newer than the backup's timestamp.
    pub(super) has_later: bool,
}

impl Pairs {
    /// Creates the iterator, or returns `None` if the bounds cannot contain a key of the family.
    pub(super) fn new(
        source: Source,
        bounds: &Bounds<'_>,
        family: Family,
        version: Timestamp,
        now: PlacementTime,
    ) -> Result<Option<Pairs>, ViewError> {
        let kind = match family {
            Family::Raw | Family::Collections => Kind::Raw,
            Family::KeyspaceRaw => Kind::KeyspaceRaw,
            Family::Transactional => Kind::Newest,
        };
        let Some(range) = engine::region_range(kind, bounds).map(space::key_range) else {
            return Ok(None);
        };
        Pairs::in_range(source, range, family, version, now).map(Some)
    }

    /// Creates an iterator over the strings and collections from `start` to `end` that are live at `now`.
    /// Returns `None` if the region has no part of that range.
    pub(super) fn raw(
        source: Source,
        start: &[u8],
        end: &[u8],
        now: PlacementTime,
    ) -> Result<Option<Pairs>, ViewError> {
        let Some(range) = Space::Plain.clamp(&source.region, start, end) else {
            return Ok(None);
        };
        let pairs = Pairs::in_range(source, range, Family::Raw, Timestamp::ZERO, now)?;
        Ok(Some(Pairs {
            is_mixed: true,
            region_time: pairs.region_time.max(now),
            ..pairs
        }))
    }

    fn in_range(
        source: Source,
        range: KeyRange,
        family: Family,
        version: Timestamp,
        now: PlacementTime,
    ) -> Result<Pairs, ViewError> {
        let mut stored = source.snapshot.iter_once(&range.start, &range.end)?;
        Ok(Pairs {
            family,
            is_mixed: false,
            reader: Reader {
                version,
                ..Reader::default()
            },
            region_time: source.view().region_time()?,
            has_stored: stored.next()?,
            stored,
            pending: source
                .pending
                .clone()
                .into_iter()
                .filter(|(key, _)| range.contains(key))
                .collect(),
            collection: None,
            exported: 0,
            now,
            has_collections: false,
            has_later: false,
            source,
        })
    }

    pub(super) fn is_finished(&self) -> bool {
        !self.has_stored && self.pending.is_empty() && self.collection.is_none()
    }

    /// Adds the next pairs to a file, up to the limit of one turn.
    pub(super) fn export_batch(&mut self, writer: &mut Writer) -> Result<(), ServeError> {
        let mut bytes = 0;
        while bytes < BATCH_BYTES && !writer.is_full() && !self.is_finished() {
            if let Some(pair) = self.advance(&mut bytes)? {
                writer.add(pair);
            }
        }
        Ok(())
    }

    /// Returns the next strings and chunks, up to the limit of one turn.
    pub(super) fn next_records(&mut self) -> Result<Vec<export::Record>, ServeError> {
        let mut records = Vec::new();
        let mut bytes = 0;
        while bytes < BATCH_BYTES && !self.is_finished() {
            let is_chunk = self.collection.is_some();
            records.extend(self.advance(&mut bytes)?.map(|pair| export::Record {
                key: pair.key,
                value: pair.value,
                is_chunk,
                expires_at_ms: pair.expires_at_ms,
            }));
            // Tiny records would otherwise take many times the limit in memory.
            bytes += size_of::<export::Record>();
        }
        Ok(records)
    }

    /// Reads one record or chunk, which may yield no pair, and adds its size to `bytes`.
    fn advance(&mut self, bytes: &mut usize) -> Result<Option<Pair>, ServeError> {
        if self.collection.is_some() {
            return self.next_chunk(bytes);
        }
        let Some((key, Some(record))) = self.next_record()? else {
            return Ok(None);
        };
        let pair = self.pair(key.slice(1..), record)?;
        *bytes += key.len() + pair.as_ref().map_or(0, |it| it.value.len());
        Ok(pair)
    }

    /// Reads a chunk, and adds its size to `bytes`. Returns no pair if all its fields have expired, unless it ends
    /// a collection with earlier pairs.
    fn next_chunk(&mut self, bytes: &mut usize) -> Result<Option<Pair>, ServeError> {
        let Some((key, head, offset)) = self.collection.take() else {
            return Ok(None);
        };
        let chunk = portable::read(&head, offset, |id| self.source.get(&id.engine_key(&key)))?;
        let mut chunk = chunk.ok_or_else(|| {
            tinykv_backup::Error::Refused(format!(
                "the collection `{}` is damaged: see `tinykv-ctl check`",
                key.escape_ascii()
            ))
        })?;
        *bytes += chunk.size();
        let (expires_at_ms, now) = (
            head.ends_at().unwrap_or_default().0,
            self.now.max(self.region_time),
        );
        self.collection = (!chunk.is_last).then(|| (key.clone(), head, chunk.end()));
        chunk.elements.retain(|element| !element.is_expired(now));
        chunk.offset = self.exported;
        self.exported = if chunk.is_last { 0 } else { chunk.end() };
        let is_needed = !chunk.elements.is_empty() || (chunk.is_last && chunk.offset > 0);
        Ok(is_needed.then(|| Pair {
            key,
            value: chunk.encode(),
            expires_at_ms,
            offset: chunk.offset,
        }))
    }

    fn next_record(&mut self) -> Result<Option<Record>, ViewError> {
        if !self.has_stored
            || self
                .pending
                .front()
                .is_some_and(|(key, _)| key[..] < *self.stored.key())
        {
            return Ok(self.pending.pop_front());
        }
        let stored = (
            Bytes::copy_from_slice(self.stored.key()),
            Some(self.stored.value()),
        );
        self.has_stored = self.stored.next()?;
        Ok(Some(
            self.pending
                .pop_front_if(|(key, _)| *key == stored.0)
                .unwrap_or(stored),
        ))
    }

    fn pair(&mut self, key: Bytes, record: Bytes) -> Result<Option<Pair>, ViewError> {
        if is_internal(self.family, &key) {
            return Ok(None);
        }
        if self.family != Family::Transactional {
            let value = StoredValue::decode(&record)?;
            let (is_live, expires_at_ms) = (
                !value.expired_at(self.region_time),
                value.expires_at.unwrap_or_default().0,
            );
            if self.family == Family::Collections || (self.is_mixed && value.collection.is_some()) {
                self.collection =
                    (is_live && value.collection.is_some()).then_some((key, value, 0));
                return Ok(None);
            }
            self.has_collections |= value.collection.is_some();
            if !is_live || value.collection.is_some() {
                return Ok(None);
            }
            let value = value.assemble(|id| self.source.get(&id.engine_key(&key)))?;
            return Ok(Some(Pair {
                key,
                value: value.payload,
                expires_at_ms,
                offset: 0,
            }));
        }
        let newest = Newest::decode(&record).map_err(ValueError::from)?;
        self.has_later |=
            newest.last_commit() > self.reader.version && !planted(Mutant::BackupKeepsOutdatedFile);
        Ok(
            match self
                .source
                .view()
                .read_visible(&self.reader, &key, None, Some(record))?
            {
                KeyRead::Value(value, _) => Some(Pair {
                    key,
                    value,
                    ..Pair::default()
                }),
                KeyRead::Nothing | KeyRead::Locked(_) => None,
            },
        )
    }
}

/// Returns whether a key is one of TinyKV's own, which no backup needs.
pub(super) fn is_internal(family: Family, key: &[u8]) -> bool {
    let prefix = keyspace_prefix(KeyspaceMode::Raw, INTERNAL_KEYSPACE);
    family == Family::KeyspaceRaw && prefix.is_some_and(|prefix| key.starts_with(&prefix))
}
