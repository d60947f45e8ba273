//! Executes a commit by sending the requests for its steps.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::kvrpcpb::{self, prewrite_request::PessimisticAction};

use super::commit::{Commit, Refusal, Step, fits_async_commit, fits_one_phase};
use super::held::LockSet;
use super::lock_resolver::LockResolver;
use super::lock_status::Requester;
use super::validation::Validation;
use super::writes::Mutation;
use super::{Snapshot, Timestamp, TransactionError, convert};
use crate::routing::Point;
use crate::{Error, ReadFrom};

/// The last `1 / STATUS_CHECK_DIVISOR` of a commit's time is reserved for the status check.
const STATUS_CHECK_DIVISOR: u32 = 5;

/// A transaction that is being committed.
#[derive(Debug)]
pub(crate) struct Committer {
    held: LockSet,
    /// The deadline of all steps except the status check.
    deadline: Duration,
    /// All keys of the transaction.
    keys: Vec<Bytes>,
    /// The writes that have no lock yet.
    unlocked: Vec<Mutation>,
    /// The latest commit timestamp that a leader has chosen; `None` if the commit is not
    /// asynchronous.
    leader_commit_ts: Option<Timestamp>,
    /// The reads to repeat. With any, the commit takes two phases.
    validation: Validation,
}

impl Committer {
    /// Commits the mutations, which must be sorted by key and include the primary key. A task does that,
    /// because other transactions wait for the commit's locks.
    pub(super) async fn run(
        mut held: LockSet,
        mutations: Vec<Mutation>,
        validation: Validation,
    ) -> Result<Timestamp, TransactionError> {
        let driver = Arc::clone(&held.holder.cluster.driver);
        held.unsettled = Some(held.holder.cluster.background.mark_unsettled());
        let commit = Box::pin(Committer::commit(held, mutations, validation));
        let stopped = || Err(Error::undetermined("the runtime has stopped").into());
        driver.run_in_task(commit).await.unwrap_or_else(stopped)
    }

    async fn commit(
        held: LockSet,
        mutations: Vec<Mutation>,
        validation: Validation,
    ) -> Result<Timestamp, TransactionError> {
        let holder = held.holder.clone();
        let end = holder.cluster.deadline();
        let left = end.saturating_sub(holder.cluster.driver.now());
        let keys: Vec<Bytes> = mutations.iter().map(|it| it.key.clone()).collect();
        let mut committer = Committer {
            held,
            deadline: end - left / STATUS_CHECK_DIVISOR,
            leader_commit_ts: (validation.is_empty() && fits_async_commit(&keys))
                .then_some(Timestamp::ZERO),
            validation,
            keys,
            unlocked: mutations,
        };
        tokio::select! {
            biased;
            ended = committer.run_steps(end) => ended,
            () = holder.send_heartbeats() => unreachable!("they go on"),
        }
    }

    async fn run_steps(&mut self, end: Duration) -> Result<Timestamp, TransactionError> {
        let holder = self.held.holder.clone();
        let cluster = &holder.cluster;
        let requester = if self.validation.is_empty() {
            Requester::Writer(holder.start)
        } else {
            Requester::SerializableWriter(holder.start)
        };
        let mut resolver = LockResolver::new(cluster, requester, self.deadline);
        let mut commit = Commit::default();
        loop {
            // Boxed steps: a one-phase commit does not carry and copy their state.
            let taken = match commit.step() {
                Step::Lock => self.lock(&mut commit).await,
                Step::Settle(locks) => Box::pin(resolver.resolve(cluster, locks))
                    .await
                    .map(|()| commit.on_settled()),
                Step::Draw => self
                    .validated_timestamp()
                    .await
                    .map(|at| commit.on_drawn(at)),
                Step::Commit(at) => Box::pin(self.commit_primary(at))
                    .await
                    .map(|it| commit.on_answer(it)),
                Step::Ask => Box::pin(holder.check_status(end))
                    .await
                    .map(|fate| commit.on_fate(fate)),
                Step::Committed(at) => {
                    self.held.committed = Some(at);
                    return Ok(at);
                }
                Step::Failed(error) => return Err(error),
            };
            taken.unwrap_or_else(|failure| commit.on_failure(failure));
        }
    }

    /// Prewrites the unlocked keys, and keeps the rejected ones for a retry.
    async fn lock(&mut self, commit: &mut Commit) -> Result<(), TransactionError> {
        let unlocked = std::mem::take(&mut self.unlocked);

        // A one-phase or asynchronous prewrite can itself commit the transaction. Record that before
        // sending it, so that a lost response leads to a status check and is not reported as a
        // rollback.
        let may_commit = self.leader_commit_ts.is_some() || self.fits_one_phase(&unlocked);
        if may_commit && !planted(Mutant::LostPrewriteCalledRolledBack) {
            commit.on_tried_at_once();
        }

        let certain = self.held.keys.len();
        // Until the responses arrive, any of these keys may be locked, even if the commit is
        // cancelled.
        self.held
            .keys
            .extend(unlocked.iter().map(|it| it.key.clone()));
        let driver = &self.held.holder.cluster.driver;
        let this = &*self;
        let request = |mutations: &[Mutation]| this.prewrite(mutations);
        let answers = driver
            .call_all(ReadFrom::Leader, &unlocked, self.deadline, request)
            .await?;

        // Every request has a response, and has locked all its keys or none. Replace the assumption
        // above by those results.
        self.held.keys.truncate(certain);
        let mut refusals = Vec::new();
        for (mutations, answer) in answers {
            if answer.one_pc_commit_ts != 0 {
                // A one-phase commit leaves no lock to resolve.
                self.held.keys.clear();
                commit.on_committed(Timestamp(answer.one_pc_commit_ts));
                return Ok(());
            }
            if answer.errors.is_empty() {
                self.held
                    .keys
                    .extend(mutations.iter().map(|it| it.key.clone()));
                // An asynchronous commit takes the latest of its leaders' timestamps, because each
                // covers only that leader's readers (T4). If one leader chose none, the whole
                // transaction takes two phases.
                let chosen = self.leader_commit_ts.filter(|_| answer.min_commit_ts != 0);
                let latest = |at: Timestamp| {
                    if planted(Mutant::AsyncCommitTooEarly) {
                        Timestamp(answer.min_commit_ts)
                    } else {
                        at.max(Timestamp(answer.min_commit_ts))
                    }
                };
                self.leader_commit_ts = chosen.map(latest);
            } else {
                refusals.extend(answer.errors.into_iter().map(convert::refusal_from_proto));
                self.unlocked.extend_from_slice(mutations);
            }
        }

        // An asynchronous commit is decided once all keys are locked. Otherwise the commit handles the
        // refusals, or goes on to allocate its timestamp.
        match self.leader_commit_ts.filter(|_| refusals.is_empty()) {
            Some(at) => commit.on_committed(at),
            None => commit.on_locked(refusals),
        }
        Ok(())
    }

    fn fits_one_phase(&self, mutations: &[Mutation]) -> bool {
        self.validation.is_empty() && fits_one_phase(mutations.len(), self.keys.len())
    }

    /// Allocates a commit timestamp at which the transaction's reads are still valid.
    async fn validated_timestamp(&mut self) -> Result<Timestamp, TransactionError> {
        let holder = &self.held.holder;
        let at = holder.cluster.now(self.deadline).await?;
        let snapshot =
            Snapshot::new(holder.cluster.clone(), at).for_validation(holder.start, self.deadline);
        self.validation.run(&snapshot).await?;
        if planted(Mutant::ValidationNotRepeated) {
            self.validation = Validation::default();
        }
        Ok(at)
    }

    fn prewrite(&self, mutations: &[Mutation]) -> kvrpcpb::PrewriteRequest {
        let LockSet {
            holder,
            reserved,
            for_update,
            ..
        } = &self.held;
        let check = |mutation: &Mutation| {
            if reserved.contains(&mutation.key) {
                PessimisticAction::DoPessimisticCheck as i32
            } else {
                PessimisticAction::DoConstraintCheck as i32
            }
        };
        let is_async = self.leader_commit_ts.is_some();
        let lists = is_async && mutations.iter().any(|it| it.key == holder.primary);
        let listed = self.keys.iter().take_while(|_| lists);
        kvrpcpb::PrewriteRequest {
            context: holder.context(),
            mutations: mutations.iter().map(convert::mutation_to_proto).collect(),
            primary_lock: holder.primary.clone(),
            start_version: holder.start.0,
            lock_ttl: holder.ttl_ms(),
            txn_size: self.keys.len() as u64,
            for_update_ts: for_update.0,
            pessimistic_actions: if reserved.is_empty() {
                Vec::new()
            } else {
                mutations.iter().map(check).collect()
            },
            // Lets readers push the commit past their read timestamp instead of waiting.
            min_commit_ts: if self.validation.is_empty() || planted(Mutant::ValidationNotRepeated) {
                holder.start.max(*for_update).next().0
            } else {
                0
            },
            try_one_pc: self.fits_one_phase(mutations),
            use_async_commit: is_async,
            secondaries: listed
                .filter(|key| **key != holder.primary)
                .cloned()
                .collect(),
            ..kvrpcpb::PrewriteRequest::default()
        }
    }

    async fn commit_primary(
        &mut self,
        at: Timestamp,
    ) -> Result<Result<Timestamp, Refusal>, TransactionError> {
        let holder = &self.held.holder;
        let request = |_: &_| holder.commit_request(at, std::slice::from_ref(&holder.primary));
        let point = Point::At(holder.primary.clone());
        let (answer, _) = holder
            .cluster
            .driver
            .call(point, self.deadline, request)
            .await?;
        if let Some(error) = answer.error {
            return Ok(Err(convert::refusal_from_proto(error)));
        }
        self.held.keys.retain(|key| *key != holder.primary);
        Ok(Ok(Timestamp(answer.commit_version)))
    }
}
