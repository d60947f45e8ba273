//! A teller's commit protocols: in one phase, asynchronously, or [in two
//! phases](super::two_phases).

use std::time::Duration;

use bytes::Bytes;
use tinykv_proto::kvrpcpb as pb;

use super::net::{AttemptError, CallFailed};
use super::teller::{ABSENT, Plan, TRIES_MAX, Teller};
use tinykv_isolation::history::{Action, TransactionStatus, Write};

impl Teller {
    pub(super) async fn commit(&self, plan: &Plan) -> Result<(), CallFailed> {
        let keys = plan.writes.iter().map(|write| &write.key[..]);
        let is_together = self.net.are_in_one_region(keys);
        match self.net.random_below(3) {
            0 if is_together => self.commit_at_once(plan).await,
            1 => self.commit_asynchronously(plan).await,
            _ => self.commit_in_two_phases(plan).await,
        }
    }

    /// Fails at random, to simulate a teller that crashes between two messages.
    pub(super) fn maybe_crash(&self) -> Result<(), CallFailed> {
        if self.net.chance(20) {
            Err(CallFailed)
        } else {
            Ok(())
        }
    }

    pub(super) async fn commit_at_once(&self, plan: &Plan) -> Result<(), CallFailed> {
        let request = pb::PrewriteRequest {
            try_one_pc: true,
            ..self.prewrite(plan, &plan.writes)
        };
        let refused_until = if self.net.chance(2) {
            self.abandon(&plan.writes[0].key, request.clone()).await?
        } else {
            0
        };
        let commit = self
            .lock(&plan.writes[0].key, request.clone())
            .await?
            .one_pc_commit_ts;
        if commit == 0 {
            return Err(CallFailed);
        }
        assert!(
            commit > refused_until,
            "K8: a commit that was answered with an error took effect at {commit}"
        );
        self.history.probe("transaction_in_one_phase");
        let fate = TransactionStatus::Committed(commit);
        self.history
            .record_outcome(plan.number, fate, Some(self.net.now()));
        if self.net.chance(4) {
            self.replay(&plan.writes[0].key, request, commit).await
        } else {
            Ok(())
        }
    }

    /// Abandons a commit while its command is in flight, and then reads the key. The read must wait
    /// for the commit's outcome.
    ///
    /// Returns the version of the read if the commit was rejected, and otherwise 0.
    async fn abandon(&self, key: &str, request: pb::PrewriteRequest) -> Result<u64, CallFailed> {
        let version = self.net.timestamp().await;
        let answer = self.net.call_once(key, request, Some(1)).await;
        self.read(key, version).await?;
        Ok(match answer {
            Err(AttemptError::Refused) => version,
            Ok(_) | Err(AttemptError::Unknown) => 0,
        })
    }

    /// Resends a one-phase commit, as a client does after losing the response, and checks that it
    /// returns the same timestamp.
    async fn replay(
        &self,
        key: &str,
        mut request: pb::PrewriteRequest,
        commit: u64,
    ) -> Result<(), CallFailed> {
        let version = self.net.range_version(key);
        self.net
            .sleep(Duration::from_millis(self.net.random_below(600)))
            .await;
        // After a split, the other keys may belong to another region.
        request.mutations.truncate(1);
        request.pessimistic_actions.truncate(1);
        let answer = self.net.call(key, request).await?;
        if answer.errors.is_empty() {
            assert_eq!(answer.one_pc_commit_ts, commit, "X3: the replay for {key}");
            let versions = version.zip(self.net.range_version(key));
            self.history
                .probe(if versions.is_some_and(|(old, new)| old < new) {
                    "one_phase_replayed_in_a_new_range"
                } else {
                    "one_phase_replayed"
                });
        }
        Ok(())
    }

    /// Runs an asynchronous commit. The transaction is committed as soon as all keys are locked,
    /// without any further message.
    async fn commit_asynchronously(&self, plan: &Plan) -> Result<(), CallFailed> {
        let primary = &plan.writes[0].key;
        let mut commit = 0;
        for write in &plan.writes {
            let mut request = self.prewrite(plan, std::slice::from_ref(write));
            request.use_async_commit = true;
            if write.key == *primary {
                let others = plan.writes[1..]
                    .iter()
                    .map(|write| Bytes::from(write.key.clone()));
                request.secondaries = others.collect();
            }
            let locked = self.lock(&write.key, request).await?.min_commit_ts;
            assert!(locked > plan.start, "a commit has to have a time");
            commit = commit.max(locked);
            self.maybe_crash()?;
        }
        self.history.probe("transaction_committed_asynchronously");
        let fate = TransactionStatus::Committed(commit);
        self.history
            .record_outcome(plan.number, fate, Some(self.net.now()));
        for Write { key, .. } in &plan.writes {
            if self.net.chance(4) {
                return Err(CallFailed);
            }
            self.net
                .call(key, commit_request(plan.start, commit, key))
                .await?;
        }
        Ok(())
    }

    pub(super) fn prewrite(&self, plan: &Plan, writes: &[Write]) -> pb::PrewriteRequest {
        let mutation = |write: &Write| {
            let (op, value) = match &write.action {
                Action::Put(value) => (pb::Op::Put, &value[..]),
                Action::Insert(value) => (pb::Op::Insert, &value[..]),
                Action::Lock if write.key.ends_with(ABSENT) => (pb::Op::CheckNotExists, ""),
                Action::Lock => (pb::Op::Lock, ""),
            };
            pb::Mutation {
                op: op.into(),
                key: Bytes::from(write.key.clone()),
                value: Bytes::from(value.to_owned()),
                ..pb::Mutation::default()
            }
        };
        let check = match plan.for_update {
            0 => pb::prewrite_request::PessimisticAction::SkipPessimisticCheck,
            _ => pb::prewrite_request::PessimisticAction::DoPessimisticCheck,
        };
        pb::PrewriteRequest {
            mutations: writes.iter().map(mutation).collect(),
            primary_lock: Bytes::from(plan.writes[0].key.clone()),
            start_version: plan.start,
            for_update_ts: plan.for_update,
            pessimistic_actions: vec![check.into(); writes.len()],
            lock_ttl: 200 + self.net.random_below(2_000),
            min_commit_ts: plan.start.max(plan.for_update) + 1,
            ..pb::PrewriteRequest::default()
        }
    }

    /// Sends a prewrite, and resolves any locks of other transactions that block it.
    pub(super) async fn lock(
        &self,
        key: &str,
        request: pb::PrewriteRequest,
    ) -> Result<pb::PrewriteResponse, CallFailed> {
        for _ in 0..TRIES_MAX {
            let mut answer = self.net.call(key, request.clone()).await?;
            let Some(error) = answer.errors.pop() else {
                return Ok(answer);
            };
            if let Some(conflict) = &error.conflict {
                self.history
                    .probe(if conflict.conflict_ts == request.start_version {
                        "prewrite_after_rollback"
                    } else {
                        "transaction_conflict"
                    });
            }
            if error.already_exist.is_some() {
                self.history.probe("insertion_came_second");
            }
            self.resolve_lock(*error.locked.ok_or(CallFailed)?, 0)
                .await?;
        }
        Err(CallFailed)
    }
}

pub(super) fn commit_request(
    start_version: u64,
    commit_version: u64,
    key: &str,
) -> pb::CommitRequest {
    pb::CommitRequest {
        start_version,
        keys: vec![Bytes::from(key.to_owned())],
        commit_version,
        ..pb::CommitRequest::default()
    }
}
