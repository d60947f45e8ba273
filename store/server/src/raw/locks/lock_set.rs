//! The record and the locks of one transaction, at its coordinator.
//!
//! The coordinator asks all regions at once, so its rounds do not grow with their number. The leaders decide
//! conflicts by [age](crate::raw::contention). A refused transaction starts again under a new record, because
//! `Finish` checks only the owner: a late copy would drop a lock that the same owner has prepared since.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::join;
use futures::{StreamExt, stream};
use tinykv_command::locking::{Answer, Claim, Decision, Locking, Owner, Serial, Status};
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_mutants::{Mutant, planted};

use super::parts::{Limits, Pass};
use super::{FINISH_TIME_MAX, LOCK_LOST, NO_RESPONSE, Participants, Terms};
use crate::raw::RawService;
use crate::raw::contention::{Age, LockingOutcome};
use crate::serve::routing::RegionError;

/// The record and the locks of a transaction, through all its attempts. Its futures must not be cancelled,
/// or their locks are left to the sweeper.
pub(crate) struct LockSet {
    age: Age,
    /// The identity of the present attempt, once its record is written.
    owner: Option<Owner>,
    /// The keys that are known to be locked.
    serials: BTreeMap<Bytes, Serial>,
    /// The same keys, ascending in each group. One command has locked each group.
    groups: Vec<Vec<Bytes>>,
    /// Groups of keys that may be locked although the caller has no grant for them.
    doubtful: Vec<Vec<Bytes>>,
    /// The keys for which the last attempt was refused, all in one region.
    awaited: Vec<Bytes>,
    /// The decision that removes the record, if [`LockSet::release`] has left one to remove.
    removal: Option<Decision>,
}

/// A key that was locked, or read again under its lock.
pub(crate) struct Grant {
    pub(crate) key: Bytes,
    pub(crate) serial: Serial,
    /// The live value. A collection or a paged string has only its head.
    pub(crate) value: Option<StoredValue>,
    /// Whether a string has its payload.
    pub(crate) has_payload: bool,
    /// The time of the key's region.
    pub(crate) time: PlacementTime,
}

/// The result of [`LockSet::acquire`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Acquired {
    /// All keys are locked.
    All,
    /// Another transaction goes first. All grants are void, and the next attempt begins with
    /// [`LockSet::open`].
    Refused,
    /// The regions of these keys have not answered in time. All other keys are locked.
    Silent(Vec<Bytes>),
    /// The values exceed the size of an answer.
    TooLong,
}

/// The fate of one request of a pass.
enum Sent {
    /// The pass had failed before the request's turn.
    No,
    Silent,
    Ended(Result<LockingOutcome, RegionError>),
}

impl LockSet {
    /// Begins a transaction, whose age counts from now.
    pub(crate) fn new(raw: &RawService) -> LockSet {
        LockSet::of_age(Age::new(raw.time(), raw.shared.platform.env().random_u64()))
    }

    fn of_age(age: Age) -> LockSet {
        LockSet {
            age,
            owner: None,
            serials: BTreeMap::new(),
            groups: Vec::new(),
            doubtful: Vec::new(),
            awaited: Vec::new(),
            removal: None,
        }
    }

    pub(crate) fn owner(&self) -> Option<&Owner> {
        self.owner.as_ref()
    }

    /// Returns the locked keys. Each group was in one region, and ascends.
    pub(crate) fn groups(&self) -> &[Vec<Bytes>] {
        &self.groups
    }

    /// Writes the record of a new attempt, and returns the time of its region. An earlier attempt is rolled back
    /// meanwhile. The local sweeper allows the record `extension` more than its usual lifetime.
    pub(crate) async fn open(
        &mut self,
        participants: &Participants,
        primary: Bytes,
        extension: Duration,
    ) -> Result<PlacementTime, RegionError> {
        let platform = &participants.platform;
        let mut earlier = std::mem::replace(self, LockSet::of_age(self.age));
        self.awaited = std::mem::take(&mut earlier.awaited);
        if let Some(owner) = &earlier.owner {
            if planted(Mutant::RecordReused) {
                self.owner = Some(owner.clone());
                participants
                    .finish(owner, Status::Over, &earlier.groups)
                    .await?;
                return Ok(participants.coordinator().time());
            }
            // The release waits for no lock, so the new attempt may wait as if it held nothing.
            let participants = Participants {
                deadline: platform.now() + FINISH_TIME_MAX,
                ..participants.clone()
            };
            let roll_back = async move {
                earlier.release(&participants, Status::Over).await;
                earlier.remove_record(&participants).await;
            };
            platform.spawn("refused transaction", Box::pin(roll_back));
        }
        let nonce = platform.env().random_u64();
        let opened = participants.call(Locking::Open { nonce, primary });
        let Answer::Locked { owner, time, .. } = opened.await? else {
            return Err(NO_RESPONSE);
        };
        let coordinated = &participants.coordinator().coordinated;
        coordinated.lock().insert(owner.clone(), extension);
        self.owner = Some(owner);
        Ok(time)
    }

    /// Locks and reads keys in all their regions at once, and passes each to `on_locked`. The claims must
    /// ascend. A key that is locked already is read again.
    pub(crate) async fn acquire<E: From<RegionError>>(
        &mut self,
        participants: &Participants,
        mut claims: Vec<Claim>,
        limits: Limits,
        mut on_locked: impl FnMut(Grant) -> Result<(), E> + Send,
    ) -> Result<Acquired, E> {
        let owner = self.owner.clone().expect("the record is written first");
        self.lock_awaited(participants, &owner, &claims, limits)
            .await?;
        let (mut pace, mut silent) = (participants.pace(limits), Vec::new());
        while !claims.is_empty() {
            let unlocked = std::mem::take(&mut claims);
            let parts = participants.divide(unlocked, claim_key, owner.primary.len());
            let parts = parts.await;
            let (pass, has_failed) = (pace.pass(parts.len()), AtomicBool::new(false));
            let attempt = Attempt {
                participants,
                owner: &owner,
                age: self.age,
                pass,
                limits,
                has_failed: &has_failed,
            };
            let requests = Vec::from_iter(parts.into_iter().map(|part| attempt.send(part)));
            let mut answers = stream::iter(requests).buffer_unordered(pass.at_once);

            // Every request in flight is awaited even after a failure. Its locks could otherwise arrive
            // after their release.
            let (mut failure, mut verdict) = (None, None);
            while let Some((mut part, sent)) = answers.next().await {
                match sent {
                    Sent::Ended(Ok(LockingOutcome::Answered(Answer::Locked {
                        time,
                        found,
                        ..
                    }))) if (1..=part.len()).contains(&found.len()) => {
                        claims.extend(part.drain(found.len()..));
                        let values = found.iter().filter_map(|(_, value)| value.as_ref());
                        pace.on_loaded(values.map(|it| it.payload.len()).sum());
                        let recorded = self.record(&part, &found);
                        if failure.is_none() && verdict.is_none() {
                            let mut grants = grants(part, found, pass, time);
                            let granted = recorded.map_err(E::from);
                            failure = granted
                                .and_then(|()| grants.try_for_each(&mut on_locked))
                                .err();
                        }
                    }
                    Sent::Ended(Ok(LockingOutcome::Answered(Answer::TooLong))) => {
                        verdict = verdict.or(pass.bytes_max.is_none().then_some(Acquired::TooLong));
                        pace.on_too_long(pass);
                        claims.append(&mut part);
                    }
                    Sent::No | Sent::Ended(Ok(LockingOutcome::Waiting(_))) => {
                        claims.append(&mut part)
                    }
                    Sent::Ended(Ok(LockingOutcome::Refused(key))) => {
                        (self.awaited, verdict) = (vec![key], Some(Acquired::Refused));
                    }
                    // A leader of 0.1.5 refuses at any lock, and does not name its key.
                    Sent::Ended(Ok(LockingOutcome::Answered(Answer::LockLost))) => {
                        (self.awaited, verdict) = (keys_of(&part), Some(Acquired::Refused));
                    }
                    Sent::Silent => {
                        silent.extend(keys_of(&part));
                        self.doubtful.push(keys_of(&part));
                    }
                    Sent::Ended(unexpected) => {
                        self.doubtful.push(keys_of(&part));
                        failure.get_or_insert(unexpected.err().unwrap_or(NO_RESPONSE).into());
                    }
                }
                has_failed.store(failure.is_some() || verdict.is_some(), Ordering::Relaxed);
            }
            if let Some(end) = failure.map(Err).or(verdict.map(Ok)) {
                return end;
            }
            claims.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        }
        silent.sort_unstable();
        Ok(if silent.is_empty() {
            Acquired::All
        } else {
            Acquired::Silent(silent)
        })
    }

    /// Locks the keys that have refused the last attempt. Nothing else is held, so this may wait for any
    /// transaction. The first pass then reads them with the others.
    async fn lock_awaited(
        &mut self,
        participants: &Participants,
        owner: &Owner,
        claims: &[Claim],
        limits: Limits,
    ) -> Result<(), RegionError> {
        let mut keys = std::mem::take(&mut self.awaited);
        keys.retain(|key| claims.binary_search_by_key(&key, claim_key).is_ok());
        if keys.is_empty() {
            return Ok(());
        }
        assert!(self.serials.is_empty(), "a refused attempt has continued");
        let claim = |key: &Bytes| Claim {
            key: key.clone(),
            needs_payload: false,
        };
        let command = Locking::Lock {
            owner: owner.clone(),
            claims: keys.iter().map(claim).collect(),
        };
        let terms = Terms {
            age: Some(self.age),
            bytes_max: None,
        };
        self.doubtful.push(keys);
        loop {
            let sent = participants.send(command.clone(), terms);
            let sent = participants.unless_silent(limits.patience, sent).await;
            if !matches!(sent.transpose()?, Some(LockingOutcome::Waiting(_))) {
                return Ok(());
            }
        }
    }

    /// Records the locks that one command has answered with. Fails if one of them was lost and taken again.
    fn record(
        &mut self,
        claims: &[Claim],
        found: &[(Serial, Option<StoredValue>)],
    ) -> Result<(), RegionError> {
        let (mut group, mut result) = (Vec::new(), Ok(()));
        for (Claim { key, .. }, (serial, _)) in claims.iter().zip(found) {
            match self.serials.insert(key.clone(), *serial) {
                None => group.push(key.clone()),
                Some(before) if before == *serial => {}
                Some(_) => result = Err(LOCK_LOST),
            }
        }
        if !group.is_empty() {
            self.groups.push(group);
        }
        result
    }

    /// Finishes the locks that were granted. `status` is `Over` if no commit can have been applied, and `Open`
    /// if one is in doubt. Whatever fails is left to the sweeper.
    pub(crate) async fn release(&mut self, participants: &Participants, mut status: Status) {
        let Some(owner) = &self.owner else { return };
        let roll_back = || participants.decide(owner, Decision::RollBack);
        let finished = if status == Status::Over {
            // Only this coordinator can commit, so the locks need not wait for the record.
            let finish = participants.finish(owner, status, &self.groups);
            join(finish, roll_back()).await.0
        } else {
            if status == Status::Open {
                status = roll_back().await.unwrap_or(Status::Open);
            }
            if planted(Mutant::RawRecordForgottenEarly) {
                let _part_of_the_bug = participants.decide(owner, Decision::Forget).await;
            }
            participants.finish(owner, status, &self.groups).await
        };
        participants.coordinator().coordinated.lock().remove(owner);
        // The record of a commit must outlast its last lock, or that lock would be rolled back.
        self.removal = match status {
            Status::Committed => finished.is_ok().then_some(Decision::Forget),
            Status::Open => Some(Decision::RollBack),
            Status::Over => None,
        };
    }

    /// Removes the record after [`LockSet::release`], and the locks that silent regions may have taken.
    pub(crate) async fn remove_record(mut self, participants: &Participants) {
        let Some(owner) = &self.owner else { return };
        let remove = async {
            if let Some(decision) = self.removal {
                let _left_to_the_sweeper = participants.decide(owner, decision).await;
            }
        };
        // A key without a grant was never prepared. One with a grant must not be rolled back here.
        for keys in &mut self.doubtful {
            keys.retain(|key| !self.serials.contains_key(key));
        }
        let finish = participants.finish(owner, Status::Over, &self.doubtful);
        let _left_to_the_sweeper = join(remove, finish).await;
    }
}

/// The context of the requests of one pass.
#[derive(Clone, Copy)]
struct Attempt<'a> {
    participants: &'a Participants,
    owner: &'a Owner,
    age: Age,
    pass: Pass,
    limits: Limits,
    has_failed: &'a AtomicBool,
}

impl Attempt<'_> {
    /// Tries to lock the leading claims of a part, and returns the part.
    async fn send(self, part: Vec<Claim>) -> (Vec<Claim>, Sent) {
        if self.has_failed.load(Ordering::Relaxed) {
            return (part, Sent::No);
        }
        let mut claims = part.clone();
        for claim in &mut claims {
            claim.needs_payload |= self.pass.speculates;
        }
        let terms = Terms {
            age: Some(self.age),
            bytes_max: self.pass.bytes_max,
        };
        let owner = self.owner.clone();
        let sent = self
            .participants
            .send(Locking::TryLock { owner, claims }, terms);
        let sent = self.participants.unless_silent(self.limits.patience, sent);
        (part, sent.await.map_or(Sent::Silent, Sent::Ended))
    }
}

fn grants(
    claims: Vec<Claim>,
    found: Vec<(Serial, Option<StoredValue>)>,
    pass: Pass,
    time: PlacementTime,
) -> impl Iterator<Item = Grant> {
    let locked = claims.into_iter().zip(found);
    locked.map(move |(claim, (serial, value))| Grant {
        key: claim.key,
        serial,
        value,
        has_payload: claim.needs_payload || pass.speculates,
        time,
    })
}

pub(super) fn claim_key(claim: &Claim) -> &Bytes {
    &claim.key
}

pub(super) fn keys_of(claims: &[Claim]) -> Vec<Bytes> {
    claims.iter().map(claim_key).cloned().collect()
}
