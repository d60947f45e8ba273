//! Raw transactions across regions: the call that starts one, and the call that executes its
//! locking commands.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::locking::{Answer, Claim, Locking, Status};
use tinykv_command::steps::{Change, NextExpiry, Step, StepList, StepsOutcome, When};
use tinykv_command::{Command, CommandError, Operation, Reply};
use tinykv_keys::engine;
use tinykv_lsm::Cached;
use tinykv_machine::limits::RequestError;
use tinykv_machine::raw::plan;
use tinykv_machine::space::Space;
use tinykv_proto::kvrpcpb::DiskFullOpt;
use tinykv_proto::store as pb;
use tokio::sync::oneshot;

use super::RawService;
use super::locks::{KEYS_MAX, NO_RESPONSE, Participants, coordinator};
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
        match calls.execute_locking(&to, command).await {
            Err(ServeError::Region(RegionError::Undetermined { .. })) => {
                Err(RegionError::StaleCommand.into())
            }
            answer => Ok(pb::RawLockingResponse {
                answer: answer?.encode(),
                ..pb::RawLockingResponse::default()
            }),
        }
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
        let now = self.time_for(&plan::steps(to.space, transaction.clone())?)?;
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
        let coordinated = Arc::clone(&self.coordinated);
        let task = coordinator::run(participants, coordinated, transaction, now, memory, tell);
        self.shared.platform.spawn("coordinator", Box::pin(task));
        outcome.await.unwrap_or(Err(coordinator::IN_DOUBT.into()))
    }

    /// Executes a command if this store leads the region of its first key.
    pub(crate) async fn execute_locking_if_leader(
        &self,
        command: &Locking,
        sender: &Participants,
    ) -> Option<Result<Answer, ServeError>> {
        let directory = self.shared.platform.directory();
        let target = self.target_if_leader(&*directory.find(command.keys().first()?)?)?;
        let to = Destination {
            target,
            space: Space::Plain,
            deadline: sender.deadline,
        };
        if sender.adds_data
            && let Err(full) = self.check_space(&to.target, command)
        {
            return Some(Err(full.into()));
        }
        Some(self.execute_locking(&to, command.clone()).await)
    }

    /// Returns the number of leading claims whose values one command should load; at least one.
    async fn count_fitting_claims(&self, claims: &[Claim]) -> Result<usize, RegionError> {
        let platform = &self.shared.platform;
        let snapshot = platform.lsm().snapshot();
        let is_small = |claim: &Claim| match snapshot.try_get(&engine::raw(&claim.key)) {
            Ok(Cached::Found(value)) => value.len() <= CLAIMED_BYTES_MAX / claims.len(),
            found => matches!(found, Ok(Cached::Missing)),
        };
        if claims.len() <= INLINE_CLAIMS_MAX && claims.iter().all(is_small) {
            return Ok(claims.len());
        }
        let claims = claims.to_vec();
        let counted = platform.on_pool(move || {
            let (mut count, mut bytes) = (0, 0);
            while bytes < CLAIMED_BYTES_MAX
                && let Some(claim) = claims.get(count)
            {
                // A failed read is reported when the command is applied.
                let value = snapshot.get(&engine::raw(&claim.key)).ok().flatten();
                (count, bytes) = (count + 1, bytes + value.map_or(0, |it| it.len()));
            }
            count
        });
        counted.await.map_err(|_| NO_RESPONSE)
    }

    /// Executes a command, and wakes the requests that wait for the locks it released.
    async fn execute_locking(
        &self,
        to: &Destination,
        mut command: Locking,
    ) -> Result<Answer, ServeError> {
        if let Locking::Lock { owner, claims } | Locking::TryLock { owner, claims } = &mut command
            && claims.len() > 1
        {
            // Each lock holds a copy of the primary key.
            claims.truncate((CLAIMED_BYTES_MAX / owner.primary.len().max(1)).max(1));
            claims.truncate(self.count_fitting_claims(claims).await?);
        }
        if let Locking::Prepare(locks) | Locking::PrepareAt(_, locks) = &command {
            self.await_range_deletes(locks, to.deadline).await?;
        }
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
