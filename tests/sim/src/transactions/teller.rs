//! A teller: a client that transfers money between two accounts in a transaction, and sometimes
//! crashes midway.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_env::Prng;
use tinykv_proto::kvrpcpb::{self as pb, Context};

use super::net::{CallFailed, Net};
use super::pessimistic::STALE_TTL_MS;
use super::text;
use tinykv_isolation::history::{Action, History, Transaction, TransactionStatus, Write, balance};
use tinykv_isolation::jobs::{Job, list};

/// Maximum number of attempts on a locked key before a transaction gives up.
pub(super) const TRIES_MAX: u32 = 60;

/// The suffix of keys that are never written. Transactions check that these keys are absent.
pub(super) const ABSENT: &str = "+absent";

/// A transaction that is ready to commit.
pub(super) struct Plan {
    pub(super) number: usize,
    pub(super) start: u64,
    /// The latest timestamp at which a key was locked pessimistically, or 0 in an optimistic
    /// transaction.
    pub(super) for_update: u64,
    /// The transaction's writes, starting with the primary key.
    pub(super) writes: Vec<Write>,
}

/// A transactional client. All tellers share the same network, history and accounts.
pub(super) struct Teller {
    pub(super) net: Arc<Net>,
    pub(super) history: Arc<History>,
    pub(super) accounts: Vec<String>,
}

/// The result of trying to resolve another transaction's lock.
pub(super) enum LockResolution {
    /// The lock is removed, or will be.
    Resolved,
    /// The lock's transaction will commit after the reader's timestamp.
    Later,
    /// The lock's transaction is still in progress.
    Open,
}

impl Teller {
    /// Runs random transactions and reads until the bank closes.
    pub(super) async fn work(self) {
        while !self.net.is_closing() {
            let _may_have_died = match self.net.random_below(20) {
                0..4 => self.read_past().await,
                4 => self.read_snapshot_twice().await,
                5 if self.net.chance(2) => self.read_future().await,
                5 => self.lock_at_safe_point().await,
                _ => {
                    let mut random = Prng::new(self.net.random_below(u64::MAX));
                    let job = Job::generate(&mut random, self.net.now(), &self.accounts);
                    self.transact(&job).await
                }
            };
            let pause = Duration::from_millis(self.net.random_below(80));
            self.net.sleep(pause).await;
        }
        self.history.on_client_finished();
    }

    /// Determines the outcome of each transaction, and reads all accounts a final time.
    pub(super) async fn audit(self, tellers: usize) {
        while self.history.finished_clients() < tellers {
            self.net.sleep(Duration::from_millis(50)).await;
        }
        while let Some((number, transaction)) = self.history.find_undecided() {
            let primary = &transaction.writes[0].key;
            if let Ok(fate) = self.query_outcome(primary, transaction.start).await {
                self.history.record_outcome(number, fate, None);
            }
        }
        // Retry with a new snapshot if necessary: a read that waits for locks may outlast the short
        // history that a seed retains.
        let (begun, now, found) = 'snapshot: loop {
            let (begun, now) = (self.net.now(), self.net.timestamp().await);
            let mut found = Vec::new();
            for key in self.accounts.iter().flat_map(|it| [it.clone(), list(it)]) {
                match self.read(&key, now).await {
                    Ok(value) => found.push((key, value)),
                    Err(CallFailed) => continue 'snapshot,
                }
            }
            break (begun, now, found);
        };
        self.history.begin(Transaction {
            start: now,
            begun,
            found,
            writes: Vec::new(),
            status: TransactionStatus::Committed(now),
            acknowledged_at: None,
        });
        self.history.on_audited();
    }

    /// Checks that the balances of a promoted standby add up (B7).
    pub(super) async fn check_total(self) {
        'snapshot: loop {
            let (now, mut total) = (self.net.timestamp().await, 0);
            for account in &self.accounts {
                let Ok(value) = self.read(account, now).await else {
                    continue 'snapshot;
                };
                total += value.as_deref().and_then(balance).unwrap_or(0);
            }
            return assert!(total == 0, "B7: the standby's balances add up to {total}");
        }
    }

    /// Queries a transaction's outcome, and forces a decision if it is still open.
    pub(super) async fn query_outcome(
        &self,
        primary: &str,
        start: u64,
    ) -> Result<TransactionStatus, CallFailed> {
        let request = pb::CheckTxnStatusRequest {
            primary_key: Bytes::from(primary.to_owned()),
            lock_ts: start,
            current_ts: u64::MAX,
            rollback_if_not_exist: true,
            ..pb::CheckTxnStatusRequest::default()
        };
        let status = self.net.call(primary, request).await?;
        Ok(match status.commit_version {
            _ if status.error.is_some() => TransactionStatus::Open,
            0 if status.forgotten => {
                self.history.probe("fate_forgotten");
                TransactionStatus::Forgotten
            }
            0 => TransactionStatus::RolledBack,
            commit => TransactionStatus::Committed(commit),
        })
    }

    /// Reads all accounts at a timestamp in the past.
    async fn read_past(&self) -> Result<(), CallFailed> {
        let ago_ms = self.net.random_below(3_000);
        let version = self.net.timestamp().await - (ago_ms << 18);
        for account in &self.accounts {
            self.read(account, version).await?;
        }
        self.history.probe("past_read");
        Ok(())
    }

    /// Reads at a future timestamp that placement has not allocated. The history shows whether a
    /// store accepted it.
    async fn read_future(&self) -> Result<(), CallFailed> {
        const YEAR_MS: u64 = 365 * 24 * 3_600_000;
        let version = self.net.timestamp().await + (YEAR_MS << 18);
        self.read(&self.accounts[0], version).await.map(drop)
    }

    /// Reads all accounts twice at the same timestamp, with a pause in between.
    async fn read_snapshot_twice(&self) -> Result<(), CallFailed> {
        let version = self.net.timestamp().await;
        for _ in 0..2 {
            for account in &self.accounts {
                self.read(account, version).await?;
            }
            let pause = Duration::from_millis(self.net.random_below(3_000));
            self.net.sleep(pause).await;
        }
        Ok(())
    }

    /// Runs a job as a transaction.
    async fn transact(&self, job: &Job) -> Result<(), CallFailed> {
        let begun = self.net.now();
        let start = self.net.timestamp().await;
        let is_pessimistic = job.is_pessimistic || self.net.chance(3) && !job.is_blind;
        let mut transaction = Transaction {
            start,
            begun,
            found: Vec::new(),
            writes: Vec::new(),
            status: TransactionStatus::Open,
            acknowledged_at: None,
        };
        if is_pessimistic && self.net.chance(6) {
            self.leave_stale_lock(job, start).await?;
        }
        for (index, key) in job.keys.iter().enumerate() {
            let (before, seen) = match is_pessimistic {
                true => self.lock_pessimistically(key, &job.keys[0], start).await?,
                false if job.is_blind => (None, start),
                false => (self.read(key, start).await?, start),
            };
            // A pessimistic lock is held until the commit, even if the key is not written.
            let action = job.action(index, before.as_deref(), start);
            if let Some(action) = action.or(is_pessimistic.then_some(Action::Lock)) {
                let key = key.clone();
                transaction.writes.push(Write {
                    key,
                    action,
                    read_ts: seen,
                });
            }
            transaction.found.push((key.clone(), before));
            if job.pause_ms_max > 0 {
                let pause = Duration::from_millis(self.net.random_below(job.pause_ms_max));
                self.net.sleep(pause).await;
            }
        }
        if !transaction.writes.is_empty() && self.net.chance(8) {
            transaction.writes.push(Write {
                key: format!("{}{ABSENT}", job.keys[0]),
                action: Action::Lock,
                read_ts: start,
            });
        }
        let for_update = transaction.writes.iter().map(|write| write.read_ts).max();
        let plan = Plan {
            start,
            for_update: for_update.filter(|_| is_pessimistic).unwrap_or_default(),
            writes: transaction.writes.clone(),
            number: self.history.begin(transaction),
        };
        if is_pessimistic && self.net.chance(4) {
            self.expire_pessimistic_lock(&plan).await?;
        }
        if plan.writes.is_empty() {
            let fate = TransactionStatus::Committed(start);
            self.history.record_outcome(plan.number, fate, None);
            Ok(())
        } else {
            self.commit(&plan).await
        }
    }

    /// Reads a key at `version`, resolving any locks in the way.
    pub(super) async fn read(&self, key: &str, version: u64) -> Result<Option<String>, CallFailed> {
        let mut later = Vec::new();
        for _ in 0..TRIES_MAX {
            let request = pb::GetRequest {
                context: Some(Context {
                    resolved_locks: later.clone(),
                    ..Context::default()
                }),
                key: Bytes::from(key.to_owned()),
                version,
                need_commit_ts: true,
            };
            let answer = self.net.call(key, request).await?;
            let Some(error) = answer.error else {
                let value = (!answer.not_found).then(|| text(&answer.value));
                self.history
                    .read(key, version, value.clone(), answer.commit_ts);
                return Ok(value);
            };
            if error.abort.contains("future") {
                self.history.probe("future_refused");
            }
            if error.abort.contains("safe point") {
                self.history.probe("past_was_gone");
            }
            let lock = *error.locked.ok_or(CallFailed)?;
            let start = lock.lock_version;
            if let LockResolution::Later = self.resolve_lock(lock, version).await? {
                later.push(start);
            }
        }
        Err(CallFailed)
    }

    /// Checks the status of a lock's transaction at its primary key, and resolves the lock if the
    /// transaction is decided.
    pub(super) async fn resolve_lock(
        &self,
        lock: pb::LockInfo,
        caller: u64,
    ) -> Result<LockResolution, CallFailed> {
        let now = self.net.timestamp().await;
        let is_expired = (lock.lock_version >> 18) + lock.lock_ttl < now >> 18;
        if lock.lock_ttl == STALE_TTL_MS {
            self.history.probe("stale_lock_met");
        }
        let primary = text(&lock.primary_lock);
        let request = pb::CheckTxnStatusRequest {
            primary_key: lock.primary_lock.clone(),
            lock_ts: lock.lock_version,
            caller_start_ts: caller,
            current_ts: now,
            rollback_if_not_exist: is_expired,
            resolving_pessimistic_lock: lock.lock_type() == pb::Op::PessimisticLock,
            ..pb::CheckTxnStatusRequest::default()
        };
        let status = self.net.call(&primary, request).await?;
        if status.error.is_some() || status.lock_ttl > 0 {
            if status.action() == pb::Action::MinCommitTsPushed && caller != 0 {
                self.history.probe("lock_passed_over");
                return Ok(LockResolution::Later);
            }
            self.net
                .sleep(Duration::from_millis(20 + self.net.random_below(60)))
                .await;
            return Ok(LockResolution::Open);
        }
        self.history.probe(match status.commit_version {
            0 => "orphan_rolled_back",
            _ => "orphan_committed",
        });
        let key = text(&lock.key);
        let request = pb::ResolveLockRequest {
            start_version: lock.lock_version,
            commit_version: status.commit_version,
            keys: if self.net.chance(2) {
                vec![lock.key]
            } else {
                Vec::new()
            },
            ..pb::ResolveLockRequest::default()
        };
        self.net.call(&key, request).await?;
        Ok(LockResolution::Resolved)
    }
}
