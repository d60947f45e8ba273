//! The locks of raw transactions. [`tinykv_command::locking`] describes the protocol.
//!
//! The store that receives the client's request is the [`coordinator`]. If it crashes, the
//! [`sweeper`] on the store that leads the primary key's region ends the transaction. Both reach
//! the regions through [`Participants`].

pub(crate) mod coordinator;
pub(crate) mod sweeper;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use tinykv_command::Operation;
use tinykv_command::locking::{Answer, Decision, Locking, Owner, Status};
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::store::RawLockingRequest;

use super::RawService;
use crate::context::platform::Platform;
use crate::serve::Failed;
use crate::serve::routing::RegionError;

/// Maximum number of regions that one transaction contacts concurrently.
const REGIONS_AT_ONCE: usize = 16;

/// Timeout for releasing the locks of a decided transaction. After that, the sweeper retries.
const FINISH_TIME_MAX: Duration = Duration::from_secs(10);

const UNANSWERED: RegionError = RegionError::Busy {
    reason: "a region of the transaction is locked, full or without a leader",
    wait: Duration::from_millis(50),
};

const LOCK_LOST: RegionError = RegionError::Busy {
    reason: "the transaction lost a lock before it was committed",
    wait: Duration::ZERO,
};

/// Sends commands to the leaders of a transaction's keys.
pub(crate) struct Participants {
    pub(crate) platform: Arc<dyn Platform>,
    /// Serves the regions that this store leads, without a network call.
    pub(crate) own: Option<RawService>,
    /// The deadline for all calls.
    pub(crate) deadline: Duration,
}

impl Participants {
    /// Sends a command to the region that contains its first key. After an error, the command may
    /// still have been applied.
    async fn call(&self, command: Locking) -> Result<Answer, RegionError> {
        if let Some(own) = &self.own {
            match Box::pin(own.locking_here(&command, self.deadline)).await {
                Some(Ok(answer)) => return Ok(answer),
                Some(Err(Failed::Region(full @ RegionError::DiskFull { .. }))) => return Err(full),
                _ => {}
            }
        }
        if self.platform.now() >= self.deadline {
            return Err(UNANSWERED);
        }
        let key = command.keys()[0].clone();
        let request = RawLockingRequest {
            context: None,
            command: Operation::Locking(command).encode(),
        };
        let response = self.platform.call_raw_leader(key, request, self.deadline);
        let answer = response.await.ok_or(UNANSWERED)?.answer;
        Answer::decode(&answer).map_err(|_| UNANSWERED)
    }

    /// Sends commands until every item of every group is processed. Each group was originally
    /// within one region, and needs more calls if that region has been split.
    async fn serve<T: Sync>(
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
                        Answer::Served(count @ 1..) => {
                            rest = rest.get(count..).ok_or(UNANSWERED)?
                        }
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

    async fn decide(&self, owner: &Owner, decision: Decision) -> Result<Status, RegionError> {
        match self.call(Locking::Decide(owner.clone(), decision)).await? {
            Answer::Status(status) => Ok(status),
            _ => Err(UNANSWERED),
        }
    }

    /// Commits or rolls back locks according to their transaction's status. Does nothing if the
    /// transaction is still open.
    async fn finish(
        &self,
        owner: &Owner,
        status: Status,
        groups: &[Vec<Bytes>],
    ) -> Result<(), RegionError> {
        let finish = |keys: &[Bytes]| Locking::Finish {
            owner: owner.clone(),
            is_committed: status == Status::Committed,
            keys: keys.to_vec(),
        };
        match status {
            Status::Open => Ok(()),
            Status::Committed | Status::Over => self.serve(groups, finish).await,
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
