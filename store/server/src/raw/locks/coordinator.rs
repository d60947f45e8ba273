//! Coordinates one transaction, from acquiring its first lock to releasing its last.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::locking::{
    Answer, Claim, Decision, Intent, Locking, Owner, Preparation, Status,
};
use tinykv_command::paged::PagedString;
use tinykv_command::steps::{StepList, StepsOutcome};
use tinykv_command::value::{PlacementTime, ValueError};
use tinykv_machine::apply::{execute_steps, find_wrong_type, skip_unread_pages};
use tinykv_machine::cost;
use tinykv_machine::limits::{ANSWER_BYTES_MAX, RequestError};
use tinykv_proto::store::RawUnitsRequest;
use tinykv_types::call::{Fetch, Request, Response};
use tokio::sync::oneshot;

use super::{
    ActiveTransactions, FINISH_TIME_MAX, LOCK_LOST, NO_RESPONSE, Participants, fitting_locks,
};
use crate::serve::ServeError;
use crate::serve::admission::memory::CallMemory;
use crate::serve::routing::RegionError;

pub(crate) const IN_DOUBT: RegionError = RegionError::Undetermined {
    reason: "the commit of the transaction was not confirmed",
};

const NOT_COMMITTED: RegionError = RegionError::Busy {
    reason: "the transaction took too long, or its first region changed before the commit",
    wait: Duration::ZERO,
};

/// A transaction's lifetime grows by a second for this many written bytes, so that large values can
/// cross slow links. It stays limited, because a region that is down must not keep the keys of
/// other regions locked.
const BYTES_PER_SECOND_MIN: usize = 128 << 10;

struct Coordinator {
    participants: Participants,
    coordinated: ActiveTransactions,
    /// The transaction's identity, known once its record is written.
    owner: Option<Owner>,
    /// The last known status of the record.
    status: Status,
    /// The acquired locks, grouped by the region that granted them.
    locks: Vec<Vec<Preparation>>,
    /// The keys that are not known to be locked.
    claims: Vec<Claim>,
}

/// Executes a transaction, sends its outcome as soon as it is decided, and then releases the locks.
pub(crate) async fn run(
    participants: Participants,
    coordinated: ActiveTransactions,
    transaction: StepList,
    now: PlacementTime,
    memory: CallMemory,
    tell: oneshot::Sender<Result<StepsOutcome, ServeError>>,
) {
    let mut coordinator = Coordinator {
        participants,
        coordinated,
        owner: None,
        status: Status::Open,
        locks: Vec::new(),
        claims: transaction.claims(),
    };
    let _client_is_gone = tell.send(coordinator.decide(transaction, now, memory).await);
    coordinator.release().await;
}

impl Coordinator {
    async fn decide(
        &mut self,
        transaction: StepList,
        mut now: PlacementTime,
        memory: CallMemory,
    ) -> Result<StepsOutcome, ServeError> {
        let (mut values, mut bytes) = (BTreeMap::new(), 0);
        while !self.claims.is_empty() {
            let claims = self.claims.clone();
            let command = match self.owner.clone() {
                Some(owner) => Locking::Lock { owner, claims },
                None => Locking::Begin {
                    nonce: self.participants.platform.env().random_u64(),
                    claims,
                },
            };
            let found = match self.participants.call(command).await? {
                Answer::Locked { owner, time, found }
                    if (1..=self.claims.len()).contains(&found.len()) =>
                {
                    (self.owner, now) = (Some(owner), now.max(time));
                    found
                }
                Answer::TooLong => return Ok(StepsOutcome::TooLong),
                _ => return Err(NO_RESPONSE.into()),
            };
            let mut locks = Vec::with_capacity(found.len());
            for (Claim { key, .. }, (serial, value)) in self.claims.drain(..found.len()).zip(found)
            {
                bytes += value.as_ref().map_or(0, |value| value.payload.len());
                values.extend(value.map(|value| (key.clone(), value)));
                locks.push(Preparation {
                    key,
                    serial,
                    intent: Intent::Keep,
                });
            }
            self.locks.push(locks);
            if bytes > ANSWER_BYTES_MAX {
                return Ok(StepsOutcome::TooLong);
            }
            memory.require(bytes)?;
        }
        if let Some(kind) = find_wrong_type(&transaction, &values) {
            return Err(RequestError::WrongType(kind).into());
        }
        bytes += skip_unread_pages(&transaction, &mut values);
        if bytes > ANSWER_BYTES_MAX {
            return Ok(StepsOutcome::TooLong);
        }
        memory.require(bytes)?;
        for (key, value) in &mut values {
            if let Some(head) = value.paged.take() {
                value.payload = self.fetch_string(key, head).await?;
            }
        }
        // A committed transaction must be finished, so its writes are limited here and not when they are proposed.
        let lengths = values.iter().map(|(key, value)| (key, value.payload.len()));
        cost::check(cost::produced_bytes(&transaction, lengths.collect()))?;
        let (transacted, writes) = execute_steps(transaction, values, now);
        if let StepsOutcome::Done(_) = transacted {
            self.commit(&writes).await?;
        }
        Ok(transacted)
    }

    /// Reads a locked key's paged string from its leader. Preparing the lock later proves that the pages
    /// did not change in between.
    async fn fetch_string(&self, key: &Bytes, head: PagedString) -> Result<Bytes, RegionError> {
        let Participants {
            platform, deadline, ..
        } = &self.participants;
        let mut fetched = Vec::new();
        while let Some(next) = head.pages().nth(fetched.len()) {
            let fetch = Request::Fetch(Fetch {
                key: key.clone(),
                pages: head.pages().skip(fetched.len()).collect(),
                ahead_from: next,
                ahead_bytes: 0,
            });
            let request = RawUnitsRequest {
                context: None,
                request: fetch.encode(),
            };
            let response = platform.fetch_pages(key.clone(), request, *deadline).await;
            match response.map(|it| Response::decode(&it.response)) {
                Some(Ok(Response::Pages { pages, .. })) if !pages.is_empty() => {
                    fetched.extend(pages)
                }
                _ => return Err(NO_RESPONSE),
            }
        }
        let mut pages = fetched.into_iter();
        let string = head.assemble(|_| Ok(pages.next().and_then(|page| page.contents)));
        string.map_err(|_: ValueError| LOCK_LOST)
    }

    /// Prepares the locks and commits the record. A read-only transaction is prepared too, which
    /// proves that it held all its locks at the same time.
    async fn commit(&mut self, writes: &BTreeMap<Bytes, Option<Bytes>>) -> Result<(), RegionError> {
        for lock in self.locks.iter_mut().flatten() {
            if let Some(stored) = writes.get(&lock.key) {
                lock.intent = stored.clone().map_or(Intent::Delete, Intent::Put);
            }
        }
        if let Some(owner) = &self.owner {
            let bytes: usize = writes.values().flatten().map(Bytes::len).sum();
            let extension = Duration::from_secs((bytes / BYTES_PER_SECOND_MIN) as u64);
            self.coordinated.lock().insert(owner.clone(), extension);
        }
        let prepare = |locks: &[Preparation]| Locking::Prepare(fitting_locks(locks));
        self.participants
            .process_groups(&self.locks, prepare)
            .await?;
        if let Some(owner) = self.owner.as_ref().filter(|_| !writes.is_empty()) {
            self.commit_record(owner).await?;
            self.status = Status::Committed;
        }
        Ok(())
    }

    /// Commits the record. Any error but [`IN_DOUBT`] means that the transaction has no effect.
    ///
    /// A missing record proves a rollback only to the first attempt: after that, the sweeper may have
    /// finished a commit. Calls to other stores are repeated, so the first attempt is always local.
    async fn commit_record(&self, owner: &Owner) -> Result<(), RegionError> {
        let commit = Locking::Decide(owner.clone(), Decision::Commit);
        match self.participants.call_locally(&commit).await {
            Some(Ok(Answer::Status(Status::Committed))) => Ok(()),
            Some(Err(
                ServeError::Region(RegionError::Undetermined { .. }) | ServeError::Storage(_),
            )) => match self.participants.call(commit).await {
                Ok(Answer::Status(Status::Committed)) => Ok(()),
                _ => Err(IN_DOUBT),
            },
            Some(Ok(_) | Err(_)) | None => Err(NOT_COMMITTED),
        }
    }

    async fn release(mut self) {
        let Some(owner) = self.owner else { return };
        self.coordinated.lock().remove(&owner);
        let keys = |locks: Vec<Preparation>| locks.into_iter().map(|lock| lock.key).collect();
        let mut groups: Vec<Vec<Bytes>> = self.locks.into_iter().map(keys).collect();
        groups.push(self.claims.into_iter().map(|claim| claim.key).collect());
        self.participants.deadline = self.participants.platform.now() + FINISH_TIME_MAX;
        let _left_to_the_sweeper = self.participants.end(&owner, self.status, &groups).await;
    }
}
