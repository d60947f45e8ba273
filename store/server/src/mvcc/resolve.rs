//! Resolves transactions whose clients have crashed.
//!
//! A client that finds a lock checks the transaction's status at its primary key, and resolves the
//! lock accordingly. With an expired lock, the store resolves a batch of the transaction's other locks
//! in the region. It handles three cases itself:
//!
//! * An asynchronous commit is decided by all its locks together, not by its primary. Once it has
//!   expired, the store that has the primary checks the other locks, wherever they are, and
//!   decides.
//! * A client's claim that a pessimistic transaction was rolled back is verified, because it may be
//!   based on a lock that had merely expired while the transaction continued and committed. Every
//!   claim from a caller that may not write the keys is verified too.
//! * Destroying a range erases the records by which a repeated prewrite is recognised. The repetition
//!   then takes a lock that is too recent for its transaction's commit timestamp, and is rolled back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use tinykv_access::Level;
use tinykv_machine::mvcc::{KeyRange, PageLimit};
use tinykv_machine::space::Space;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::kvrpcpb as pb;
use tinykv_transaction::answer::{Answer, Refusal, Status};
use tinykv_transaction::command::CheckStatus;
use tinykv_transaction::record::{Intent, Lock};
use tinykv_transaction::{Command, Timestamp};

use super::MvccService;
use super::commands::{LOCKS_PAGE, Outcome};
use super::errors::to_key_error;
use crate::context::platform::{RegionAnswer, RegionCall};
use crate::serve::ServeError;
use crate::serve::call::{Call, Destination};
use crate::serve::routing::RegionError;

/// Time for which a missing primary lock is assumed to be in flight, regardless of what a read-only
/// caller requests. It is the shortest time to live that TiKV's clients give a lock.
const MISSING_PRIMARY_MS: u64 = 3_000;

/// Maximum number of secondary keys checked concurrently.
const KEYS_AT_ONCE: usize = 16;

/// Timeout for resolving the keys of a decided transaction.
const FINISH_TIME_MAX: Duration = Duration::from_secs(10);

/// The combined verdict of an asynchronous commit's secondary keys.
enum Verdict {
    /// The transaction is, or must be, committed at this timestamp.
    Commit(Timestamp),
    /// One of the locks is missing, so the transaction can no longer commit.
    RollBack,
    /// The client fell back to an ordinary commit, which the primary key decides.
    Primary,
}

/// A transaction's status according to its primary key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum PrimaryStatus {
    Finished(Option<Timestamp>),
    Open,
}

impl MvccService {
    /// Returns a transaction's status at its primary key. An expired asynchronous commit is decided
    /// first.
    pub(crate) async fn check_status(
        &self,
        to: &Destination,
        mut check: CheckStatus,
    ) -> Result<Outcome, ServeError> {
        if !self.has_access(Level::Write, &check.primary) {
            // A caller without write access must not end a transaction before it expires.
            check.now = check.now.min(self.allocate_timestamp(to).await?);
            check.is_forced_sync = false;
            let age_ms = check
                .now
                .physical_ms()
                .saturating_sub(check.start.physical_ms());
            check.rolls_back_missing &= age_ms > MISSING_PRIMARY_MS;
        }
        let outcome = self
            .propose_if_needed(to, Command::CheckStatus(check.clone()))
            .await?;
        let Ok(Answer::Status(Status::Open { lock, .. })) = &outcome else {
            return Ok(outcome);
        };
        // Some clients pass the maximum timestamp even for young locks. It means "expired" only if
        // it comes from garbage collection.
        let is_over = match check.now {
            Timestamp::MAX => check.caller == Timestamp::ZERO,
            now => lock.is_expired(now),
        };
        if !lock.is_async || check.is_forced_sync || !is_over {
            return Ok(outcome);
        }
        let commit = match self.check_secondaries(to, lock).await? {
            Verdict::Primary => {
                let forced = CheckStatus {
                    is_forced_sync: true,
                    ..check
                };
                return self
                    .propose_if_needed(to, Command::CheckStatus(forced))
                    .await;
            }
            Verdict::Commit(commit) => Some(commit),
            Verdict::RollBack if planted(Mutant::SettlingWaitsForItself) => {
                self.verify(to, lock).await.map(|_| None)?
            }
            Verdict::RollBack => None,
        };
        let (space, lock) = (to.space, lock.clone());
        self.resolve_primary(to, &check.primary, lock.start, commit)
            .await?;
        // Read the status again, because another caller may have decided first.
        let outcome = self
            .propose_if_needed(to, Command::CheckStatus(check))
            .await?;
        match &outcome {
            Ok(Answer::Status(Status::Committed(commit))) => {
                self.resolve_secondaries(space, &lock, Some(*commit))
            }
            Ok(Answer::Status(Status::RolledBack(_))) => {
                self.resolve_secondaries(space, &lock, None)
            }
            _ => {}
        }
        Ok(outcome)
    }

    /// Returns the primary key of these locks if they have expired, and their transaction has further ones.
    fn primary_of_abandoned(&self, locks: &[(Bytes, Lock)]) -> Option<Bytes> {
        let (_, lock) = locks.first()?;
        let now = Timestamp::new(self.shared.clock.at(self.shared.platform.now()).0, 0);
        let has_more = lock.size == 0 || lock.size > locks.len() as u64;
        (has_more && lock.is_expired(now)).then(|| lock.primary.clone())
    }

    /// Derives the verdict on an asynchronous commit from all its secondary keys.
    async fn check_secondaries(
        &self,
        to: &Destination,
        lock: &Lock,
    ) -> Result<Verdict, ServeError> {
        let mut latest = lock.min_commit;
        let ask = |key: &Bytes| {
            let request = pb::CheckSecondaryLocksRequest {
                context: context(to.space),
                keys: vec![key.clone()],
                start_version: lock.start.0,
            };
            let call = RegionCall::CheckSecondaryLocks(request);
            self.shared
                .platform
                .call_leader(key.clone(), call, to.deadline)
        };
        let asked: Vec<_> = lock.secondaries.iter().map(ask).collect();
        let mut answers = futures::stream::iter(asked).buffered(KEYS_AT_ONCE);
        let mut verdict = None;
        while let Some(answer) = answers.next().await {
            let Some(RegionAnswer::CheckSecondaryLocks(answer)) = answer else {
                return Err(RegionError::StaleCommand.into());
            };
            if answer.error.is_some() {
                return Err(RegionError::StaleCommand.into());
            }
            match answer.locks.first() {
                _ if answer.commit_ts != 0 => {
                    return Ok(Verdict::Commit(Timestamp(answer.commit_ts)));
                }
                None if planted(Mutant::MissingLockOverlooked) => {}
                None => return Ok(Verdict::RollBack),
                Some(lock) if !lock.use_async_commit => verdict = Some(Verdict::Primary),
                Some(lock) => latest = latest.max(Timestamp(lock.min_commit_ts)),
            }
        }
        Ok(verdict.unwrap_or(Verdict::Commit(latest)))
    }

    /// Commits or rolls back the primary key, which is in this region.
    async fn resolve_primary(
        &self,
        to: &Destination,
        primary: &Bytes,
        start: Timestamp,
        commit: Option<Timestamp>,
    ) -> Result<(), ServeError> {
        let keys = vec![primary.clone()];
        if commit.is_some() {
            let resolve = Command::Resolve {
                start,
                commit,
                keys: keys.clone(),
            };
            let refusals = self.propose(to, resolve).await?.err();
            if !matches!(refusals.as_deref(), Some([Refusal::CommitTooEarly { .. }])) {
                return Ok(());
            }
        }
        // A refusal means that the transaction was committed meanwhile.
        let _decided = self.propose(to, Command::RollBack { start, keys }).await?;
        Ok(())
    }

    /// Rolls back a lock that has refused the commit timestamp which its primary key confirms. Returns
    /// `false` for any other refusal.
    async fn remove_late_lock(
        &self,
        to: &Destination,
        start: Timestamp,
        refusal: &Refusal,
    ) -> Result<bool, ServeError> {
        let Refusal::CommitTooEarly { key, commit, .. } = refusal else {
            return Ok(false);
        };
        let keys = vec![key.clone()];
        let locks = self.locks_on(to, keys.clone()).await?;
        let Some((_, lock)) = locks.iter().find(|(_, lock)| lock.start == start) else {
            return Ok(true);
        };
        if self.verify(to, lock).await? != PrimaryStatus::Finished(Some(*commit)) {
            return Ok(false);
        }
        tracing::warn!(
            region = %to.target.region,
            start = start.0,
            "rolling back a lock that is newer than its transaction's commit"
        );
        let outcome = self.propose(to, Command::RollBack { start, keys }).await?;
        Ok(outcome.is_ok())
    }

    /// Resolves the secondary keys in the background, according to the primary's outcome.
    fn resolve_secondaries(&self, space: Space, lock: &Lock, commit: Option<Timestamp>) {
        let platform = Arc::clone(&self.shared.platform);
        let (start, secondaries) = (lock.start.0, lock.secondaries.clone());
        let deadline = self.shared.platform.now() + FINISH_TIME_MAX;
        let finish = async move {
            for key in secondaries {
                let keys = vec![key.clone()];
                let call = match commit {
                    Some(commit) => RegionCall::ResolveLock(pb::ResolveLockRequest {
                        context: context(space),
                        start_version: start,
                        commit_version: commit.0,
                        keys,
                        ..pb::ResolveLockRequest::default()
                    }),
                    None => RegionCall::BatchRollback(pb::BatchRollbackRequest {
                        context: context(space),
                        start_version: start,
                        keys,
                    }),
                };
                // A failure is harmless, because any reader that finds the lock resolves it.
                let _may_stay = platform.call_leader(key, call, deadline).await;
            }
        };
        self.shared.platform.spawn("finish", Box::pin(finish));
    }

    /// Checks a transaction's status at its primary key, for a caller whose claim is not trusted.
    async fn verify(&self, to: &Destination, lock: &Lock) -> Result<PrimaryStatus, ServeError> {
        let now = self.allocate_timestamp(to).await?;
        let request = pb::CheckTxnStatusRequest {
            context: context(to.space),
            primary_key: lock.primary.clone(),
            lock_ts: lock.start.0,
            current_ts: now.0,
            rollback_if_not_exist: self.has_access(Level::Write, &lock.primary)
                || lock.is_expired(now),
            resolving_pessimistic_lock: lock.intent == Intent::Pessimistic,
            verify_is_primary: true,
            ..pb::CheckTxnStatusRequest::default()
        };
        let (key, call) = (lock.primary.clone(), RegionCall::CheckTxnStatus(request));
        let answer = self
            .shared
            .platform
            .call_leader(key, call, to.deadline)
            .await;
        let Some(RegionAnswer::CheckTxnStatus(status)) = answer else {
            return Err(RegionError::StaleCommand.into());
        };
        Ok(match status.error {
            // The lock names a former primary key. A pessimistic lock holds no data, so it can be
            // released.
            Some(error) if error.primary_mismatch.is_some() => match lock.intent {
                Intent::Pessimistic => PrimaryStatus::Finished(None),
                _ => PrimaryStatus::Open,
            },
            Some(_) => PrimaryStatus::Open,
            None if status.lock_ttl > 0 => PrimaryStatus::Open,
            None => {
                let commit = Some(Timestamp(status.commit_version));
                PrimaryStatus::Finished(commit.filter(|commit| *commit != Timestamp::ZERO))
            }
        })
    }
}

impl Call for pb::ResolveLockRequest {
    type Service = MvccService;

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::ResolveLockResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        let told: BTreeMap<u64, u64> = if self.txn_infos.is_empty() {
            BTreeMap::from([(self.start_version, self.commit_version)])
        } else {
            self.txn_infos
                .iter()
                .map(|it| (it.txn, it.status))
                .collect()
        };
        let starts: Vec<u64> = told.keys().copied().collect();
        let is_theirs = move |lock: &Lock| starts.binary_search(&lock.start.0).is_ok();
        let locks = if self.keys.is_empty() {
            let all = calls.locks(&to, KeyRange::ALL, PageLimit::NONE, is_theirs);
            all.await?.0
        } else {
            let mut locks = calls.locks_on(&to, self.keys).await?;
            locks.retain(|(_, lock)| is_theirs(lock));
            // Only the locks of this primary key share its verdict.
            if let Some(primary) = calls.primary_of_abandoned(&locks) {
                let is_sibling = move |lock: &Lock| is_theirs(lock) && lock.primary == primary;
                locks.extend(
                    calls
                        .locks(&to, KeyRange::ALL, LOCKS_PAGE, is_sibling)
                        .await?
                        .0,
                );
                locks.sort_by(|one, other| one.0.cmp(&other.0));
                locks.dedup_by(|one, other| one.0 == other.0);
            }
            locks
        };
        let mut verified = BTreeMap::new();
        let mut keys_by_fate: BTreeMap<(Timestamp, PrimaryStatus, bool), Vec<Bytes>> =
            BTreeMap::new();
        for (key, lock) in locks {
            if !calls.has_access(Level::Read, &key) {
                continue;
            }
            let is_reserved = lock.intent == Intent::Pessimistic;
            let commit = Timestamp(told.get(&lock.start.0).copied().unwrap_or_default());
            let is_believed = calls.has_access(Level::Write, &key)
                && calls.has_access(Level::Write, &lock.primary)
                && (commit != Timestamp::ZERO || lock.for_update == Timestamp::ZERO);
            let fate = match commit {
                _ if !is_believed => {
                    let asked = (lock.start, lock.primary.clone(), is_reserved);
                    match verified.get(&asked) {
                        Some(fate) => *fate,
                        None => {
                            let fate = calls.verify(&to, &lock).await?;
                            verified.insert(asked, fate);
                            fate
                        }
                    }
                }
                Timestamp::ZERO => PrimaryStatus::Finished(None),
                commit => PrimaryStatus::Finished(Some(commit)),
            };
            keys_by_fate
                .entry((lock.start, fate, is_reserved))
                .or_default()
                .push(key);
        }
        let mut response = pb::ResolveLockResponse::default();
        for ((start, fate, is_reserved), keys) in keys_by_fate {
            let PrimaryStatus::Finished(commit) = fate else {
                continue;
            };
            // The verdict on a pessimistic lock is not final, and the lock may have been prewritten
            // since.
            let resolve = |keys| {
                if is_reserved && !planted(Mutant::ReservationVerdictFinal) {
                    Command::UnlockKeys {
                        start,
                        for_update: Timestamp::MAX,
                        keys,
                    }
                } else {
                    Command::Resolve {
                        start,
                        commit,
                        keys,
                    }
                }
            };
            while let Some(refusal) = calls.propose_in_parts(&to, &keys, resolve).await? {
                if !Box::pin(calls.remove_late_lock(&to, start, &refusal)).await? {
                    response.error = Some(to_key_error(&refusal, start, &Bytes::new()));
                    return Ok(response);
                }
            }
        }
        Ok(response)
    }
}

/// Builds a request context with the API version of `space`.
fn context(space: Space) -> Option<pb::Context> {
    let api_version = match space {
        Space::Plain => pb::ApiVersion::V1,
        Space::Keyspace => pb::ApiVersion::V2,
    };
    Some(pb::Context {
        api_version: api_version.into(),
        ..pb::Context::default()
    })
}
