//! Races that tellers provoke deliberately, because they are too rare to occur by chance.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_proto::kvrpcpb as pb;

use super::net::CallFailed;
use super::pessimistic::lock_request;
use super::teller::{Plan, Teller};
use super::text;
use tinykv_isolation::history::{Action, Transaction, TransactionStatus, Write};

/// The interval between a teller's reads while it waits for a region to change, and the maximum
/// number of such reads.
const POLL_INTERVAL: Duration = Duration::from_millis(40);
const POLLS_MAX: u32 = 20;

/// The start of a transaction.
#[derive(Clone, Copy)]
struct Start {
    /// The time just before the timestamp was requested.
    begun: Duration,
    timestamp: u64,
}

impl Teller {
    /// Repeatedly commits a transaction that predates a region's latest reads, each time the
    /// region's leader or range changes. Runs until the bank closes.
    pub(super) async fn race_region_changes(self) {
        let account = &self.accounts[self.net.random_below(self.accounts.len() as u64) as usize];
        let key = format!("{account}+late");
        while !self.net.is_closing() {
            let start = self.start_now().await;
            let _may_have_died = self.commit_after_reads(&key, start, POLLS_MAX).await;
            self.net.sleep(POLL_INTERVAL).await;
        }
        self.history.on_client_finished();
    }

    /// Like [`Teller::race_region_changes`], for the two ends of the key range in turn.
    pub(super) async fn race_merges(self, ends: [String; 2]) {
        let [mut key, mut other] = ends.map(|key| format!("{key}+late"));
        while !self.net.is_closing() {
            let start = self.start_now().await;
            // After this commit, the other key's leader needs no new timestamp for its term or for
            // `start`. Only a merge can make it ask for one.
            let later = self.start_now().await;
            let _may_have_died = self.commit_after_reads(&other, later, 0).await;
            let _may_have_died = self.commit_after_reads(&key, start, POLLS_MAX).await;
            std::mem::swap(&mut key, &mut other);
        }
        self.history.on_client_finished();
    }

    async fn start_now(&self) -> Start {
        Start {
            begun: self.net.now(),
            timestamp: self.net.timestamp().await,
        }
    }

    /// Tests that a transaction that started before a former leader's reads commits after them
    /// (X1).
    async fn commit_after_reads(
        &self,
        key: &str,
        start: Start,
        watches_max: u32,
    ) -> Result<(), CallFailed> {
        let Start {
            begun,
            timestamp: start,
        } = start;
        let before = self.read(key, start).await?;
        for _ in 0..watches_max {
            self.net.sleep(POLL_INTERVAL).await;
            let version = self.net.timestamp().await;
            let request = pb::GetRequest {
                key: Bytes::from(key.to_owned()),
                version,
                need_commit_ts: true,
                ..pb::GetRequest::default()
            };
            // Do not retry, because a retry would reveal this version to the next leader.
            let answer = self.net.call_once(key, request, None).await;
            let Some(answer) = answer.ok().filter(|it| it.error.is_none()) else {
                break;
            };
            let value = (!answer.not_found).then(|| text(&answer.value));
            self.history.read(key, version, value, answer.commit_ts);
        }
        let writes = vec![Write {
            key: key.to_owned(),
            action: Action::Put(format!("late#{start}")),
            read_ts: start,
        }];
        let number = self.history.begin(Transaction {
            start,
            begun,
            found: vec![(key.to_owned(), before)],
            writes: writes.clone(),
            status: TransactionStatus::Open,
            acknowledged_at: None,
        });
        let plan = Plan {
            number,
            start,
            for_update: 0,
            writes,
        };
        self.commit_at_once(&plan).await
    }

    /// Acts as a client with a fast clock that expires the primary key's pessimistic lock. It then
    /// resolves the lock on another key while the transaction commits (X3).
    pub(super) async fn expire_pessimistic_lock(&self, plan: &Plan) -> Result<(), CallFailed> {
        let [primary, other, ..] = &plan.writes[..] else {
            return Ok(());
        };
        let request = pb::CheckTxnStatusRequest {
            primary_key: Bytes::from(primary.key.clone()),
            lock_ts: plan.start,
            current_ts: u64::MAX,
            resolving_pessimistic_lock: true,
            ..pb::CheckTxnStatusRequest::default()
        };
        self.net.call(&primary.key, request).await?;
        let request = pb::ResolveLockRequest {
            start_version: plan.start,
            keys: vec![Bytes::from(other.key.clone())],
            ..pb::ResolveLockRequest::default()
        };
        let (net, key) = (Arc::clone(&self.net), other.key.clone());
        self.net.spawn(async move {
            let _the_history_shows = net.call(&key, request).await;
        });
        self.history.probe("reservation_resolved_beside_its_commit");
        Ok(())
    }

    /// Locks a key pessimistically just before the safe point passes the transaction. Once a
    /// resolver has found no prewrite on the key, every later prewrite must fail (X3).
    pub(super) async fn lock_at_safe_point(&self) -> Result<(), CallFailed> {
        // Placement never allocates a timestamp with this logical part.
        let ago = (1_000 + self.net.random_below(4_000)) << 18;
        let start = (self.net.timestamp().await - ago) | 1 << 17;
        let key = format!("{}+{start}", self.accounts[0]);
        let reserve = pb::PessimisticLockRequest {
            lock_ttl: 10_000,
            for_update_ts: start,
            ..lock_request(&key, &key, start)
        };
        if !self.net.call(&key, reserve).await?.errors.is_empty() {
            return Ok(());
        }
        let pause = Duration::from_millis(self.net.random_below(600));
        self.net.sleep(pause).await;
        let ask = pb::CheckSecondaryLocksRequest {
            keys: vec![Bytes::from(key.clone())],
            start_version: start,
            ..pb::CheckSecondaryLocksRequest::default()
        };
        if self.net.call(&key, ask).await?.error.is_some() {
            return Ok(());
        }
        let write = Write {
            key: key.clone(),
            action: Action::Lock,
            read_ts: start,
        };
        let plan = Plan {
            number: 0,
            start,
            for_update: start,
            writes: vec![write],
        };
        let prewrite = self.prewrite(&plan, &plan.writes);
        let refusals = self.net.call(&key, prewrite).await?.errors;
        assert!(
            !refusals.is_empty(),
            "X3: {key} is prewritten after a resolver found no prewrite"
        );
        self.history.probe("old_reservation_ended");
        Ok(())
    }
}
