//! The locks and reads of one transaction of units, from its record to their release.
//!
//! A transaction that only reads has no record and no locks, and ends with the validation of its reads.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt, stream};
use tinykv_command::effects::{KeyChange, PageChange, PageId};
use tinykv_command::locking::{
    Answer, Claim, Intent, Locking, Preparation, Record, Serial, Status,
};
use tinykv_command::stamp::Stamp;
use tinykv_command::value::PlacementTime;
use tinykv_machine::probe;
use tinykv_mutants::{Mutant, planted};
use tinykv_types::call::{Call, Fetch, Request, Response};
use tinykv_types::source::ValuePart;
use tinykv_types::workspace::Changes;

use super::holdings::Holdings;
use super::missing::MissingKeys;
use super::records::{EvaluationMemory, Hold, LockedKeys};
use crate::raw::RawService;
use crate::raw::locks::coordinator::IN_DOUBT;
use crate::raw::locks::{
    Acquired, FINISH_TIME_MAX, Grant, LOCK_LOST, Limits, LockSet, NO_RESPONSE, Participants, Read,
    Reads, fitting_locks,
};
use crate::serve::ServeError;
use crate::serve::admission::memory::CallMemory;
use crate::serve::routing::RegionError;
use crate::units::UnitOptions;
use crate::units::batch::Batch;

/// Maximum size of the keys that a record lists.
const KEY_BYTES_MAX: usize = 8 << 20;

/// The fractions of the memory for calls up to which strings and pages are read before they are needed.
const STRINGS_AHEAD_FRACTION: usize = 64;
const PAGES_AHEAD_FRACTION: usize = 3;

/// The memory that a locked key takes until the commit, besides its bytes and its value.
const LOCK_OVERHEAD_BYTES: usize = 400;

/// The same for a key that is only read.
const READ_OVERHEAD_BYTES: usize = 300;

/// Number of fetches of one key after which each reads twice as far ahead. A path through a tree needs
/// fewer.
const EXACT_FETCHES: u32 = 12;

/// Maximum number of concurrent fetches.
const FETCHES_AT_ONCE: usize = 8;

/// Maximum difference between the clocks of two stores that know placement's time.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 1_000;

/// Number of requests for keys that always advance the transaction's time.
const TIMED_ROUNDS: u32 = 5;

/// Maximum wait for the store that has stamped a watched key. It may be down, and `EXEC` then returns nil.
const WATCH_PATIENCE: Duration = Duration::from_secs(1);

/// The keys to lock or read, each with the part of its value that is needed.
pub(super) type Needs = BTreeMap<Bytes, ValuePart>;

/// The reason an attempt of a transaction ended without outcomes.
pub(super) enum Abort {
    Failed(ServeError),
    /// The keys or their values exceed the limits. Nothing was changed.
    TooLarge,
    /// This many bytes of memory were refused. Nothing was changed.
    NoMemory(usize),
    /// An older transaction goes first. The next attempt should lock these keys from the start.
    Refused(BTreeSet<Bytes>),
    /// The regions of these ascending keys have not answered in time. Nothing was changed.
    Silent(Vec<Bytes>),
}

/// A transaction that this store coordinates.
pub(super) struct Transaction {
    raw: RawService,
    participants: Participants,
    locks: LockSet,
    /// `Over` until a commit is sent, `Open` while its outcome is unknown, and then the outcome.
    status: Status,
    held: Holdings,
    /// The time after which a region counts as silent, if other commands could do without it.
    patience: Option<Duration>,
    /// The number of groups of locks before the first late key.
    early_groups: usize,
    /// The number of times that the present attempt has asked for keys.
    rounds: u32,
    /// The number of snapshots and fetches that its unlocked reads come from.
    snapshots: usize,
}

impl<E: Into<RegionError>> From<E> for Abort {
    fn from(error: E) -> Abort {
        Abort::Failed(ServeError::Region(error.into()))
    }
}

impl Transaction {
    pub(super) fn new(raw: RawService) -> Transaction {
        let memory = CallMemory::new(raw.shared.admission.pool().charge(0));
        Transaction {
            participants: Participants {
                platform: Arc::clone(&raw.shared.platform),
                own: Some(raw.clone()),
                deadline: Duration::ZERO,
                adds_data: false,
            },
            locks: LockSet::new(&raw),
            raw,
            status: Status::Over,
            held: Holdings::new(Arc::new(memory)),
            patience: None,
            early_groups: 0,
            rounds: 0,
            snapshots: 0,
        }
    }

    pub(super) fn set_deadline(&mut self, deadline: Duration) {
        self.participants.deadline = deadline;
    }

    pub(super) fn set_patience(&mut self, patience: Option<Duration>) {
        self.patience = patience;
    }

    pub(super) fn set_memory(&mut self, memory: CallMemory) {
        self.held.memory = Arc::new(memory);
    }

    pub(super) fn allowance(&self) -> EvaluationMemory {
        self.held.allowance()
    }

    pub(super) fn is_committed(&self) -> bool {
        self.status == Status::Committed
    }

    pub(super) fn held(&self) -> Arc<LockedKeys> {
        Arc::clone(&self.held.records)
    }

    /// Begins an attempt under a new record, and rolls back a refused one.
    pub(super) async fn open(&mut self, primary: Bytes) -> Result<(), Abort> {
        self.held = Holdings::new(Arc::clone(&self.held.memory));
        (self.rounds, self.snapshots) = (0, 0);
        let own_time = self.raw.time();
        let time = self
            .locks
            .open(&self.participants, primary, Duration::MAX)
            .await?;
        let records = Arc::make_mut(&mut self.held.records);
        records.has_space = !self.participants.platform.disk_is_low();
        // The record's leader may be another store by now, which lacks the time.
        records.knows_time =
            own_time > PlacementTime(0) && time.plus_ms(CLOCK_DIFFERENCE_MS_MAX) >= own_time;
        records.time = time;
        Ok(())
    }

    /// Begins a transaction that only reads, at this store's time.
    pub(super) fn begin_without_record(&mut self) {
        let (records, time) = (Arc::make_mut(&mut self.held.records), self.raw.time());
        (records.time, records.knows_time) = (time, time > PlacementTime(0));
    }

    /// Locks and reads keys, in all their regions at once.
    pub(super) async fn lock(&mut self, keys: Needs) -> Result<(), Abort> {
        self.rounds += 1;
        // Every lock stores a copy of the primary key.
        let primary_len = self.locks.owner().map_or(0, |it| it.primary.len());
        self.held
            .expect(keys.keys(), LOCK_OVERHEAD_BYTES + primary_len);
        self.held.reserve().map_err(Abort::NoMemory)?;
        let (limits, is_timed) = (self.limits(), self.rounds <= TIMED_ROUNDS);
        let held = &mut self.held;
        let on_locked = |grant: Grant| {
            // A script that derives new keys from the time would otherwise miss endlessly.
            if is_timed || grant.value.is_some() {
                held.advance_time(grant.time);
            }
            let part = if grant.has_payload {
                ValuePart::Payload
            } else {
                ValuePart::Metadata
            };
            held.insert(grant.key, Hold::Locked(grant.serial), grant.value, part);
            held.reserve().map_err(Abort::NoMemory)
        };
        let acquired = self
            .locks
            .acquire(&self.participants, claims(&keys), limits, on_locked);
        match acquired.await? {
            Acquired::All => {}
            Acquired::Refused => {
                if self.rounds > 1 {
                    probe::hit("late_key_taken");
                }
                let locked = self.held.records.locked().cloned();
                return Err(Abort::Refused(locked.chain(keys.into_keys()).collect()));
            }
            Acquired::Silent(keys) => return Err(Abort::Silent(keys)),
            Acquired::TooLong => return Err(Abort::TooLarge),
        }
        if self.rounds == 1 {
            self.early_groups = self.locks.groups().len();
        }
        Ok(())
    }

    /// Reads keys that it has not locked. Returns those that could not be read, mostly because others have
    /// locked them.
    pub(super) async fn read(&mut self, mut keys: Needs) -> Result<Needs, Abort> {
        self.held.expect(keys.keys(), READ_OVERHEAD_BYTES);
        self.held.reserve().map_err(Abort::NoMemory)?;
        self.rounds += 1;
        let (limits, is_timed) = (self.limits(), self.rounds <= TIMED_ROUNDS);
        let held = &mut self.held;
        let on_read = |read: Read| {
            let (stamp, time) = (read.stamp, read.time);
            let part = if read.has_payload {
                ValuePart::Payload
            } else {
                ValuePart::Metadata
            };
            if is_timed || read.value.is_some() {
                held.advance_time(time);
            }
            held.insert(read.key, Hold::Stamped { stamp, time }, read.value, part);
            held.reserve().map_err(Abort::NoMemory)
        };
        let Reads {
            unread,
            silent,
            snapshots,
        } = self
            .participants
            .read(claims(&keys), limits, on_read)
            .await?;
        if !silent.is_empty() {
            return Err(Abort::Silent(silent));
        }
        self.snapshots += snapshots;
        keys.retain(|key, _| unread.binary_search(key).is_ok());
        Ok(keys)
    }

    /// Returns those of the keys that may exist; see [`MissingKeys::find_present`].
    pub(super) async fn find_present(
        &mut self,
        keys: &MissingKeys,
    ) -> Result<Vec<Bytes>, RegionError> {
        self.snapshots += 1;
        keys.find_present(&self.participants).await
    }

    /// Notes the watched keys that no write has changed. They must be locked, so that none can follow.
    pub(super) async fn validate_watches(&mut self, calls: &[Arc<Call>]) {
        let (participants, owner, patience) =
            (&self.participants, self.locks.owner(), self.patience);
        let mut validations = Vec::new();
        // Each unit is validated by itself, because two may have different stamps of one key.
        for unit in calls.iter().flat_map(|call| call.runnable_units()) {
            let mut reads =
                Vec::from_iter(unit.stamped_keys().map(|(key, stamp)| (key.clone(), stamp)));
            reads.retain(|(key, stamp)| {
                *stamp != Stamp::default() && self.held.records.serial(key).is_some()
            });
            if !reads.is_empty() {
                validations.push(async move {
                    let patience = patience.or(Some(WATCH_PATIENCE));
                    let changed = participants.validate(owner, reads.clone(), patience).await;
                    reads.retain(|(key, _)| changed.binary_search(key).is_err());
                    reads
                });
            }
        }
        let unchanged = join_all(validations).await.into_iter().flatten();
        Arc::make_mut(&mut self.held.records).unchanged = unchanged.collect();
    }

    /// Returns the unlocked keys that may differ from what an evaluation with these `changes` has seen, in
    /// ascending order. If there are none, the transaction takes effect at the start of this call.
    pub(super) async fn validate_reads(&self, changes: &Changes) -> Vec<Bytes> {
        let (mut reads, mut stale, records) = (Vec::new(), Vec::new(), &self.held.records);
        for (key, held) in &records.keys {
            let Hold::Stamped { stamp, time } = held.hold else {
                continue;
            };
            let value = held.value.as_ref();
            let has_fields = value.is_some_and(|it| it.collection.is_some());
            // No later reader may see alive what the evaluation saw expired. Only a lock moves a region's time.
            if value.is_some_and(|it| it.expired_at(records.time))
                || (has_fields && changes.valid_from > Some(time))
            {
                stale.push(key.clone());
            } else {
                reads.push((
                    key.clone(),
                    stamp.until(changes.valid_until.filter(|_| has_fields)),
                ));
            }
        }
        let is_proven = match self.locks.owner() {
            Some(_) => planted(Mutant::BatchReadsUnvalidated),
            None => self.snapshots == 1 || planted(Mutant::ReadsUnvalidated),
        };
        if !is_proven {
            stale.extend(self.participants.validate(None, reads, self.patience).await);
        }
        stale.sort_unstable();
        stale
    }

    /// Fetches pages of keys that were read from their leaders.
    pub(super) async fn fetch(
        &mut self,
        pages: BTreeMap<Bytes, BTreeSet<PageId>>,
    ) -> Result<(), Abort> {
        self.snapshots += pages.len();
        let participants = &self.participants;
        let room = (self.memory_capacity() / PAGES_AHEAD_FRACTION).saturating_sub(self.held.bytes)
            / pages.len().max(1);
        let mut calls = Vec::new();
        for (key, pages) in pages {
            probe::hit("pages_fetched");
            let (held, pages) = (&self.held.records.keys[&key], Vec::from_iter(pages));
            let doublings = held.fetches.checked_sub(EXACT_FETCHES);
            let fetch = Request::Fetch(Fetch {
                key: key.clone(),
                ahead_from: PageId {
                    number: held.ahead,
                    ..pages[0]
                },
                ahead_bytes: doublings.map_or(0, |it| room.min(4096 << it.min(12)) as u64),
                pages,
            });
            calls.push(async move { (participants.ask(&key, fetch).await, key) });
        }
        let mut responses = stream::iter(calls).buffer_unordered(FETCHES_AT_ONCE);
        while let Some((response, key)) = responses.next().await {
            let Response::Pages { pages, next } = response? else {
                return Err(NO_RESPONSE.into());
            };
            self.held.bytes += pages.iter().map(PageChange::encoded_len).sum::<usize>();
            self.held.reserve().map_err(Abort::NoMemory)?;
            let held = Arc::make_mut(&mut self.held.records)
                .keys
                .get_mut(&key)
                .expect("only keys that were read miss pages");
            held.pages
                .extend(pages.into_iter().map(|it| (it.id, it.contents)));
            (held.fetches, held.ahead) = (held.fetches + 1, next);
        }
        Ok(())
    }

    /// Prepares the locks and commits the batch. A batch that writes nothing is prepared too, which
    /// proves that it held all its locks at the same time.
    pub(super) async fn commit(
        &mut self,
        batch: &mut Batch,
        options: &UnitOptions,
    ) -> Result<(), Abort> {
        self.extend_deadline();
        self.participants.adds_data = batch.adds_data;
        let mut intents = BTreeMap::new();
        for (key, change) in std::mem::take(&mut batch.changes.keys) {
            let intent = self.stage(&key, change, options.stage_bytes).await?;
            intents.insert(key, intent);
        }
        let mut preparation = |key: &Bytes| Preparation {
            key: key.clone(),
            serial: self.serial(key),
            intent: intents.remove(key).unwrap_or(Intent::Keep),
        };
        let groups = self
            .locks
            .groups()
            .iter()
            .map(|keys| keys.iter().map(&mut preparation).collect());
        let locks: Vec<Vec<Preparation>> = groups.collect();
        assert!(intents.is_empty(), "a key was written without its lock");
        let time = self.held.records.time;
        let prepare = |locks: &[Preparation]| Locking::PrepareAt(time, fitting_locks(locks));
        self.participants.process_groups(&locks, prepare).await?;
        let keys = self.recorded_keys(options);
        let receipts = batch.take_receipts(keys.iter().map(|key| 4 + key.len()).sum());
        if receipts.is_empty() {
            return Ok(());
        }
        self.status = Status::Open;
        let commit = Locking::Commit {
            owner: self
                .locks
                .owner()
                .expect("the record is written first")
                .clone(),
            keys,
            receipts,
        };
        match self.participants.call(commit).await {
            Ok(Answer::Status(Status::Committed)) => self.status = Status::Committed,
            // Even after a refusal, another copy of the command may have been applied.
            _ => return Err(IN_DOUBT.into()),
        }
        probe::hit("units_committed_under_locks");
        Ok(())
    }

    /// Returns the keys for the record, by which a sweeper finds all locks.
    fn recorded_keys(&self, options: &UnitOptions) -> Vec<Bytes> {
        let keys = Vec::from_iter(self.held.records.locked().cloned());
        let bytes: usize = keys.iter().map(|key| 4 + key.len()).sum();
        let is_large = keys.len() >= options.large_transaction_keys || bytes > KEY_BYTES_MAX;
        match keys.first().zip(keys.last()) {
            _ if planted(Mutant::LateKeyUnrecorded) => {
                self.locks.groups()[..self.early_groups].concat()
            }
            Some((first, last)) if is_large => Record::span_keys(first.clone(), last.clone()),
            _ => keys,
        }
    }

    /// Returns the intent of a change, after staging its pages if they are large.
    async fn stage(
        &self,
        key: &Bytes,
        mut change: KeyChange,
        part_bytes: usize,
    ) -> Result<Intent, RegionError> {
        let (serial, mut staged) = (self.serial(key), 0);
        let is_large = change.encoded_len() > part_bytes;
        while is_large && !change.pages.is_empty() {
            probe::hit("pages_staged");
            let mut bytes = 0;
            let part = change.pages.iter().take_while(|page| {
                bytes += page.encoded_len();
                bytes <= part_bytes
            });
            let count = part.count().max(1);
            let stage = Locking::Stage {
                key: key.clone(),
                serial,
                index: staged,
                pages: change.pages.drain(..count).collect(),
            };
            if self.participants.call(stage).await? != Answer::Served(1) {
                return Err(LOCK_LOST);
            }
            staged += 1;
        }
        Ok(Intent::Change { change, staged })
    }

    /// Releases the locks. If that fails, the rest is left to the sweeper.
    pub(super) async fn release(&mut self) {
        let keys = self.locks.groups().iter().flatten();
        let charge = self
            .raw
            .shared
            .admission
            .pool()
            .charge(keys.map(Bytes::len).sum());
        self.held = Holdings::new(Arc::new(CallMemory::new(charge)));
        self.extend_deadline();
        self.locks.release(&self.participants, self.status).await;
    }

    /// Removes the record of a transaction whose locks are released.
    pub(super) async fn remove_record(self) {
        self.locks.remove_record(&self.participants).await;
    }

    fn serial(&self, key: &Bytes) -> Serial {
        let serial = self.held.records.serial(key);
        serial.expect("only locked keys are prepared")
    }

    fn limits(&self) -> Limits {
        let ahead = self.memory_capacity() / STRINGS_AHEAD_FRACTION;
        Limits {
            speculative_bytes: ahead.saturating_sub(self.held.bytes),
            patience: self.patience,
        }
    }

    fn extend_deadline(&mut self) {
        let earliest = self.participants.platform.now() + FINISH_TIME_MAX;
        self.set_deadline(earliest.max(self.participants.deadline));
    }

    fn memory_capacity(&self) -> usize {
        self.raw.shared.admission.pool().capacity()
    }
}

fn claims(keys: &Needs) -> Vec<Claim> {
    let claim = |(key, need): (&Bytes, &ValuePart)| Claim {
        key: key.clone(),
        needs_payload: *need == ValuePart::Payload,
    };
    keys.iter().map(claim).collect()
}
