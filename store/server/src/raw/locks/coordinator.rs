//! Coordinates one transaction, from acquiring its first lock to releasing its last.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::locking::{Answer, Claim, Intent, Locking, Preparation, Serial, Status};
use tinykv_command::paged::PagedString;
use tinykv_command::steps::{StepList, StepsOutcome};
use tinykv_command::value::{PlacementTime, StoredValue, ValueError};
use tinykv_machine::apply::{execute_steps, find_wrong_type, skip_unread_pages};
use tinykv_machine::cost;
use tinykv_machine::limits::{ANSWER_BYTES_MAX, RequestError};
use tinykv_proto::store::RawUnitsRequest;
use tinykv_types::call::{Fetch, Request, Response};
use tokio::sync::oneshot;

use super::{
    Acquired, FINISH_TIME_MAX, Grant, LOCK_LOST, Limits, LockSet, NO_RESPONSE, Participants, Terms,
    fitting_locks,
};
use crate::raw::contention::LockingOutcome;
use crate::serve::ServeError;
use crate::serve::admission::memory::CallMemory;
use crate::serve::call::Destination;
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

/// Additional lifetime of a transaction for each key, since a pass may lock or prepare only few.
const LIFETIME_PER_KEY: Duration = Duration::from_millis(5);

struct Coordinator {
    participants: Participants,
    locks: LockSet,
    /// `Over` until a commit is sent, `Open` while its outcome is unknown, and then the outcome.
    status: Status,
}

/// The keys of a transaction, as they were read under their locks.
#[derive(Default)]
struct Locked {
    serials: BTreeMap<Bytes, Serial>,
    values: BTreeMap<Bytes, StoredValue>,
    /// The size of the payloads.
    bytes: usize,
    /// The latest time of the keys' regions.
    time: PlacementTime,
}

/// Executes a transaction whose lowest key is in the region of `to`. It sends the outcome as soon as that is
/// decided, and then releases the locks.
pub(crate) async fn run(
    participants: Participants,
    to: Destination,
    transaction: StepList,
    now: PlacementTime,
    memory: CallMemory,
    tell: oneshot::Sender<Result<StepsOutcome, ServeError>>,
) {
    let mut coordinator = Coordinator {
        locks: LockSet::new(participants.coordinator()),
        participants,
        status: Status::Over,
    };
    let _client_is_gone = tell.send(coordinator.decide(&to, transaction, now, memory).await);
    coordinator.release().await;
}

impl Coordinator {
    async fn decide(
        &mut self,
        to: &Destination,
        transaction: StepList,
        now: PlacementTime,
        memory: CallMemory,
    ) -> Result<StepsOutcome, ServeError> {
        let Locked {
            serials,
            mut values,
            mut bytes,
            time,
        } = match self.lock(to, transaction.claims(), &memory).await {
            Err(ServeError::Refused(RequestError::AnswerTooLong)) => {
                return Ok(StepsOutcome::TooLong);
            }
            locked => locked?,
        };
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
        let (transacted, writes) = execute_steps(transaction, values, now.max(time));
        if let StepsOutcome::Done(_) = transacted {
            self.commit(serials, &writes).await?;
        }
        Ok(transacted)
    }

    /// Locks and reads all keys, in as many attempts as older transactions make necessary.
    async fn lock(
        &mut self,
        to: &Destination,
        claims: Vec<Claim>,
        memory: &CallMemory,
    ) -> Result<Locked, ServeError> {
        // Transactions with the same lowest key queue for its record, which is cheaper than a refusal. One
        // that was refused does not queue again. Each lock holds a copy of that key.
        let lowest = claims[0].key.clone();
        cost::check(claims.len() * lowest.len())?;
        let (participants, mut primary) = (&self.participants, lowest.clone());
        loop {
            let opened = self
                .locks
                .open(participants, primary, lifetime(claims.len(), 0));
            let mut locked = Locked {
                time: opened.await?,
                ..Locked::default()
            };
            let on_locked = |grant| locked.add(grant, memory);
            let acquired =
                self.locks
                    .acquire(participants, claims.clone(), Limits::default(), on_locked);
            match acquired.await? {
                Acquired::All => return Ok(locked),
                Acquired::Refused => {
                    primary = participants.coordinator().primary_beside(to, &lowest)?
                }
                Acquired::Silent(_) => return Err(NO_RESPONSE.into()),
                Acquired::TooLong => return Err(RequestError::AnswerTooLong.into()),
            }
        }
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
                request: fetch.encode(),
                ..RawUnitsRequest::default()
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
    async fn commit(
        &mut self,
        serials: BTreeMap<Bytes, Serial>,
        writes: &BTreeMap<Bytes, Option<Bytes>>,
    ) -> Result<(), RegionError> {
        let owner = self.locks.owner().expect("the keys are locked").clone();
        let bytes = writes.values().flatten().map(Bytes::len).sum();
        let extension = lifetime(serials.len(), bytes);
        let coordinated = &self.participants.coordinator().coordinated;
        coordinated.lock().insert(owner.clone(), extension);

        let preparation = |key: &Bytes| Preparation {
            key: key.clone(),
            serial: serials[key],
            intent: match writes.get(key) {
                None => Intent::Keep,
                Some(None) => Intent::Delete,
                Some(Some(stored)) => Intent::Put(stored.clone()),
            },
        };
        let groups = self.locks.groups().iter();
        let groups: Vec<Vec<_>> = groups
            .map(|keys| keys.iter().map(preparation).collect())
            .collect();
        let prepare = |locks: &[Preparation]| Locking::Prepare(fitting_locks(locks));
        self.participants.process_groups(&groups, prepare).await?;
        if writes.is_empty() {
            return Ok(());
        }

        self.status = Status::Open;
        let commit = Locking::Commit {
            owner,
            keys: serials.into_keys().collect(),
            receipts: Vec::new(),
        };
        self.commit_record(commit).await?;
        self.status = Status::Committed;
        Ok(())
    }

    /// Commits the record. Any error but [`IN_DOUBT`] means that the transaction has no effect.
    ///
    /// A missing record proves a rollback only to the first attempt: after that, the sweeper may have
    /// finished a commit. Calls to other stores are repeated, so the first attempt is always local.
    async fn commit_record(&self, commit: Locking) -> Result<(), RegionError> {
        match self
            .participants
            .send_locally(&commit, Terms::default())
            .await
        {
            Some(Ok(LockingOutcome::Answered(Answer::Status(Status::Committed)))) => Ok(()),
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
        self.participants.deadline = self.participants.platform.now() + FINISH_TIME_MAX;
        self.locks.release(&self.participants, self.status).await;
        self.locks.remove_record(&self.participants).await;
    }
}

impl Locked {
    fn add(&mut self, grant: Grant, memory: &CallMemory) -> Result<(), ServeError> {
        self.time = self.time.max(grant.time);
        self.serials.insert(grant.key.clone(), grant.serial);
        if let Some(value) = grant.value {
            self.bytes += value.payload.len();
            self.values.insert(grant.key, value);
        }
        if self.bytes > ANSWER_BYTES_MAX {
            return Err(RequestError::AnswerTooLong.into());
        }
        memory.require(self.bytes)
    }
}

/// Returns the time that the sweeper allows a transaction beyond the usual lifetime.
fn lifetime(keys: usize, written_bytes: usize) -> Duration {
    LIFETIME_PER_KEY * keys as u32
        + Duration::from_secs((written_bytes / BYTES_PER_SECOND_MIN) as u64)
}
