//! The pairs of one family in a [`Source`], in key order.

use std::collections::VecDeque;

use bytes::Bytes;
use tinykv_backup::file::Writer;
use tinykv_command::value::{PlacementTime, StoredValue, ValueError};
use tinykv_keys::engine::{self, Kind};
use tinykv_keys::{Bounds, INTERNAL_KEYSPACE, KeyspaceMode, keyspace_prefix};
use tinykv_lsm::Iter;
use tinykv_machine::mvcc::Shown;
use tinykv_machine::raw::read::Unanswered;
use tinykv_machine::space;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::backup::{Family, Pair};
use tinykv_transaction::record::Newest;
use tinykv_transaction::{Reader, Timestamp};

use super::source::Source;

/// Bytes read in one turn on a pool thread.
const TURN_BYTES: usize = 1 << 20;

/// An engine key and its record, or `None` if the record's removal is pending.
type Record = (Bytes, Option<Bytes>);

/// An iterator over the pairs of one key family in a region's snapshot.
pub(super) struct Pairs {
    source: Source,
    family: Family,
    reader: Reader,
    region_time: PlacementTime,
    stored: Iter,
    /// Whether `stored` is positioned at a record.
    has_stored: bool,
    pending: VecDeque<Record>,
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
    ) -> Result<Option<Pairs>, Unanswered> {
        let kind = match family {
            Family::Raw => Kind::Raw,
            Family::KeyspaceRaw => Kind::KeyspaceRaw,
            Family::Transactional => Kind::Newest,
        };
        let Some(range) = engine::region_range(kind, bounds).map(space::key_range) else {
            return Ok(None);
        };
        let mut stored = source.snapshot.iter(&range.start, &range.end)?;
        Ok(Some(Pairs {
            family,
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
            has_later: false,
            source,
        }))
    }

    pub(super) fn is_over(&self) -> bool {
        !self.has_stored && self.pending.is_empty()
    }

    /// Adds the next pairs to a file, up to the limit of one turn.
    pub(super) fn turn(&mut self, writer: &mut Writer) -> Result<(), Unanswered> {
        let mut bytes = 0;
        while bytes < TURN_BYTES
            && !writer.is_full()
            && let Some((key, record)) = self.next_record()?
        {
            bytes += key.len();
            if let Some(record) = record
                && let Some(pair) = self.pair(key.slice(1..), record)?
            {
                bytes += pair.value.len();
                writer.add(pair);
            }
        }
        Ok(())
    }

    fn next_record(&mut self) -> Result<Option<Record>, Unanswered> {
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

    fn pair(&mut self, key: Bytes, record: Bytes) -> Result<Option<Pair>, Unanswered> {
        if is_internal(self.family, &key) {
            return Ok(None);
        }
        if self.family != Family::Transactional {
            let value = StoredValue::decode(&record)?;
            let (is_live, expires_at_ms) = (
                !value.expired_at(self.region_time),
                value.expires_at.unwrap_or_default().0,
            );
            return Ok(is_live.then_some(Pair {
                key,
                value: value.payload,
                expires_at_ms,
            }));
        }
        let newest = Newest::decode(&record).map_err(ValueError::from)?;
        self.has_later |=
            newest.last() > self.reader.version && !planted(Mutant::BackupKeepsOutdatedFile);
        Ok(
            match self
                .source
                .view()
                .show(&self.reader, &key, None, Some(record))?
            {
                Shown::Value(value, _) => Some(Pair {
                    key,
                    value,
                    expires_at_ms: 0,
                }),
                Shown::Nothing | Shown::Locked(_) => None,
            },
        )
    }
}

/// Returns whether a key is one of TinyKV's own, which no backup needs.
pub(super) fn is_internal(family: Family, key: &[u8]) -> bool {
    let prefix = keyspace_prefix(KeyspaceMode::Raw, INTERNAL_KEYSPACE);
    family == Family::KeyspaceRaw && prefix.is_some_and(|prefix| key.starts_with(&prefix))
}
