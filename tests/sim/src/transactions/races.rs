//! Races that tellers run on purpose: chance alone meets them too seldom.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_proto::kvrpcpb as pb;

use super::net::GaveUp;
use super::reserve::lock_request;
use super::teller::{Plan, Teller};
use super::text;
use tinykv_isolation::history::{Action, Fate, Transaction, Write};

/// How often a teller reads while it waits for a region to change, and how many times at most.
const WATCH_INTERVAL: Duration = Duration::from_millis(40);
const WATCHES_MAX: u32 = 20;

impl Teller {
    /// Writes behind the readers of a region whenever its leader or range changes, until the bank closes.
    pub(super) async fn chase_changes(self) {
        let account = &self.accounts[self.net.below(self.accounts.len() as u64) as usize];
        let key = format!("{account}+late");
        while !self.net.is_closing() {
            let _may_have_died = self.write_behind_readers(&key).await;
            self.net.sleep(WATCH_INTERVAL).await;
        }
        self.history.on_left();
    }

    /// X1: a transaction that is older than the reads of a former leader commits after them.
    async fn write_behind_readers(&self, key: &str) -> Result<(), GaveUp> {
        let (begun, start) = (self.net.now(), self.net.timestamp().await);
        let before = self.read(key, start).await?;
        for _ in 0..WATCHES_MAX {
            self.net.sleep(WATCH_INTERVAL).await;
            let version = self.net.timestamp().await;
            let request = pb::GetRequest {
                key: Bytes::from(key.to_owned()),
                version,
                need_commit_ts: true,
                ..pb::GetRequest::default()
            };
            // One attempt: a second one would tell the next leader of this version.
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
            seen: start,
        }];
        let number = self.history.begin(Transaction {
            start,
            begun,
            found: vec![(key.to_owned(), before)],
            writes: writes.clone(),
            fate: Fate::Open,
            known: None,
        });
        let plan = Plan {
            number,
            start,
            for_update: 0,
            writes,
        };
        self.commit_at_once(&plan).await
    }

    /// X3: a client with a fast clock ends the reservation of the primary key, and has another one resolved while
    /// the transaction commits.
    pub(super) async fn lose_reservation(&self, plan: &Plan) -> Result<(), GaveUp> {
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

    /// X3: a transaction reserves a key just before the safe point passes it. Once a resolver has heard that
    /// the key is not prewritten, it must never be.
    pub(super) async fn reserve_at_the_safe_point(&self) -> Result<(), GaveUp> {
        // No timestamp that placement gives out has such a logical part.
        let ago = (1_000 + self.net.below(4_000)) << 18;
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
        let pause = Duration::from_millis(self.net.below(600));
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
            seen: start,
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
