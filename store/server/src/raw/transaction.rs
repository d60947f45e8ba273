//! Raw transactions across regions: the call that starts one, and the call that executes its
//! locking commands.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::locking::{Answer, Claim, Locking, Owner, Status};
use tinykv_command::steps::{Change, NextExpiry, Step, StepList, StepsOutcome, When};
use tinykv_command::value::StoredValue;
use tinykv_command::{Command, CommandError, Operation, Reply};
use tinykv_keys::{KEY_BYTES_MAX, engine};
use tinykv_lsm::{Cached, Snapshot};
use tinykv_machine::cost;
use tinykv_machine::limits::RequestError;
use tinykv_machine::raw::plan;
use tinykv_machine::space::Space;
use tinykv_proto::kvrpcpb::DiskFullOpt;
use tinykv_proto::store as pb;
use tokio::sync::oneshot;

use super::RawService;
use super::contention::{Age, Contender, HolderId, LockingOutcome};
use super::expiry::HEADER_BYTES;
use super::locks::{KEYS_MAX, LOCK_LOST, Participants, Terms, coordinator};
use crate::serve::call::{Call, Destination};
use crate::serve::routing::RegionError;
use crate::serve::{ServeError, full_disk, request};

/// Size of the values after which one command locks no further key. Every replica loads them at once.
const CLAIMED_BYTES_MAX: usize = 1 << 20;

/// Maximum number of claims that are measured on a thread that serves connections.
const INLINE_CLAIMS_MAX: usize = 64;

impl Call for pb::RawWriteRequest {
    type Service = RawService;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawWriteResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        let mut response = pb::RawWriteResponse::default();
        if self.command.is_empty() {
            let steps = self.mutations.into_iter().map(mutation_to_step).collect();
            let expected = Vec::new();
            calls
                .transact_across_regions(&to, StepList { expected, steps })
                .await?;
            return Ok(response);
        }
        let mut list = request::decode_steps(&self.command)?;
        if self.ignores_expiries {
            list.ignore_expiries();
        }
        response.outcome = calls.transact_across_regions(&to, list).await?.encode();
        Ok(response)
    }
}

impl Call for pb::RawLockingRequest {
    type Service = RawService;

    async fn execute(
        self,
        calls: &RawService,
        deadline: Duration,
    ) -> Result<pb::RawLockingResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        check_locks_allowed(to.space)?;
        let decoded = Command::decode_request(&self.command).map_err(RequestError::Malformed)?;
        let command = match plan::check_size(decoded.operation)? {
            Operation::Locking(command) if !matches!(command, Locking::Clear(_)) => command,
            _ => return Err(RequestError::Malformed(CommandError::Operation(0)).into()),
        };
        let keys = command.keys();
        if keys.len() > KEYS_MAX {
            return Err(RequestError::TooManySteps(keys.len()).into());
        }
        keys.iter().try_for_each(|key| to.space.check_key(key))?;
        let option = self.context.map(|it| it.disk_full_opt());
        if option != Some(DiskFullOpt::AllowedOnAlmostFull) {
            calls.check_space(&to.target, &command)?;
        }
        let terms = Terms {
            age: (self.age > 0).then_some(Age(self.age)),
            bytes_max: (self.bytes_max > 0).then_some(self.bytes_max as usize),
        };
        let outcome = match calls.execute_locking(&to, command, terms).await {
            Err(ServeError::Region(RegionError::Undetermined { .. })) => {
                return Err(RegionError::StaleCommand.into());
            }
            outcome => outcome?,
        };
        let may_wait = matches!(outcome, LockingOutcome::Waiting(_));
        let (answer, contended_key) = match outcome {
            LockingOutcome::Answered(answer) => (answer, Bytes::new()),
            LockingOutcome::Waiting(key) | LockingOutcome::Refused(key) => (Answer::LockLost, key),
        };
        Ok(pb::RawLockingResponse {
            answer: answer.encode(),
            contended_key,
            may_wait,
            ..pb::RawLockingResponse::default()
        })
    }
}

impl RawService {
    async fn transact_across_regions(
        &self,
        to: &Destination,
        transaction: StepList,
    ) -> Result<StepsOutcome, ServeError> {
        let view = self.check_local_leader(&to.target)?.view();
        let is_here = |key: &Bytes| {
            view.state
                .iter()
                .all(|it| to.space.contains(&it.region, key))
        };
        if transaction.keys().all(is_here) {
            return self.transact(to, transaction).await;
        }
        check_locks_allowed(to.space)?;
        let now = {
            // The values that this store can see have the limit of a transaction in one region.
            let operation = plan::steps(to.space, transaction.clone())?;
            if cost::needs_measuring(&operation) {
                Box::pin(self.measure(&operation)).await?;
            }
            self.time_for(&operation)?
        };
        self.wait_for_memory().await;
        let memory = self.call_memory(0, to.deadline).await?;
        let participants = Participants {
            platform: Arc::clone(&self.shared.platform),
            own: Some(self.clone()),
            deadline: to.deadline,
            adds_data: full_disk::steps_add_data(&transaction),
        };
        // Run the coordinator in a separate task, so that it releases the locks even if the client
        // disconnects.
        let (tell, outcome) = oneshot::channel();
        let task = coordinator::run(participants, *to, transaction, now, memory, tell);
        self.shared.platform.spawn("coordinator", Box::pin(task));
        outcome.await.unwrap_or(Err(coordinator::IN_DOUBT.into()))
    }

    /// Returns a key for a transaction's record: if possible an unused one beside `key` in its region, so that
    /// the record of another transaction is not in the way.
    pub(crate) fn primary_beside(
        &self,
        to: &Destination,
        key: &Bytes,
    ) -> Result<Bytes, RegionError> {
        let random = self.shared.platform.env().random_u64().to_be_bytes();
        let beside = [&key[..], &[0], &random].concat();
        let view = self.check_local_leader(&to.target)?.view();
        let is_here = (view.region.as_ref()).is_some_and(|it| to.space.contains(it, &beside));
        if is_here && beside.len() <= KEY_BYTES_MAX {
            Ok(beside.into())
        } else {
            Ok(key.clone())
        }
    }

    /// Returns the destination of the store's own call, if it leads the region of a key.
    pub(super) fn destination_if_leader(
        &self,
        key: &Bytes,
        deadline: Duration,
    ) -> Option<Destination> {
        let entry = self.shared.platform.directory().find(key)?;
        Some(Destination {
            target: self.target_if_leader(&entry)?,
            space: Space::Plain,
            deadline,
        })
    }

    /// Executes a command if this store leads the region of its first key.
    pub(super) async fn execute_locking_if_leader(
        &self,
        command: &Locking,
        terms: Terms,
        sender: &Participants,
    ) -> Option<Result<LockingOutcome, ServeError>> {
        let to = self.destination_if_leader(command.keys().first()?, sender.deadline)?;
        if sender.adds_data
            && let Err(full) = self.check_space(&to.target, command)
        {
            return Some(Err(full.into()));
        }
        Some(self.execute_locking(&to, command.clone(), terms).await)
    }

    /// Keeps the leading claims that one command should lock. Without `bytes_max`, that is at least one.
    async fn truncate_claims(
        &self,
        to: &Destination,
        owner: &Owner,
        claims: &mut Vec<Claim>,
        bytes_max: Option<usize>,
    ) -> Result<(), ServeError> {
        if let Some(region) = &self.check_local_leader(&to.target)?.view().region {
            let is_here = |claim: &&Claim| to.space.contains(region, &claim.key);
            claims.truncate(claims.iter().take_while(is_here).count().max(1));
        }
        // Each lock holds a copy of the primary key.
        claims.truncate((CLAIMED_BYTES_MAX / owner.primary.len().max(1)).max(1));
        let bytes_max = bytes_max.unwrap_or(usize::MAX);
        claims.truncate(self.count_fitting_claims(claims, bytes_max).await?);
        Ok(())
    }

    /// Returns the number of leading claims whose values one command should load. They have at most
    /// `bytes_max`. An unreadable value ends them, because a replica that must apply its lock would stop. A string
    /// whose header is intact can be locked alone, without its payload.
    async fn count_fitting_claims(
        &self,
        claims: &[Claim],
        bytes_max: usize,
    ) -> Result<usize, ServeError> {
        let snapshot = self.shared.platform.lsm().snapshot();
        let is_small = |claim: &Claim| match snapshot.try_get(&engine::raw(&claim.key)) {
            Ok(Cached::Found(value)) => {
                value.len() <= CLAIMED_BYTES_MAX.min(bytes_max) / claims.len()
            }
            found => matches!(found, Ok(Cached::Missing)),
        };
        if claims.len() <= INLINE_CLAIMS_MAX && claims.iter().all(is_small) {
            return Ok(claims.len());
        }
        let claims = claims.to_vec();
        self.on_pool(move || {
            let (mut count, mut bytes) = (0, 0);
            while bytes < CLAIMED_BYTES_MAX
                && let Some(claim) = claims.get(count)
            {
                bytes += match snapshot.get(&engine::raw(&claim.key)) {
                    Ok(value) => value.map_or(0, |it| it.len()),
                    Err(_) if count == 0 && needs_only_header(&snapshot, claim) => return Ok(1),
                    // With a limit the answer is `TooLong`, after which the coordinator asks for no payload that
                    // it may not need, and finally sets no limit.
                    Err(error) if count == 0 && bytes_max == usize::MAX => return Err(error.into()),
                    Err(_) => break,
                };
                if bytes > bytes_max {
                    break;
                }
                count += 1;
            }
            Ok(count)
        })
        .await
    }

    /// Executes a command, and completes the head of a collection that it has locked alone.
    async fn execute_locking(
        &self,
        to: &Destination,
        command: Locking,
        terms: Terms,
    ) -> Result<LockingOutcome, ServeError> {
        let first = match &command {
            Locking::Begin { claims, .. }
            | Locking::Lock { claims, .. }
            | Locking::TryLock { claims, .. } => claims
                .first()
                .filter(|it| !it.needs_payload)
                .map(|it| it.key.clone()),
            _ => None,
        };
        let mut outcome = self.dispatch_locking(to, command, terms).await?;
        // The replica may have read only the header of a large head. The lock keeps that head unchanged, and
        // a transaction that has lost it cannot commit.
        if let Some(key) = first
            && let LockingOutcome::Answered(Answer::Locked { found, .. }) = &mut outcome
            && let [(_, Some(head))] = &mut found[..]
            && head.collection.is_some()
            && head.payload.len() < HEADER_BYTES
            && head.encode().len() == HEADER_BYTES
        {
            *head = Box::pin(self.read_whole(key)).await?;
        }
        Ok(outcome)
    }

    /// Returns the stored value of a locked key.
    async fn read_whole(&self, key: Bytes) -> Result<StoredValue, ServeError> {
        let snapshot = self.shared.platform.lsm().snapshot();
        self.on_pool(move || {
            let stored = snapshot.get(&engine::raw(&key))?.ok_or(LOCK_LOST)?;
            StoredValue::decode(&stored).map_err(|error| ServeError::Storage(error.to_string()))
        })
        .await
    }

    async fn dispatch_locking(
        &self,
        to: &Destination,
        mut command: Locking,
        terms: Terms,
    ) -> Result<LockingOutcome, ServeError> {
        let holds_nothing = matches!(command, Locking::Lock { .. });
        match &mut command {
            Locking::Lock { owner, claims } | Locking::TryLock { owner, claims }
                if !claims.is_empty() =>
            {
                self.truncate_claims(to, owner, claims, terms.bytes_max)
                    .await?;
                if claims.is_empty() {
                    return Ok(LockingOutcome::Answered(Answer::TooLong));
                }
                if let Some(age) = terms.age {
                    let contender = Contender {
                        owner: owner.clone(),
                        claims: std::mem::take(claims),
                        age,
                        holds_nothing,
                    };
                    return Box::pin(self.lock_by_age(to, &contender)).await;
                }
            }
            Locking::Prepare(locks) | Locking::PrepareAt(_, locks) => {
                self.await_range_deletes(locks, to.deadline).await?;
            }
            _ => {}
        }
        let ending = match &command {
            Locking::Finish { owner, .. } => Some(HolderId::new(to.target.region, owner)),
            _ => None,
        };
        if let Some(holder) = ending {
            self.contention.on_finishing(holder);
        }
        let answer = self.propose_locking(to, command).await;
        if let Some(holder) = ending {
            self.contention.forget(holder);
        }
        answer.map(LockingOutcome::Answered)
    }

    /// Proposes a command, and wakes the requests that wait for the locks it released.
    async fn propose_locking(
        &self,
        to: &Destination,
        command: Locking,
    ) -> Result<Answer, ServeError> {
        let operation = Operation::Locking(command.clone());
        let Reply::Locking(answer) = self.execute_write(to, operation).await? else {
            unreachable!("a command about locks is answered in kind");
        };
        let released: Vec<Bytes> = match (&command, &answer) {
            (Locking::Finish { keys, .. }, Answer::Served(count)) => {
                self.shared.blocked.key_waits.wake(&keys[..*count]);
                let keys = keys.iter().take(*count);
                keys.map(|key| engine::raw_lock(key).into()).collect()
            }
            (Locking::Decide(owner, _), Answer::Status(Status::Over)) => {
                vec![engine::raw_record(&owner.primary).into()]
            }
            _ => Vec::new(),
        };
        self.shared.blocked.waits.on_released(&released);
        Ok(answer)
    }
}

/// Returns whether a claim is for a string with a readable header, and needs no more of it.
fn needs_only_header(snapshot: &Snapshot, claim: &Claim) -> bool {
    let is_string = |it: Bytes| StoredValue::decode(&it).is_ok_and(|it| it.collection.is_none());
    let header = || snapshot.get_header(&engine::raw(&claim.key)).ok().flatten();
    !claim.needs_payload && header().is_some_and(is_string)
}

fn check_locks_allowed(space: Space) -> Result<(), RequestError> {
    match space {
        Space::Keyspace => Err(RequestError::Unsupported("locks on raw keys of a keyspace")),
        Space::Plain => Ok(()),
    }
}

fn mutation_to_step(mutation: pb::RawMutation) -> Step {
    let expiry = match mutation.ttl_ms {
        0 => NextExpiry::Never,
        ttl_ms => NextExpiry::After(ttl_ms),
    };
    let put = |payload| Change::Put { payload, expiry };
    Step {
        key: mutation.key,
        when: When::Always,
        change: mutation.value.map_or(Change::Remove, put),
        returns_payload: false,
    }
}
