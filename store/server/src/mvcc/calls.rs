//! The handlers of TiKV's transactional calls.
//!
//! A request that uses an unsupported feature is refused as a whole.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use tinykv_machine::limits::{self, RequestError};
use tinykv_machine::mvcc::{KeyRange, KeyRead, PageLimit};
use tinykv_machine::raw::read::{Order, Values};
use tinykv_process::security::{AuditEntry, Session};
use tinykv_proto::kvrpcpb as pb;
use tinykv_transaction::answer::{Answer, Refusal, RollbackReason, Secondaries, Status};
use tinykv_transaction::command::{Action, Assertion, Check, CheckStatus, Mutation, Prewrite};
use tinykv_transaction::record::Lock;
use tinykv_transaction::{Command, Reader, Timestamp};

use super::MvccService;
use super::commits::ReadKeys;
use super::errors::{lock_info, locked_error, to_key_error, to_key_errors};
use crate::context::platform::{RegionAnswer, RegionCall};
use crate::serve::ServeError;
use crate::serve::audit;
use crate::serve::call::{Call, Destination};

impl Call for pb::GetRequest {
    type Service = MvccService;

    const IS_READ: bool = true;

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::GetResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?
            .at_any_replica(self.context.as_ref());
        let reader = build_reader(self.context.as_ref(), self.version, true)?;
        let mut response = pb::GetResponse::default();
        match calls.read_key(&to, reader, self.key.clone()).await? {
            KeyRead::Value(value, commit) => {
                response.value = value;
                response.commit_ts = commit.filter(|_| self.need_commit_ts).unwrap_or_default().0;
            }
            KeyRead::Nothing => response.not_found = true,
            KeyRead::Locked(lock) => response.error = Some(locked_error(&self.key, &lock)),
        }
        Ok(response)
    }
}

impl Call for pb::BatchGetRequest {
    type Service = MvccService;

    const IS_READ: bool = true;

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::BatchGetResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?
            .at_any_replica(self.context.as_ref());
        let reader = build_reader(self.context.as_ref(), self.version, false)?;
        let (count, bytes_max) = (self.keys.len(), limits::response_bytes_max(self.bytes_max));
        let shown = calls.read_keys(&to, reader, self.keys, bytes_max).await?;
        Ok(pb::BatchGetResponse {
            keys_left: (count - shown.len()) as u32,
            pairs: pairs_to_proto(shown),
            ..pb::BatchGetResponse::default()
        })
    }
}

impl Call for pb::ScanRequest {
    type Service = MvccService;

    const IS_READ: bool = true;

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::ScanResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?
            .at_any_replica(self.context.as_ref());
        let reader = build_reader(self.context.as_ref(), self.version, false)?;
        if self.sample_step != 0 {
            return Err(RequestError::Unsupported("scans that leave out keys").into());
        }
        let (lower, upper, order) = if self.reverse {
            (self.end_key, self.start_key, Order::Reverse)
        } else {
            (self.start_key, self.end_key, Order::Forward)
        };
        let range = KeyRange { lower, upper };
        let limit = PageLimit {
            keys: limits::scan_keys_max(self.limit),
            bytes: limits::response_bytes_max(self.bytes_max),
        };
        let values = if self.key_only {
            Values::Omitted
        } else {
            Values::Included
        };
        let shown = calls
            .read_range(&to, reader, range, order, limit, values)
            .await?;
        limits::check_scan(self.limit, shown.len())?;
        Ok(pb::ScanResponse {
            pairs: pairs_to_proto(shown),
            ..pb::ScanResponse::default()
        })
    }
}

impl Call for pb::PrewriteRequest {
    type Service = MvccService;

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::PrewriteResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        let prewrite = prewrite_command(self)?;
        let (start, primary) = (prewrite.start, prewrite.primary.clone());
        let (is_one_phase, is_async) = (prewrite.is_one_phase, prewrite.is_async);
        let is_pessimistic = prewrite.for_update != Timestamp::ZERO;
        let mut response = pb::PrewriteResponse::default();
        match calls.prewrite(&to, prewrite).await? {
            // Return only the timestamp that was requested: clients fail on an unexpected one, or
            // on two.
            Ok(Answer::Committed(commit)) if is_one_phase => response.one_pc_commit_ts = commit.0,
            Ok(Answer::Committed(commit)) if is_async => response.min_commit_ts = commit.0,
            Ok(Answer::Prewritten { min_commit }) if is_async => {
                response.min_commit_ts = min_commit.0;
            }
            Ok(_) => {}
            Err(refusals) => {
                response.errors = to_key_errors(&refusals, start, &primary);
                if is_pessimistic {
                    // A pessimistic transaction has already waited for its locks, so any remaining
                    // lock should be resolved regardless of its age.
                    let locks = response
                        .errors
                        .iter_mut()
                        .filter_map(|it| it.locked.as_mut());
                    locks.for_each(|lock| lock.lock_ttl = 0);
                }
            }
        }
        Ok(response)
    }
}

impl Call for pb::CommitRequest {
    type Service = MvccService;

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::CommitResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        let start = Timestamp(self.start_version);
        let command = Command::Commit {
            start,
            commit: Timestamp(self.commit_version),
            keys: self.keys,
        };
        let mut response = pb::CommitResponse::default();
        match calls.propose(&to, command).await? {
            Ok(Answer::Committed(commit)) => response.commit_version = commit.0,
            Ok(other) => unreachable!("a commit is answered by its timestamp, not by {other:?}"),
            Err(refusals) => response.error = first_error(&refusals, start),
        }
        Ok(response)
    }
}

impl Call for pb::BatchRollbackRequest {
    type Service = MvccService;

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::BatchRollbackResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        let start = Timestamp(self.start_version);
        let roll_back = |keys| Command::RollBack { start, keys };
        let refused = calls.propose_in_parts(&to, &self.keys, roll_back).await?;
        Ok(pb::BatchRollbackResponse {
            error: refused.map(|refusal| to_key_error(&refusal, start, &Bytes::new())),
            ..pb::BatchRollbackResponse::default()
        })
    }
}

impl Call for pb::TxnHeartBeatRequest {
    type Service = MvccService;

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::TxnHeartBeatResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        let start = Timestamp(self.start_version);
        let command = Command::Heartbeat {
            start,
            primary: self.primary_lock,
            ttl_ms: self.advise_lock_ttl,
        };
        let mut response = pb::TxnHeartBeatResponse::default();
        match calls.propose(&to, command).await? {
            Ok(Answer::Lives(ttl_ms)) => response.lock_ttl = ttl_ms,
            Ok(other) => unreachable!("a heartbeat is answered by a life, not by {other:?}"),
            Err(refusals) => response.error = first_error(&refusals, start),
        }
        Ok(response)
    }
}

impl Call for pb::CheckTxnStatusRequest {
    type Service = MvccService;

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::CheckTxnStatusResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        let start = Timestamp(self.lock_ts);
        let check = CheckStatus {
            start,
            primary: self.primary_key.clone(),
            caller: Timestamp(self.caller_start_ts),
            now: Timestamp(self.current_ts),
            rolls_back_missing: self.rollback_if_not_exist,
            is_forced_sync: self.force_sync_commit,
            is_about_pessimistic: self.resolving_pessimistic_lock,
            verifies_primary: self.verify_is_primary,
        };
        let mut response = pb::CheckTxnStatusResponse::default();
        match calls.check_status(&to, check).await? {
            Err(refusals) => response.error = first_error(&refusals, start),
            Ok(Answer::Status(status)) => fill_status(status, &self.primary_key, &mut response),
            Ok(other) => unreachable!("a question is answered by a status, not by {other:?}"),
        }
        Ok(response)
    }
}

impl Call for pb::CleanupRequest {
    type Service = MvccService;

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::CleanupResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        let start = Timestamp(self.start_version);
        let check = CheckStatus {
            start,
            primary: self.key.clone(),
            now: match self.current_ts {
                0 => Timestamp::MAX,
                now => Timestamp(now),
            },
            rolls_back_missing: true,
            ..CheckStatus::default()
        };
        let mut response = pb::CleanupResponse::default();
        match calls.check_status(&to, check).await? {
            Err(refusals) => response.error = first_error(&refusals, start),
            Ok(Answer::Status(Status::Committed(commit))) => response.commit_version = commit.0,
            Ok(Answer::Status(Status::Open { lock, .. })) => {
                response.error = Some(locked_error(&self.key, &lock));
            }
            Ok(_) => {}
        }
        Ok(response)
    }
}

impl Call for pb::ScanLockRequest {
    type Service = MvccService;

    const IS_READ: bool = true;

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::ScanLockResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        let range = KeyRange {
            lower: self.start_key,
            upper: self.end_key,
        };
        let locks_max = match self.limit {
            0 => usize::MAX,
            limit => usize::try_from(limit).unwrap_or(usize::MAX),
        };
        let limit = PageLimit {
            keys: locks_max,
            bytes: limits::response_bytes_max(self.bytes_max),
        };
        let version = Timestamp(self.max_version);
        // Wait for open commits, so that a response without older locks is reliable.
        let wanted = ReadKeys::Range(range.clone());
        calls
            .await_commits_without_history(&to, version, &wanted)
            .await?;
        let began = move |lock: &Lock| lock.start <= version;
        let (locks, resume_key) = calls.locks(&to, range, limit, began).await?;
        let infos = locks.iter().map(|(key, lock)| lock_info(key, lock));
        Ok(pb::ScanLockResponse {
            locks: infos.collect(),
            resume_key,
            ..pb::ScanLockResponse::default()
        })
    }
}

impl Call for pb::DeleteRangeRequest {
    type Service = MvccService;

    fn begin_audit(&self, caller: &Session) -> Option<AuditEntry> {
        let begin = || audit::range_delete(caller, "MVCC keys", &self.start_key, &self.end_key);
        (!self.notify_only).then(begin)
    }

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::DeleteRangeResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        let mut response = pb::DeleteRangeResponse::default();
        if !self.notify_only {
            let range = KeyRange {
                lower: self.start_key,
                upper: self.end_key,
            };
            response.resume_key = calls.destroy(&to, range).await?;
        }
        Ok(response)
    }
}

impl Call for pb::UnsafeDestroyRangeRequest {
    type Service = MvccService;

    fn begin_audit(&self, caller: &Session) -> Option<AuditEntry> {
        Some(audit::range_delete(
            caller,
            "MVCC keys",
            &self.start_key,
            &self.end_key,
        ))
    }

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::UnsafeDestroyRangeResponse, ServeError> {
        let platform = &calls.shared.platform;
        let mut start_key = self.start_key;
        loop {
            let call = RegionCall::DeleteRange(pb::DeleteRangeRequest {
                start_key: start_key.clone(),
                end_key: self.end_key.clone(),
                ..pb::DeleteRangeRequest::default()
            });
            let answer = platform
                .call_leader(start_key.clone(), call, deadline)
                .await;
            let Some(RegionAnswer::DeleteRange(answer)) = answer else {
                return Err(RequestError::NotDestroyed(start_key).into());
            };
            if !answer.error.is_empty() || answer.resume_key.is_empty() {
                return Ok(pb::UnsafeDestroyRangeResponse {
                    region_error: None,
                    error: answer.error,
                });
            }
            start_key = answer.resume_key;
        }
    }
}

impl Call for pb::CheckSecondaryLocksRequest {
    type Service = MvccService;

    async fn execute(
        self,
        calls: &MvccService,
        deadline: Duration,
    ) -> Result<pb::CheckSecondaryLocksResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        let start = Timestamp(self.start_version);
        let keys = self.keys;
        let mut response = pb::CheckSecondaryLocksResponse::default();
        let asked = Command::CheckSecondaries { start, keys };
        match calls.propose_if_needed(&to, asked).await? {
            Ok(Answer::Secondaries(Secondaries::Locked(locks))) => {
                let infos = locks.iter().map(|(key, lock)| lock_info(key, lock));
                response.locks = infos.collect();
            }
            Ok(Answer::Secondaries(Secondaries::Committed(commit))) => {
                response.commit_ts = commit.0
            }
            Ok(Answer::Secondaries(Secondaries::RolledBack)) => {}
            Ok(other) => unreachable!("locks were asked for, not {other:?}"),
            Err(refusals) => response.error = first_error(&refusals, start),
        }
        Ok(response)
    }
}

fn build_reader(
    context: Option<&pb::Context>,
    version: u64,
    is_single: bool,
) -> Result<Reader, RequestError> {
    let timestamps = |starts: &[u64]| starts.iter().copied().map(Timestamp).collect();
    let default = pb::Context::default();
    let context = context.unwrap_or(&default);
    if context.isolation_level != pb::IsolationLevel::Si as i32 {
        return Err(RequestError::Unsupported(
            "isolation levels other than snapshot isolation",
        ));
    }
    Ok(Reader {
        version: Timestamp(version),
        resolved: timestamps(&context.resolved_locks),
        committed: timestamps(&context.committed_locks),
        is_single,
    })
}

/// Converts a prewrite request into a command.
fn prewrite_command(mut request: pb::PrewriteRequest) -> Result<Prewrite, RequestError> {
    if request.mutations.len() > limits::LOCKS_MAX {
        return Err(RequestError::TooManyLocks(request.mutations.len()));
    }
    let checks_beliefs = request.assertion_level != pb::AssertionLevel::Off as i32;
    let is_optimistic = request.for_update_ts == 0;
    let checks = std::mem::take(&mut request.pessimistic_actions);
    let mutation = |(index, it): (usize, pb::Mutation)| {
        let check = checks.get(index).copied().unwrap_or_default();
        let check = match pb::prewrite_request::PessimisticAction::try_from(check) {
            _ if is_optimistic => Check::Conflicts,
            Ok(pb::prewrite_request::PessimisticAction::DoPessimisticCheck) => Check::Locked,
            Ok(pb::prewrite_request::PessimisticAction::DoConstraintCheck) => Check::Conflicts,
            _ => Check::Nothing,
        };
        let assertion = match it.assertion() {
            _ if !checks_beliefs => None,
            pb::Assertion::None => None,
            pb::Assertion::Exist => Some(Assertion::Exists),
            pb::Assertion::NotExist => Some(Assertion::NotExists),
        };
        limits::check_value(&it.value)?;
        let action = match pb::Op::try_from(it.op) {
            Ok(pb::Op::Put) => Action::Put(it.value),
            Ok(pb::Op::Insert) => Action::Insert(it.value),
            Ok(pb::Op::Del) => Action::Delete,
            Ok(pb::Op::Lock) => Action::Lock,
            Ok(pb::Op::CheckNotExists) => Action::CheckNotExists,
            _ => return Err(RequestError::Unsupported("such a mutation")),
        };
        Ok(Mutation {
            key: it.key,
            action,
            check,
            assertion,
        })
    };
    let is_one_phase = request.try_one_pc && has_all_keys(&request);
    // TiKV's Rust client lists all keys in every part, although only an asynchronous commit needs them.
    if !request.use_async_commit {
        request.secondaries = Vec::new();
    }
    let mutations = request.mutations.into_iter().enumerate().map(mutation);
    Ok(Prewrite {
        start: Timestamp(request.start_version),
        is_one_phase,
        is_async: request.use_async_commit,
        secondaries: request.secondaries,
        for_update: Timestamp(request.for_update_ts),
        max_commit: Timestamp(request.max_commit_ts),
        primary: request.primary_lock,
        ttl_ms: request.lock_ttl,
        size: request.txn_size,
        min_commit: Timestamp(request.min_commit_ts),
        mutations: mutations.collect::<Result<_, _>>()?,
        ..Prewrite::default()
    })
}

/// Returns whether the request contains all keys of the transaction, judging by its primary and
/// secondaries. Some clients request a one-phase commit for every part, and also when they resend a
/// request in two parts after a region split.
fn has_all_keys(request: &pb::PrewriteRequest) -> bool {
    if request.secondaries.is_empty() {
        return request
            .mutations
            .iter()
            .any(|it| it.key == request.primary_lock);
    }
    let keys: BTreeSet<&Bytes> = request.mutations.iter().map(|it| &it.key).collect();
    let mut named = request.secondaries.iter().chain([&request.primary_lock]);
    named.all(|key| keys.contains(key))
}

/// Fills in the response in one of the three forms that clients understand.
fn fill_status(status: Status, primary: &Bytes, response: &mut pb::CheckTxnStatusResponse) {
    let action = match status {
        Status::Open { lock, is_pushed } => {
            response.lock_ttl = lock.ttl_ms;
            response.lock_info = Some(lock_info(primary, &lock));
            if is_pushed {
                pb::Action::MinCommitTsPushed
            } else {
                pb::Action::NoAction
            }
        }
        Status::Committed(commit) => {
            response.commit_version = commit.0;
            pb::Action::NoAction
        }
        Status::RolledBack(how) => {
            response.forgotten = how == RollbackReason::Forgotten;
            match how {
                RollbackReason::Earlier | RollbackReason::Forgotten => pb::Action::NoAction,
                RollbackReason::Expired => pb::Action::TtlExpireRollback,
                RollbackReason::Unlocked => pb::Action::TtlExpirePessimisticRollback,
                RollbackReason::Missing => pb::Action::LockNotExistRollback,
                RollbackReason::NoTrace => pb::Action::LockNotExistDoNothing,
            }
        }
    };
    response.set_action(action);
}

fn pairs_to_proto(shown: Vec<(Bytes, KeyRead)>) -> Vec<pb::KvPair> {
    let pair = |(key, shown): (Bytes, KeyRead)| match shown {
        KeyRead::Nothing => None,
        KeyRead::Locked(lock) => Some(pb::KvPair {
            error: Some(Box::new(locked_error(&key, &lock))),
            key,
            ..pb::KvPair::default()
        }),
        KeyRead::Value(value, _) => Some(pb::KvPair {
            key,
            value,
            error: None,
        }),
    };
    shown.into_iter().filter_map(pair).collect()
}

fn first_error(refusals: &[Refusal], start: Timestamp) -> Option<pb::KeyError> {
    let refusal = refusals.first()?;
    Some(to_key_error(refusal, start, &Bytes::new()))
}
