//! The locks of one transaction of units, from its record to their release.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use tinykv_command::effects::{KeyChange, PageChange, PageId};
use tinykv_command::limits::Allowance;
use tinykv_command::locking::{
    Answer, Claim, Decision, Intent, Locking, Owner, Preparation, Record, Status,
};
use tinykv_command::value::PlacementTime;
use tinykv_machine::probe;
use tinykv_mutants::{Mutant, planted};
use tinykv_types::call::{Fetch, Request, Response};
use tinykv_types::source::ValuePart;

use super::records::{EvaluationMemory, LockedKey, LockedKeys};
use crate::raw::RawService;
use crate::raw::locks::coordinator::IN_DOUBT;
use crate::raw::locks::{
    FINISH_TIME_MAX, LOCK_LOST, NO_RESPONSE, Participants, fitting_locks, fitting_prefix,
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

/// Number of fetches of one key after which each reads twice as far ahead. A path through a tree needs
/// fewer.
const EXACT_FETCHES: u32 = 12;

/// Maximum number of concurrent fetches.
const FETCHES_AT_ONCE: usize = 8;

/// Maximum difference between the clocks of two stores that know placement's time.
const CLOCK_DIFFERENCE_MS_MAX: u64 = 1_000;

/// Number of rounds of late keys that always advance the transaction's time.
const TIMED_ROUNDS: u32 = 3;

/// The reason a transaction ended without outcomes.
pub(super) enum Abort {
    Failed(ServeError),
    /// The keys or their values exceed the limits. Nothing was changed.
    TooLarge,
    /// This many bytes of memory were refused. Nothing was changed.
    NoMemory(usize),
}

/// A transaction that this store coordinates.
pub(super) struct Transaction {
    raw: RawService,
    participants: Participants,
    /// The identity, once the record is written.
    owner: Option<Owner>,
    /// `Over` until a commit is sent, `Open` while its outcome is unknown, and then the outcome.
    status: Status,
    held: Arc<LockedKeys>,
    /// The keys that are or may be locked, ascending in each group. One command locked each group.
    groups: Vec<Vec<Bytes>>,
    /// The number of groups before the first late key.
    early_groups: usize,
    late_rounds: u32,
    key_bytes: usize,
    /// The size of the values and pages in `held`.
    bytes: usize,
    memory: Arc<CallMemory>,
}

/// The behaviour at another transaction's lock.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Contention {
    Wait,
    Fail,
}

impl<E: Into<RegionError>> From<E> for Abort {
    fn from(error: E) -> Abort {
        Abort::Failed(ServeError::Region(error.into()))
    }
}

impl Transaction {
    pub(super) fn new(raw: RawService) -> Transaction {
        Transaction {
            participants: Participants {
                platform: Arc::clone(&raw.shared.platform),
                own: Some(raw.clone()),
                deadline: Duration::ZERO,
                adds_data: false,
            },
            memory: Arc::new(CallMemory::new(raw.shared.admission.pool().charge(0))),
            raw,
            owner: None,
            status: Status::Over,
            held: Arc::default(),
            groups: Vec::new(),
            early_groups: 0,
            late_rounds: 0,
            key_bytes: 0,
            bytes: 0,
        }
    }

    pub(super) fn set_deadline(&mut self, deadline: Duration) {
        self.participants.deadline = deadline;
    }

    pub(super) fn set_memory(&mut self, memory: CallMemory) {
        self.memory = Arc::new(memory);
    }

    pub(super) fn allowance(&self) -> EvaluationMemory {
        let lock_bytes = LOCK_OVERHEAD_BYTES + self.primary_len();
        EvaluationMemory {
            memory: Arc::clone(&self.memory),
            held_bytes: self.bytes + self.key_bytes + self.held.keys.len() * lock_bytes,
            misses_bytes: Cell::new(0),
        }
    }

    pub(super) fn is_committed(&self) -> bool {
        self.status == Status::Committed
    }

    pub(super) fn participants(&self) -> &Participants {
        &self.participants
    }

    pub(super) fn held(&self) -> Arc<LockedKeys> {
        Arc::clone(&self.held)
    }

    pub(super) async fn open(&mut self, primary: Bytes) -> Result<(), Abort> {
        let nonce = self.participants.platform.env().random_u64();
        let own_time = self.raw.time();
        let Answer::Locked { owner, time, .. } = self
            .participants
            .call(Locking::Open { nonce, primary })
            .await?
        else {
            return Err(NO_RESPONSE.into());
        };
        self.raw
            .coordinated
            .lock()
            .insert(owner.clone(), Duration::MAX);
        self.owner = Some(owner);
        Arc::make_mut(&mut self.held).has_space = !self.participants.platform.disk_is_low();
        // The record's leader may be another store by now, which lacks the time.
        Arc::make_mut(&mut self.held).knows_time =
            own_time > PlacementTime(0) && time.plus_ms(CLOCK_DIFFERENCE_MS_MAX) >= own_time;
        self.advance_time(time);
        Ok(())
    }

    /// Locks the keys that are known from the start. The ascending order prevents deadlocks.
    pub(super) async fn lock(&mut self, keys: &BTreeSet<Bytes>) -> Result<(), Abort> {
        let keys = keys
            .iter()
            .map(|key| (key.clone(), ValuePart::Metadata))
            .collect();
        self.acquire(keys, Contention::Wait).await?;
        self.early_groups = self.groups.len();
        Ok(())
    }

    /// Locks further keys without waiting. Returns false if another transaction holds one.
    pub(super) async fn lock_late(
        &mut self,
        keys: BTreeMap<Bytes, ValuePart>,
    ) -> Result<bool, Abort> {
        self.late_rounds += u32::from(!keys.is_empty());
        self.acquire(keys.into_iter().collect(), Contention::Fail)
            .await
    }

    async fn acquire(
        &mut self,
        keys: Vec<(Bytes, ValuePart)>,
        contention: Contention,
    ) -> Result<bool, Abort> {
        let new = keys
            .iter()
            .filter(|(key, _)| !self.held.keys.contains_key(key));
        self.key_bytes += new.map(|(key, _)| 4 + key.len()).sum::<usize>();
        let (mut rest, mut waits, mut speculates) =
            (&keys[..], contention == Contention::Wait, true);
        while !rest.is_empty() {
            self.check_size()?;
            speculates &= self.bytes < self.memory_capacity() / STRINGS_AHEAD_FRACTION;
            let part = fitting_prefix(rest, |(key, _)| key.len() + self.primary_len());
            let claim = |(key, need): &(Bytes, ValuePart)| Claim {
                key: key.clone(),
                needs_payload: speculates || *need == ValuePart::Payload,
            };
            let (owner, claims) = (self.owner(), part.iter().map(claim).collect());
            let command = if waits {
                Locking::Lock { owner, claims }
            } else {
                Locking::TryLock { owner, claims }
            };
            // Without an answer, all these keys may be locked.
            self.groups
                .push(part.iter().map(|(key, _)| key.clone()).collect());
            let answer = self.participants.call(command).await?;
            self.groups.pop();
            match answer {
                Answer::Locked { time, found, .. } if (1..=part.len()).contains(&found.len()) => {
                    // A script that derives new keys from the time would otherwise miss endlessly.
                    if self.late_rounds <= TIMED_ROUNDS || found.iter().any(|it| it.1.is_some()) {
                        self.advance_time(time);
                    }
                    // `Lock` yields to the region's waiting readers, which may be waiting for this
                    // transaction. The next part of the same region is therefore tried first.
                    waits = contention == Contention::Wait && found.len() < part.len();
                    rest = &rest[found.len()..];
                    self.groups.push(Vec::new());
                    for ((key, need), (serial, value)) in part.iter().zip(found) {
                        let has = if speculates {
                            ValuePart::Payload
                        } else {
                            *need
                        };
                        self.record_lock(
                            key,
                            LockedKey {
                                serial,
                                value,
                                loaded_part: has,
                                pages: BTreeMap::new(),
                                fetches: 0,
                                ahead: 0,
                            },
                        )?;
                    }
                }
                Answer::LockLost if contention == Contention::Wait => waits = true,
                Answer::LockLost => return Ok(false),
                Answer::TooLong if speculates => speculates = false,
                Answer::TooLong => return Err(Abort::TooLarge),
                _ => return Err(NO_RESPONSE.into()),
            }
        }
        self.check_size().map(|()| true)
    }

    /// Records a key that the latest command has locked or read again.
    fn record_lock(&mut self, key: &Bytes, held: LockedKey) -> Result<(), RegionError> {
        self.bytes += held.value.as_ref().map_or(0, |it| it.payload.len());
        let serial = held.serial;
        match Arc::make_mut(&mut self.held).keys.insert(key.clone(), held) {
            Some(before) if before.serial != serial => return Err(LOCK_LOST),
            Some(_) => {}
            None => self
                .groups
                .last_mut()
                .expect("each answer starts a group")
                .push(key.clone()),
        }
        Ok(())
    }

    /// Fetches pages of locked keys from their leaders.
    pub(super) async fn fetch(
        &mut self,
        pages: BTreeMap<Bytes, BTreeSet<PageId>>,
    ) -> Result<(), Abort> {
        let participants = &self.participants;
        let room = (self.memory_capacity() / PAGES_AHEAD_FRACTION).saturating_sub(self.bytes)
            / pages.len().max(1);
        let mut calls = Vec::new();
        for (key, pages) in pages {
            probe::hit("pages_fetched");
            let (held, pages) = (&self.held.keys[&key], Vec::from_iter(pages));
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
            self.bytes += pages.iter().map(PageChange::encoded_len).sum::<usize>();
            self.check_size()?;
            let held = Arc::make_mut(&mut self.held)
                .keys
                .get_mut(&key)
                .expect("only locked keys miss pages");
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
            serial: self.held.keys[key].serial,
            intent: intents.remove(key).unwrap_or(Intent::Keep),
        };
        let groups = self
            .groups
            .iter()
            .map(|keys| keys.iter().map(&mut preparation).collect());
        let locks: Vec<Vec<Preparation>> = groups.collect();
        assert!(intents.is_empty(), "a key was written without its lock");
        let time = self.held.time;
        let prepare = |locks: &[Preparation]| Locking::PrepareAt(time, fitting_locks(locks));
        self.participants.process_groups(&locks, prepare).await?;
        let keys = self.recorded_keys(options);
        let receipts = batch.take_receipts(keys.iter().map(|key| 4 + key.len()).sum());
        if receipts.is_empty() {
            return Ok(());
        }
        self.status = Status::Open;
        let commit = Locking::Commit {
            owner: self.owner(),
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
        let keys = self.held.keys.keys();
        let is_large =
            keys.len() >= options.large_transaction_keys || self.key_bytes > KEY_BYTES_MAX;
        match keys.clone().next().zip(keys.clone().next_back()) {
            _ if planted(Mutant::LateKeyUnrecorded) => self.groups[..self.early_groups].concat(),
            Some((first, last)) if is_large => Record::span_keys(first.clone(), last.clone()),
            _ => keys.cloned().collect(),
        }
    }

    /// Returns the intent of a change, after staging its pages if they are large.
    async fn stage(
        &self,
        key: &Bytes,
        mut change: KeyChange,
        part_bytes: usize,
    ) -> Result<Intent, RegionError> {
        let (serial, mut staged) = (self.held.keys[key].serial, 0);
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
        let Some(owner) = self.owner.take() else {
            return;
        };
        self.held = Arc::default();
        self.set_memory(CallMemory::new(
            self.raw.shared.admission.pool().charge(self.key_bytes),
        ));
        self.extend_deadline();
        if self.status == Status::Open {
            let status = self.participants.decide(&owner, Decision::RollBack).await;
            self.status = status.unwrap_or(Status::Open);
        }
        let finished = self
            .participants
            .finish(&owner, self.status, &self.groups)
            .await;
        self.raw.coordinated.lock().remove(&owner);
        self.owner = finished.is_ok().then_some(owner);
    }

    /// Removes the record of a transaction whose locks are released.
    pub(super) async fn remove_record(self) {
        let decision = match self.status {
            Status::Committed => Decision::Forget,
            Status::Open | Status::Over => Decision::RollBack,
        };
        if let Some(owner) = &self.owner {
            let _left_to_the_sweeper = self.participants.decide(owner, decision).await;
        }
    }

    /// Returns the length of the primary key. Every lock stores a copy of it, so it counts for each key.
    fn primary_len(&self) -> usize {
        self.owner.as_ref().map_or(0, |it| it.primary.len())
    }

    fn owner(&self) -> Owner {
        self.owner.clone().expect("the record is written first")
    }

    fn advance_time(&mut self, time: PlacementTime) {
        Arc::make_mut(&mut self.held).time = time.max(self.held.time);
    }

    fn extend_deadline(&mut self) {
        let earliest = self.participants.platform.now() + FINISH_TIME_MAX;
        self.set_deadline(earliest.max(self.participants.deadline));
    }

    fn check_size(&self) -> Result<(), Abort> {
        if self.allowance().grow_to(0) {
            Ok(())
        } else {
            Err(Abort::NoMemory(self.memory.refused_bytes()))
        }
    }

    fn memory_capacity(&self) -> usize {
        self.raw.shared.admission.pool().capacity()
    }
}
