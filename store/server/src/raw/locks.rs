//! The locks of raw transactions. [`tinykv_command::locking`] describes the protocol.
//!
//! The store that receives the client's request is the [`coordinator`]. If it crashes, the
//! [`sweeper`] on the store that leads the primary key's region ends the transaction. Both reach
//! the regions through [`Participants`]. The coordinators of raw transactions and of units hold their locks
//! in a [`LockSet`]. They ask all regions at once (`parts`), also for `reads` that take no locks.

pub(crate) mod coordinator;
mod lock_set;
mod parts;
mod reads;
mod span;
pub(crate) mod sweeper;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tinykv_command::Operation;
use tinykv_command::limits::STEPS_MAX;
use tinykv_command::locking::{Answer, Decision, Locking, Owner, Preparation, Status};
use tinykv_machine::limits::{RequestError, TOO_COSTLY};
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::kvrpcpb::{Context, DiskFullOpt};
use tinykv_proto::store::{RawLockingRequest, RawUnitsRequest};
use tinykv_types::call::{Request, Response};

use super::RawService;
use super::contention::{Age, LockingOutcome};
use crate::context::platform::Platform;
use crate::serve::ServeError;
use crate::serve::routing::RegionError;

pub(crate) use lock_set::{Acquired, Grant, LockSet};
pub(crate) use parts::Limits;
pub(crate) use reads::{Read, Reads};

/// Maximum number of regions that one transaction contacts concurrently.
const REGIONS_AT_ONCE: usize = 256;

/// Maximum number of keys in one command. A copy step has two.
pub(crate) const KEYS_MAX: usize = 2 * STEPS_MAX;

/// Maximum bytes of keys and intents in one command, unless a single intent is larger.
const COMMAND_BYTES_MAX: usize = 4 << 20;

/// Timeout for releasing the locks of a decided transaction. After that, the sweeper retries.
pub(crate) const FINISH_TIME_MAX: Duration = Duration::from_secs(10);

pub(crate) const NO_RESPONSE: RegionError = RegionError::Busy {
    reason: "a region of the transaction is locked, full or without a leader",
    wait: Duration::from_millis(50),
};

pub(crate) const LOCK_LOST: RegionError = RegionError::Busy {
    reason: "the transaction lost a lock before it was committed",
    wait: Duration::ZERO,
};

/// Transactions that this store is coordinating, each with the additional lifetime that its sweeper
/// allows.
pub(crate) type ActiveTransactions = Arc<Mutex<BTreeMap<Owner, Duration>>>;

/// The parts of a request for locks that only its leader needs, and that are not in the log.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Terms {
    /// The transaction's age. A coordinator of 0.1.5 gives none.
    pub(super) age: Option<Age>,
    /// The size of the values that the command may load. If the first exceeds it, the answer is `TooLong`.
    pub(super) bytes_max: Option<usize>,
}

/// Sends commands to the leaders of a transaction's keys.
#[derive(Clone)]
pub(crate) struct Participants {
    pub(crate) platform: Arc<dyn Platform>,
    /// Serves the regions that this store leads, without a network call.
    pub(crate) own: Option<RawService>,
    /// The deadline for all calls.
    pub(crate) deadline: Duration,
    /// Whether the transaction is known to add data, so that a store with a full disk refuses it.
    pub(crate) adds_data: bool,
}

impl Participants {
    /// Sends a command to the region that contains its first key. After an error, the command may
    /// still have been applied.
    pub(crate) async fn call(&self, command: Locking) -> Result<Answer, RegionError> {
        match self.send(command, Terms::default()).await? {
            LockingOutcome::Answered(answer) => Ok(answer),
            LockingOutcome::Waiting(_) | LockingOutcome::Refused(_) => Err(NO_RESPONSE),
        }
    }

    /// Like `call`, for a command that may have an age.
    async fn send(&self, command: Locking, terms: Terms) -> Result<LockingOutcome, RegionError> {
        match self.send_locally(&command, terms).await {
            Some(Ok(outcome)) => return Ok(outcome),
            Some(Err(ServeError::Region(full @ RegionError::DiskFull { .. }))) => return Err(full),
            Some(Err(ServeError::Refused(RequestError::TooCostly))) => {
                return Err(RegionError::Refused { reason: TOO_COSTLY });
            }
            _ => {}
        }
        if self.platform.now() >= self.deadline {
            return Err(NO_RESPONSE);
        }
        let key = command.keys()[0].clone();
        let request = RawLockingRequest {
            context: (!self.adds_data).then(|| Context {
                disk_full_opt: DiskFullOpt::AllowedOnAlmostFull.into(),
                ..Context::default()
            }),
            command: Operation::Locking(command).encode(),
            age: terms.age.map_or(0, |age| age.0),
            bytes_max: terms.bytes_max.map_or(0, |bytes| bytes as u64),
        };
        let response = self.platform.call_raw_leader(key, request, self.deadline);
        let response = response.await.ok_or(NO_RESPONSE)?;
        if response.contended_key.is_empty() {
            let answer = Answer::decode(&response.answer).map_err(|_| NO_RESPONSE)?;
            Ok(LockingOutcome::Answered(answer))
        } else if response.may_wait {
            Ok(LockingOutcome::Waiting(response.contended_key))
        } else {
            Ok(LockingOutcome::Refused(response.contended_key))
        }
    }

    /// Executes a command at most once. Returns `None` unless this store leads its region.
    async fn send_locally(
        &self,
        command: &Locking,
        terms: Terms,
    ) -> Option<Result<LockingOutcome, ServeError>> {
        let own = self.own.as_ref()?;
        Box::pin(own.execute_locking_if_leader(command, terms, self)).await
    }

    /// Returns the store of a coordinator.
    fn coordinator(&self) -> &RawService {
        self.own.as_ref().expect("only the sweeper has no store")
    }

    /// Sends a request that only reads to the region that contains `key`.
    pub(crate) async fn ask(&self, key: &Bytes, request: Request) -> Result<Response, RegionError> {
        let request = RawUnitsRequest {
            request: request.encode(),
            ..RawUnitsRequest::default()
        };
        let response = self
            .platform
            .fetch_pages(key.clone(), request, self.deadline);
        Response::decode(&response.await.ok_or(NO_RESPONSE)?.response).map_err(|_| NO_RESPONSE)
    }

    /// Sends commands until every item of every group is processed. Each group was originally
    /// within one region, and needs more calls if that region has been split.
    pub(crate) async fn process_groups<T: Sync>(
        &self,
        groups: &[Vec<T>],
        command: impl Fn(&[T]) -> Locking + Sync,
    ) -> Result<(), RegionError> {
        let command = &command;
        let mut calls = Vec::with_capacity(groups.len());
        for group in groups {
            calls.push(async move {
                let mut rest = &group[..];
                while !rest.is_empty() {
                    match self.call(command(rest)).await? {
                        Answer::Served(count) => rest = rest.get(count..).ok_or(NO_RESPONSE)?,
                        _ => return Err(LOCK_LOST),
                    }
                }
                Ok(())
            });
        }
        let ends: Vec<_> = stream::iter(calls)
            .buffer_unordered(REGIONS_AT_ONCE)
            .collect()
            .await;
        ends.into_iter().collect()
    }

    pub(crate) async fn decide(
        &self,
        owner: &Owner,
        decision: Decision,
    ) -> Result<Status, RegionError> {
        match self.call(Locking::Decide(owner.clone(), decision)).await? {
            Answer::Status(status) => Ok(status),
            _ => Err(NO_RESPONSE),
        }
    }

    /// Commits or rolls back locks according to their transaction's status. Does nothing if the
    /// transaction is still open.
    pub(crate) async fn finish(
        &self,
        owner: &Owner,
        status: Status,
        groups: &[Vec<Bytes>],
    ) -> Result<(), RegionError> {
        // The command loads each lock, which holds a copy of the primary key.
        let size = |key: &Bytes| key.len() + owner.primary.len();
        let finish = |keys: &[Bytes]| Locking::Finish {
            owner: owner.clone(),
            is_committed: status == Status::Committed,
            keys: fitting_prefix(keys, size).to_vec(),
        };
        match status {
            Status::Open => Ok(()),
            Status::Committed | Status::Over => self.process_groups(groups, finish).await,
        }
    }

    /// Removes a transaction's locks and record, rolling it back first if it is open. `groups` must
    /// hold all its keys.
    async fn end(
        &self,
        owner: &Owner,
        mut status: Status,
        groups: &[Vec<Bytes>],
    ) -> Result<(), RegionError> {
        if status == Status::Open {
            status = self.decide(owner, Decision::RollBack).await?;
        }
        if planted(Mutant::RawRecordForgottenEarly) {
            self.decide(owner, Decision::Forget).await?;
        }
        self.finish(owner, status, groups).await?;
        if status == Status::Committed {
            self.decide(owner, Decision::Forget).await?;
        }
        Ok(())
    }
}

/// Returns the leading items that fit into one command; at least one.
pub(crate) fn fitting_prefix<T>(items: &[T], size: impl Fn(&T) -> usize) -> &[T] {
    let mut bytes = 0;
    let fitting = items.iter().take(KEYS_MAX).take_while(|item| {
        bytes += size(item);
        bytes <= COMMAND_BYTES_MAX
    });
    &items[..fitting.count().max(1)]
}

/// Returns the leading locks that one command can prepare.
pub(crate) fn fitting_locks(locks: &[Preparation]) -> Vec<Preparation> {
    fitting_prefix(locks, |lock| lock.key.len() + lock.intent.encoded_len()).to_vec()
}
