//! Serves transactional reads from a snapshot.
//!
//! `tinykv-transaction` decides what a reader sees, and this module looks up the records. Reading a
//! key's newest version takes two lookups; an older version needs a search of the replaced
//! versions.

use bytes::Bytes;
use tinykv_command::value::ValueError;
use tinykv_keys::engine::{self, Kind};
use tinykv_lsm::Iter;
use tinykv_mutants::{Mutant, planted};
use tinykv_transaction::answer::{Answer, Refusal};
use tinykv_transaction::record::{Lock, Newest, Past, Value};
use tinykv_transaction::{Command, ReadResult, Reader, Slot, Timestamp, decide, past_range};

use crate::apply::is_garbage;
use crate::raw::read::{Order, ReadTier, Values, View, ViewError};
use crate::{cost, space};

/// Maximum size of a scan at [`ReadTier::Memory`]. A larger one would delay its thread.
const MEMORY_SCAN_BYTES_MAX: usize = 256 << 10;

/// The memory of a lock that a read returns, without its keys and value, in bytes.
const LOCK_OVERHEAD: usize = 512;

/// The result of reading a transactional key.
#[derive(Clone, Debug)]
pub enum KeyRead {
    /// A value, with its commit timestamp if known.
    Value(Bytes, Option<Timestamp>),
    /// No value.
    Nothing,
    /// A lock whose transaction's status the reader must check first.
    Locked(Box<Lock>),
}

impl KeyRead {
    /// Returns the approximate bytes that this result of `key` adds to a response.
    pub fn response_bytes(&self, key: &[u8]) -> usize {
        match self {
            KeyRead::Value(value, _) => key.len() + value.len(),
            KeyRead::Nothing => 0,
            KeyRead::Locked(lock) => 2 * key.len() + lock.size() + LOCK_OVERHEAD,
        }
    }
}

/// The size of one page of a scan. The page ends with the entry that reaches either limit.
#[derive(Clone, Copy, Debug)]
pub struct PageLimit {
    /// Maximum number of entries.
    pub keys: usize,
    /// The size of the entries, in bytes.
    pub bytes: usize,
}

impl PageLimit {
    /// The whole range in one page.
    pub const NONE: PageLimit = PageLimit {
        keys: usize::MAX,
        bytes: usize::MAX,
    };
}

/// A range of user keys. Empty bounds mean unbounded.
#[derive(Clone, Debug)]
pub struct KeyRange {
    /// Start of the range, inclusive.
    pub lower: Bytes,
    /// End of the range, exclusive.
    pub upper: Bytes,
}

impl KeyRange {
    /// All keys.
    pub const ALL: KeyRange = KeyRange {
        lower: Bytes::new(),
        upper: Bytes::new(),
    };
}

impl View<'_> {
    /// Refuses a version below the safe point, whose data may have been collected.
    pub fn check_version(&self, version: Timestamp) -> Result<(), ViewError> {
        if version < self.machine_state()?.safe_point {
            Err(ViewError::BelowSafePoint)
        } else {
            Ok(())
        }
    }

    /// Returns the lock on a key, if any.
    pub fn lock(&self, key: &[u8]) -> Result<Option<Lock>, ViewError> {
        let lock = self.lookup(&engine::lock(key))?;
        Ok(lock
            .as_ref()
            .map(Lock::decode)
            .transpose()
            .map_err(ValueError::from)?)
    }

    /// Returns the locks on the given keys.
    pub fn locks_on(&self, keys: &[Bytes]) -> Result<Vec<(Bytes, Lock)>, ViewError> {
        let (mut found, mut bytes) = (Vec::new(), 0);
        for key in keys {
            self.check_wanted()?;
            if let Some(lock) = self.lock(key)? {
                bytes += lock.size() + LOCK_OVERHEAD;
                self.reserve(bytes)?;
                found.push((key.clone(), lock));
            }
        }
        Ok(found)
    }

    /// Reads one key at the reader's timestamp.
    pub fn read_key(&self, reader: &Reader, key: &[u8]) -> Result<KeyRead, ViewError> {
        let lock = self.lookup(&engine::lock(key))?;
        let newest = self.lookup(&engine::newest(key))?;
        self.read_visible(reader, key, lock, newest)
    }

    /// Returns what a reader sees of a key, given the key's encoded lock and newest version.
    pub fn read_visible(
        &self,
        reader: &Reader,
        key: &[u8],
        lock: Option<Bytes>,
        newest: Option<Bytes>,
    ) -> Result<KeyRead, ViewError> {
        self.read_visible_part(reader, key, lock, newest, Values::Included)
    }

    /// Like [`View::read_visible`], but with [`Values::Omitted`] the value is empty and is not read.
    fn read_visible_part(
        &self,
        reader: &Reader,
        key: &[u8],
        lock: Option<Bytes>,
        newest: Option<Bytes>,
        values: Values,
    ) -> Result<KeyRead, ViewError> {
        let lock = lock.as_ref().map(Lock::decode).transpose();
        let newest = newest.as_ref().map(Newest::decode).transpose();
        let newest = newest.map_err(ValueError::from)?.unwrap_or_default();
        let lock = lock.map_err(ValueError::from)?;
        let seen = match reader.read(key, lock.as_ref(), &newest) {
            ReadResult::Replaced => self.read_past(reader, key)?,
            seen => seen,
        };
        Ok(match seen {
            ReadResult::Nothing | ReadResult::Replaced => KeyRead::Nothing,
            ReadResult::Locked(lock) => KeyRead::Locked(Box::new(lock)),
            ReadResult::Value { commit, .. } if values == Values::Omitted => {
                KeyRead::Value(Bytes::new(), commit)
            }
            ReadResult::Value {
                value: Value::Inline(value),
                commit,
                ..
            } => KeyRead::Value(value, commit),
            ReadResult::Value { start, commit, .. } => {
                let body = self.lookup(&engine::body(key, start.0))?;
                let missing = ViewError::Value(ValueError::CutShort(0));
                KeyRead::Value(body.ok_or(missing)?, commit)
            }
        })
    }

    /// Finds the version of a key that was the newest at the reader's timestamp.
    fn read_past(&self, reader: &Reader, key: &[u8]) -> Result<ReadResult, ViewError> {
        if self.depth == ReadTier::Memory {
            return Err(ViewError::NotCached);
        }
        let range = past_range(key, reader.version);
        let mut iter = self.snapshot.iter(&range.start, &range.end)?;
        while iter.next()? {
            let past = Past::decode(&iter.value()).map_err(ValueError::from)?;
            let start = engine::user_key_and_start(iter.key()).map(|(_, start)| Timestamp(start));
            let seen = start.and_then(|start| reader.read_past(start, &past));
            if let Some(seen) =
                seen.or(planted(Mutant::PastReadStopsEarly).then_some(ReadResult::Nothing))
            {
                crate::probe::hit(match &seen {
                    ReadResult::Value {
                        value: Value::Inline(_),
                        ..
                    }
                    | ReadResult::Nothing => "replaced_version_read",
                    _ => "replaced_body_read",
                });
                return Ok(seen);
            }
        }
        Ok(ReadResult::Nothing)
    }

    /// Returns the visible values and blocking locks in a range, clamped to the region.
    pub fn read_range(
        &self,
        reader: &Reader,
        range: &KeyRange,
        order: Order,
        limit: PageLimit,
        values: Values,
    ) -> Result<Vec<(Bytes, KeyRead)>, ViewError> {
        let mut newest = self.records(Kind::Newest, range, order)?;
        let safe_point = self.machine_state()?.safe_point;
        // Scan locks too, since a key without a version may be locked. Stop where the keys stop,
        // because the tombstones of all recent locks may follow the last key.
        let mut locks = self.records(Kind::Lock, range, order)?;
        let (mut found, mut bytes, mut skipped_bytes) = (Vec::new(), 0, 0);
        while found.len() < limit.keys && bytes < limit.bytes {
            self.check_wanted()?;
            let heads = [newest.key(), locks.key()].into_iter().flatten();
            let next = match order {
                Order::Forward => heads.min(),
                Order::Reverse => heads.max(),
            };
            let Some(key) = next.cloned() else { break };
            let (lock, version) = (locks.record(&key), newest.record(&key));
            let shown = self.read_visible_part(reader, &key, lock, version, values)?;
            if matches!(shown, KeyRead::Nothing) {
                newest.mark_if_garbage(&key, safe_point);
            }
            locks.take(&key)?;
            newest.take(&key)?;
            if matches!(shown, KeyRead::Nothing) {
                skipped_bytes += key.len();
                continue;
            }
            bytes += shown.response_bytes(&key);
            // Bodies are looked up, so the iterators do not limit them.
            if self.depth == ReadTier::Memory && bytes + skipped_bytes > MEMORY_SCAN_BYTES_MAX {
                return Err(ViewError::NotCached);
            }
            self.reserve(bytes)?;
            found.push((key, shown));
        }
        Ok(found)
    }

    /// Returns the locks in a range that match `wanted`, clamped to the region, and the key to
    /// resume from, which is empty if the range is complete.
    pub fn locks(
        &self,
        range: &KeyRange,
        limit: PageLimit,
        wanted: impl Fn(&Lock) -> bool,
    ) -> Result<(Vec<(Bytes, Lock)>, Bytes), ViewError> {
        let mut records = self.records(Kind::Lock, range, Order::Forward)?;
        let (mut found, mut bytes) = (Vec::new(), 0);
        while found.len() < limit.keys && bytes < limit.bytes {
            self.check_wanted()?;
            let Some(key) = records.key().cloned() else {
                break;
            };
            let Some(record) = records.take(&key)? else {
                break;
            };
            let lock = Lock::decode(&record).map_err(ValueError::from)?;
            if !wanted(&lock) {
                continue;
            }
            bytes += key.len() + record.len().max(lock.size());
            self.reserve(bytes)?;
            found.push((key, lock));
        }
        let rest = match records.key() {
            Some(key) => key.clone(),
            None => space::resume_key(self.region, &range.upper),
        };
        Ok((found, rest))
    }

    /// Evaluates a command against the snapshot and returns its outcome if it would change nothing.
    /// Returns `None` if it must be proposed.
    pub fn read_only_outcome(
        &self,
        command: &Command,
    ) -> Result<Option<Result<Answer, Vec<Refusal>>>, ViewError> {
        let (mut unanswered, mut bytes) = (None, cost::copied_bytes(command));
        let mut load = |key: &[u8]| {
            // After a refusal this fails again, so no further record is loaded.
            self.reserve(bytes)?;
            self.check_wanted()?;
            let record = self.lookup(key)?;
            bytes += record.as_ref().map_or(0, |it| cost::record_bytes(key, it));
            Ok::<_, ViewError>(record)
        };
        let slots = Slot::load(command, self.machine_state()?.safe_point, |keys| {
            keys.map(|key| {
                load(key).unwrap_or_else(|why| {
                    unanswered.get_or_insert(why);
                    None
                })
            })
        });
        unanswered.map_or(Ok(()), Err)?;
        let slots = slots.map_err(ValueError::from)?;
        Ok(match decide(command, &slots) {
            Ok(decision) if !decision.writes.is_empty() => None,
            outcome => Some(outcome.map(|decision| decision.answer)),
        })
    }

    fn records(&self, kind: Kind, range: &KeyRange, order: Order) -> Result<Records, ViewError> {
        let all = engine::region_range(kind, &space::bounds(self.region));
        let mut records = Records {
            iter: None,
            order,
            head: None,
        };
        if let Some(all) = all {
            let at = match kind {
                Kind::Lock => engine::lock,
                _ => engine::newest,
            };
            let start = at(&range.lower).max(all.start);
            let end = match &range.upper[..] {
                [] => all.end,
                upper => at(upper).min(all.end),
            };
            if start < end {
                records.iter = Some(self.iter(&start, &end)?);
                records.advance()?;
            }
        }
        Ok(records)
    }
}

/// Records of one kind in the order of their keys.
struct Records {
    iter: Option<Iter>,
    order: Order,
    /// The next user key and its record.
    head: Option<(Bytes, Bytes)>,
}

impl Records {
    fn key(&self) -> Option<&Bytes> {
        self.head.as_ref().map(|(key, _)| key)
    }

    /// Returns the next record without advancing, if it belongs to `key`.
    fn record(&self, key: &Bytes) -> Option<Bytes> {
        let head = self.head.as_ref().filter(|(next, _)| next == key);
        head.map(|(_, record)| record.clone())
    }

    /// Reports the next record to the tree as garbage, if it belongs to `key` and a compaction
    /// would drop it.
    fn mark_if_garbage(&mut self, key: &Bytes, safe_point: Timestamp) {
        if let Some(record) = self.record(key)
            && let Some(iter) = &mut self.iter
            && is_garbage(iter.key(), &record, || Some(safe_point))
        {
            iter.mark_garbage();
        }
    }

    /// Consumes and returns the next record, if it belongs to `key`.
    fn take(&mut self, key: &Bytes) -> Result<Option<Bytes>, ViewError> {
        if self.key() != Some(key) {
            return Ok(None);
        }
        let record = self.head.take().map(|(_, record)| record);
        self.advance()?;
        Ok(record)
    }

    fn advance(&mut self) -> Result<(), ViewError> {
        let Some(iter) = &mut self.iter else {
            return Ok(());
        };
        let is_there = match self.order {
            Order::Forward => iter.next()?,
            Order::Reverse => iter.prev()?,
        };
        self.head = is_there.then(|| {
            let key = engine::user_key(iter.key()).expect("the range holds one kind");
            (Bytes::copy_from_slice(key), iter.value())
        });
        Ok(())
    }
}
