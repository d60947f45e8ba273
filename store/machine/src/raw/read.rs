//! Serves raw reads from a snapshot.
//!
//! Everything here works on one snapshot of one region. The caller has confirmed that the snapshot
//! may be read (by lease or ReadIndex), and passes the region it was checked against. Ranges are
//! clamped to that region here.
//!
//! A value has expired once the *region's* time, read from the same snapshot, has reached its
//! expiry. A value that has expired by the store's estimate of placement time, but not yet by the
//! region's time, yields [`ViewError::TimeBehind`]. A command must then advance the region's time
//! first, so that no later reader on a store with a slower clock sees the value again.

use bytes::Bytes;
use tinykv_command::limits::Allowance;
use tinykv_command::locking::Blocker;
use tinykv_command::value::{CollectionKind, PlacementTime, StoredValue, ValueError};
use tinykv_keys::engine;
use tinykv_lsm::{Cached, Iter, LsmError, Snapshot};
use tinykv_replica::{KeyRange, ReadError, Region, RegionState};

use crate::apply::MachineState;
use crate::batch::Progress;
use crate::limits::ANSWER_BYTES_MAX;
use crate::space::{self, Space};

/// Approximate size of one pair in a response, excluding its key and value, in bytes.
const PAIR_OVERHEAD: usize = 16;

/// Maximum number of keys counted in one response. The client resumes from there.
const COUNT_KEYS_MAX: u64 = 1_000_000;

/// Maximum length of a paged string that is assembled at [`ReadTier::Memory`]. A longer one would delay
/// the other tasks of the calling thread.
const MEMORY_PAGED_BYTES_MAX: u32 = 64 << 10;

/// The reason a read cannot be served from a snapshot.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ViewError {
    /// A value has expired by this store's time, but not yet by the region's time.
    #[error("the region's time is behind {0}")]
    TimeBehind(PlacementTime),
    /// A raw transaction has locked a key.
    #[error("a key is locked")]
    Blocked(Blocker),
    /// The read needs a string, and the key holds a collection.
    #[error("the key holds a Redis {}", .0.name())]
    WrongType(CollectionKind),
    /// A block must be read from disk. Retry on a thread that may block.
    #[error("not in memory")]
    NotCached,
    /// The process is shutting down.
    #[error("the store is being shut down")]
    ShuttingDown,
    /// The response would exceed [`ANSWER_BYTES_MAX`].
    #[error("the answer would take more than {ANSWER_BYTES_MAX} bytes; ask for fewer keys")]
    TooLong,
    /// The view's [allowance](View::memory) was refused.
    #[error("there is no memory for the answer")]
    NoMemory,
    /// The view's allowance has [ended](Allowance::has_ended).
    #[error("the caller has left, or its deadline has passed")]
    Abandoned,
    /// The data at this version may have been garbage collected.
    #[error("the version is older than the garbage collection safe point")]
    BelowSafePoint,
    /// A stored value cannot be decoded.
    #[error("a stored value is damaged: {0}")]
    Value(#[from] ValueError),
    /// The region's state record cannot be decoded.
    #[error("{0}")]
    State(#[from] ReadError),
    /// The engine failed to read.
    #[error("{0}")]
    Engine(#[source] LsmError),
}

impl From<LsmError> for ViewError {
    fn from(error: LsmError) -> ViewError {
        if error.is_would_block() {
            ViewError::NotCached
        } else {
            ViewError::Engine(error)
        }
    }
}

/// Whether a read may access the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadTier {
    /// Read only from memory, which includes the operating system's cache, and fail with
    /// [`ViewError::NotCached`] if the data is not there.
    Memory,
    /// Read from disk if necessary.
    Disk,
}

/// A readable snapshot of a region.
#[derive(Debug)]
pub struct View<'a> {
    /// The engine snapshot.
    pub snapshot: &'a Snapshot,
    /// The region for which the snapshot may be read.
    pub region: &'a Region,
    /// This store's estimate of the placement time.
    pub now: PlacementTime,
    /// Whether the read may access the disk.
    pub depth: ReadTier,
    /// Whether raw keys of the region may be locked in the snapshot.
    pub may_have_locks: bool,
    /// The memory for the response and the time for the read, or `None` if the caller bounds them.
    pub memory: Option<&'a dyn Allowance>,
}

/// The parameters of a scan.
#[derive(Clone, Copy, Debug)]
pub struct Scan<'a> {
    /// Lower bound, inclusive. Empty means the start of the region.
    pub lower: &'a [u8],
    /// Upper bound, exclusive. Empty means the end of the region.
    pub upper: &'a [u8],
    /// The direction of the scan.
    pub order: Order,
    /// Maximum number of pairs in the response.
    pub keys_max: usize,
    /// Whether to include values.
    pub values: Values,
    /// Approximate size in bytes at which to truncate the response. `None` never truncates, for
    /// clients that cannot resume.
    pub bytes_max: Option<usize>,
}

/// The direction of a scan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// From the lowest key up.
    Forward,
    /// From the highest key down.
    Reverse,
}

/// Whether a read returns values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Values {
    /// Keys and values. Collections are left out.
    Included,
    /// Keys only; the values are empty.
    Omitted,
}

/// The result of a scan.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScanResult {
    /// The user keys and their values, in scan order.
    pub pairs: Vec<(Bytes, Bytes)>,
    /// The key to resume from, if the response was truncated by size: the next key of a forward
    /// scan, or the new exclusive upper bound of a reverse scan.
    pub resume: Option<Bytes>,
    /// Each key's remaining time to live in milliseconds (at least 1), or 0 if it never expires.
    pub ttls_ms: Vec<u64>,
}

/// The result of a batch get.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BatchResult {
    /// The keys that exist and their values, in request order.
    pub pairs: Vec<(Bytes, Bytes)>,
    /// The number of keys at the end of the request that were not read.
    pub keys_left: usize,
    /// The earliest expiry of the values.
    pub valid_until: Option<PlacementTime>,
}

/// The result of a count.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CountResult {
    /// Number of live keys counted.
    pub count: u64,
    /// Number of those that have an expiry.
    pub expiring: u64,
    /// The sum of their remaining times to live. It saturates.
    pub ttl_ms_sum: u64,
    /// The first key not counted, if there were too many for one response.
    pub resume: Option<Bytes>,
}

impl View<'_> {
    /// Reserves memory for a response that has grown to `bytes`.
    pub fn reserve(&self, bytes: usize) -> Result<(), ViewError> {
        if bytes > ANSWER_BYTES_MAX {
            Err(ViewError::TooLong)
        } else if self.memory.is_some_and(|it| !it.grow_to(bytes)) {
            Err(ViewError::NoMemory)
        } else {
            Ok(())
        }
    }

    /// Fails once the caller no longer waits. A loop over keys calls this for each.
    pub fn check_wanted(&self) -> Result<(), ViewError> {
        if self.memory.is_some_and(Allowance::has_ended) {
            Err(ViewError::Abandoned)
        } else {
            Ok(())
        }
    }

    /// Returns a key's value, which may be the head of a collection, and its expiry.
    pub fn get(&self, space: Space, key: &[u8]) -> Result<Option<StoredValue>, ViewError> {
        self.get_part(space, key, Values::Included)
    }

    /// Like [`View::get`], but with [`Values::Omitted`] the payload is empty and is not read.
    pub fn get_part(
        &self,
        space: Space,
        key: &[u8],
        values: Values,
    ) -> Result<Option<StoredValue>, ViewError> {
        let stored = match values {
            Values::Included => self.get_stored(space, key)?,
            Values::Omitted => self.get_stored_header(space, key)?,
        };
        let Some(stored) = stored else {
            return Ok(None);
        };
        match (self.decode_live(&stored, &mut None)?, values) {
            (Some(value), Values::Included) => self.assemble(key, value).map(Some),
            (value, _) => Ok(value.map(|it| StoredValue {
                paged: None,
                payload: Bytes::new(),
                ..it
            })),
        }
    }

    /// Reads the pages of a key's value, if it is a paged string. The value must be live and unlocked.
    pub fn assemble(&self, key: &[u8], value: StoredValue) -> Result<StoredValue, ViewError> {
        let is_long = value
            .paged
            .is_some_and(|it| it.len > MEMORY_PAGED_BYTES_MAX);
        if is_long && self.depth == ReadTier::Memory {
            return Err(ViewError::NotCached);
        }
        value.assemble(|id| self.lookup(&id.engine_key(key)))
    }

    /// Fails if a raw transaction has locked a plain key.
    pub fn check_key_unlocked(&self, key: &[u8]) -> Result<(), ViewError> {
        if self.may_have_locks {
            let at = engine::raw_lock(key);
            if let Some(lock) = self.lookup(&at)? {
                return Err(ViewError::Blocked(Blocker::decode(&at, &lock)?));
            }
        }
        Ok(())
    }

    /// Returns the keys that exist, with their values, in request order.
    pub fn batch_get(
        &self,
        space: Space,
        keys: &[Bytes],
    ) -> Result<Vec<(Bytes, Bytes)>, ViewError> {
        let read = self.resume_batch_get(space, keys, &Progress::default())?;
        Ok(read.pairs)
    }

    /// Like [`View::batch_get`], but a read from disk continues the preceding read from memory, and
    /// `progress` may limit the size.
    pub fn resume_batch_get(
        &self,
        space: Space,
        keys: &[Bytes],
        progress: &Progress<Option<StoredValue>>,
    ) -> Result<BatchResult, ViewError> {
        let mut time = None;
        let read = |key: &[u8]| match self.get_stored(space, key)? {
            Some(stored) => self
                .decode_live(&stored, &mut time)?
                .map(|value| match value.collection {
                    None => self.assemble(key, value),
                    Some(head) => Err(ViewError::WrongType(head.kind)),
                })
                .transpose(),
            None => Ok(None),
        };
        let size = |key: &[u8], value: &Option<StoredValue>| {
            let value = value.as_ref();
            value.map_or(0, |value| key.len() + value.payload.len() + PAIR_OVERHEAD)
        };
        let values = progress.read(self, keys, read, size)?;
        let mut result = BatchResult {
            keys_left: keys.len() - values.len(),
            ..BatchResult::default()
        };
        for (key, value) in values {
            let Some(value) = value else { continue };
            result.valid_until = result.valid_until.into_iter().chain(value.ends_at()).min();
            result.pairs.push((key.clone(), value.payload));
        }
        Ok(result)
    }

    /// Returns the time from which a time to live is measured, or 0 if it is unknown. The store that set the
    /// expiry may be ahead of this one, but has advanced the region to its time.
    pub fn latest_time(&self) -> Result<PlacementTime, ViewError> {
        if self.now == PlacementTime(0) {
            return Ok(self.now);
        }
        Ok(self.now.max(self.machine_state()?.time))
    }

    /// Scans the live keys of a range, clamped to the region.
    pub fn scan(&self, space: Space, scan: &Scan<'_>) -> Result<ScanResult, ViewError> {
        let mut scanned = ScanResult::default();
        self.scan_into(space, scan, &mut scanned, &mut 0)?;
        Ok(scanned)
    }

    /// Appends the live pairs of a range to `scanned`, and adds their size to `bytes`.
    pub(super) fn scan_into(
        &self,
        space: Space,
        scan: &Scan<'_>,
        scanned: &mut ScanResult,
        bytes: &mut usize,
    ) -> Result<(), ViewError> {
        let before = scanned.pairs.len();
        self.visit(
            space,
            scan.lower,
            scan.upper,
            scan.order,
            scan.values,
            |key, value| {
                if scanned.pairs.len() - before == scan.keys_max {
                    return ScanControl::Stop;
                }
                if value.collection.is_some() && scan.values == Values::Included {
                    return ScanControl::Continue;
                }
                let left = |at: PlacementTime| at.0.saturating_sub(self.now.0).max(1);
                let ttl_ms = value.expires_at.map_or(0, left);
                let value = match scan.values {
                    Values::Included => value.payload,
                    Values::Omitted => Bytes::new(),
                };
                *bytes += key.len() + value.len() + PAIR_OVERHEAD;
                let cut = scan.bytes_max.is_some_and(|bytes_max| *bytes > bytes_max);
                if cut && !scanned.pairs.is_empty() {
                    scanned.resume = match scan.order {
                        Order::Forward => Some(Bytes::copy_from_slice(key)),
                        Order::Reverse => scanned.pairs.last().map(|(last, _)| last.clone()),
                    };
                    return ScanControl::Stop;
                }
                if let Err(error) = self.reserve(*bytes) {
                    return ScanControl::Fail(Box::new(error));
                }
                scanned.pairs.push((Bytes::copy_from_slice(key), value));
                scanned.ttls_ms.push(ttl_ms);
                ScanControl::Continue
            },
        )
    }

    /// Counts the live keys of a range, clamped to the region.
    pub fn count(
        &self,
        space: Space,
        lower: &[u8],
        upper: &[u8],
    ) -> Result<CountResult, ViewError> {
        let mut counted = CountResult::default();
        self.visit(
            space,
            lower,
            upper,
            Order::Forward,
            Values::Omitted,
            |key, value| {
                if counted.count == COUNT_KEYS_MAX {
                    counted.resume = Some(Bytes::copy_from_slice(key));
                    return ScanControl::Stop;
                }
                counted.count += 1;
                if let Some(at) = value.expires_at {
                    let ttl_ms = at.0.saturating_sub(self.now.0);
                    counted.expiring += 1;
                    counted.ttl_ms_sum = counted.ttl_ms_sum.saturating_add(ttl_ms);
                }
                ScanControl::Continue
            },
        )?;
        Ok(counted)
    }

    /// Calls `see` with each live user key of a range and its value, until `see` stops the scan.
    /// With [`Values::Omitted`], the payload may be incomplete.
    pub(super) fn visit(
        &self,
        space: Space,
        lower: &[u8],
        upper: &[u8],
        order: Order,
        values: Values,
        mut see: impl FnMut(&[u8], StoredValue) -> ScanControl,
    ) -> Result<(), ViewError> {
        let Some(mut range) = space.clamp(self.region, lower, upper) else {
            return Ok(());
        };
        let mut time = None;
        let mut iter = self.iter(&range.start, &range.end)?;
        if values == Values::Omitted {
            iter = iter.with_headers_only();
        }
        loop {
            self.check_wanted()?;
            let more = match order {
                Order::Forward => iter.next()?,
                Order::Reverse => iter.prev()?,
            };
            if !more {
                break;
            }
            let Some(mut value) = self.decode_live(&iter.value(), &mut time)? else {
                iter.mark_garbage();
                continue;
            };
            let key = space.user_key(iter.key());
            if value.paged.is_some() && values == Values::Included {
                if self.depth == ReadTier::Memory {
                    return Err(ViewError::NotCached);
                }
                // A transaction may have written only some of the pages.
                self.check_key_unlocked(key)?;
                value = self.assemble(key, value)?;
            }
            match see(key, value) {
                ScanControl::Continue => {}
                ScanControl::Stop => {
                    let reached = Bytes::copy_from_slice(iter.key());
                    match order {
                        Order::Forward => range.end = reached,
                        Order::Reverse => range.start = reached,
                    }
                    break;
                }
                ScanControl::Fail(error) => return Err(*error),
            }
        }
        self.check_unlocked(&range)
    }

    /// Fails if a raw transaction has locked a key in this range of engine keys.
    pub fn check_unlocked(&self, data: &KeyRange) -> Result<(), ViewError> {
        if self.may_have_locks
            && data.start < data.end
            && let Some(range) = space::raw_lock_range(data)
        {
            let mut locks = self.snapshot.iter(&range.start, &range.end)?;
            if locks.next()? {
                return Err(ViewError::Blocked(Blocker::decode(
                    locks.key(),
                    &locks.value(),
                )?));
            }
        }
        Ok(())
    }

    /// Returns the stored form of a key's value. Fails if the key is locked.
    pub fn get_stored(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if space == Space::Plain {
            self.check_key_unlocked(key)?;
        }
        self.lookup(&space.engine_key(key))
    }

    /// Like [`View::get_stored`], but the payload of a string may be incomplete.
    ///
    /// # Errors
    /// Same as [`View::get_stored`].
    pub fn get_stored_metadata(
        &self,
        space: Space,
        key: &[u8],
    ) -> Result<Option<Bytes>, ViewError> {
        let header = self.get_stored_header(space, key)?;
        let is_string = |it| StoredValue::decode(it).is_ok_and(|it| it.collection.is_none());
        if header.as_ref().is_none_or(is_string) {
            return Ok(header);
        }
        self.get_stored(space, key)
    }

    /// Like [`View::get_stored`], but the payload may be incomplete.
    fn get_stored_header(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        if space == Space::Plain {
            self.check_key_unlocked(key)?;
        }
        let at = space.engine_key(key);
        match self.depth {
            ReadTier::Disk => Ok(self.snapshot.get_header(&at)?),
            ReadTier::Memory => require_cached(self.snapshot.try_get_header(&at)?),
        }
    }

    /// Returns an iterator over engine keys. At [`ReadTier::Memory`], it does only a little work.
    pub(crate) fn iter(&self, start: &[u8], end: &[u8]) -> Result<Iter, LsmError> {
        match self.depth {
            ReadTier::Disk => self.snapshot.iter(start, end),
            ReadTier::Memory => self.snapshot.try_iter(start, end),
        }
    }

    /// Returns the record at an engine key, whatever its kind, lock and expiry.
    pub fn lookup(&self, engine_key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        match self.depth {
            ReadTier::Disk => Ok(self.snapshot.get(engine_key)?),
            ReadTier::Memory => require_cached(self.snapshot.try_get(engine_key)?),
        }
    }

    /// Decodes a stored value, returning `None` if it has expired. `region_time` caches the
    /// region's time once it is read.
    pub(super) fn decode_live(
        &self,
        stored: &Bytes,
        region_time: &mut Option<PlacementTime>,
    ) -> Result<Option<StoredValue>, ViewError> {
        let value = StoredValue::decode(stored)?;
        if value.ends_at().is_none() {
            return Ok(Some(value));
        }
        let time = match *region_time {
            Some(time) => time,
            None => *region_time.insert(self.region_time()?),
        };
        if value.expired_at(time) {
            return Ok(None);
        }
        if value.expired_at(self.now) {
            Err(ViewError::TimeBehind(self.now))
        } else {
            Ok(Some(value))
        }
    }

    /// Returns the region's time in the snapshot.
    pub fn region_time(&self) -> Result<PlacementTime, ViewError> {
        Ok(self.machine_state()?.time)
    }

    /// Returns the region's machine state in the snapshot.
    pub fn machine_state(&self) -> Result<MachineState, ViewError> {
        let Some(state) = self.lookup(&space::region_state_key(self.region.id))? else {
            return Ok(MachineState::default());
        };
        let state = RegionState::decode(&state).map_err(|error| ReadError(error.to_string()))?;
        Ok(MachineState::decode(&state.machine)?)
    }
}

/// Returns the result of a lookup, and fails if it needs the disk.
fn require_cached(cached: Cached) -> Result<Option<Bytes>, ViewError> {
    match cached {
        Cached::Found(value) => Ok(Some(value)),
        Cached::Missing => Ok(None),
        Cached::NeedsRead => Err(ViewError::NotCached),
    }
}

/// Returns the bytes of a string, and refuses a collection.
pub fn require_string(value: StoredValue) -> Result<Bytes, ViewError> {
    match value.collection {
        None => Ok(value.payload),
        Some(head) => Err(ViewError::WrongType(head.kind)),
    }
}

/// The action to take after visiting a key.
pub(super) enum ScanControl {
    /// Continue with the next key.
    Continue,
    /// Stop the scan.
    Stop,
    /// Fail the scan.
    Fail(Box<ViewError>),
}

#[cfg(test)]
mod tests;
