//! Restores pairs with ordinary writes, which wait for locks and keep replaced versions for their
//! readers.

use bytes::Bytes;
use tinykv_command::value::StoredValue;
use tinykv_command::{Operation, Write};
use tinykv_machine::raw::plan;
use tinykv_proto::backup::Pair;
use tinykv_proto::kvrpcpb::ResolveLockRequest;
use tinykv_transaction::Timestamp;
use tinykv_transaction::answer::{Answer, Refusal};
use tinykv_transaction::command::{Action, Check, Mutation, Prewrite};

use super::BackupService;
use super::restore::is_expired;
use super::source::LOCKED;
use crate::context::platform::RegionCall;
use crate::serve::ServeError;
use crate::serve::call::Destination;

impl BackupService {
    pub(super) async fn put_pairs(
        &self,
        to: &Destination,
        pairs: &[Pair],
    ) -> Result<(), ServeError> {
        let now = self.time();
        let writes = pairs
            .iter()
            .filter(|pair| !is_expired(pair, now))
            .map(|pair| Write {
                key: to.space.engine_key(&pair.key),
                stored: StoredValue::encode_plain(&pair.value),
                ttl_ms: pair.expires_at_ms.saturating_sub(now.0),
            });
        let batch = plan::check_size(Operation::BatchPut(writes.collect()))?;
        self.raw.execute_write(to, batch).await.map(drop)
    }

    pub(super) async fn commit_pairs(
        &self,
        to: &Destination,
        pairs: &[Pair],
        action: fn(Bytes) -> Action,
    ) -> Result<(), ServeError> {
        let mutation = |pair: &Pair| Mutation {
            key: pair.key.clone(),
            action: action(pair.value.clone()),
            check: Check::Conflicts,
            assertion: None,
        };
        let prewrite = Prewrite {
            start: self.mvcc.allocate_timestamp(to).await?,
            primary: pairs[0].key.clone(),
            ttl_ms: 3_000,
            size: pairs.len() as u64,
            for_update: Timestamp::ZERO,
            min_commit: Timestamp::ZERO,
            max_commit: Timestamp::ZERO,
            chosen: Timestamp::ZERO,
            is_one_phase: true,
            is_async: false,
            secondaries: Vec::new(),
            mutations: pairs.iter().map(mutation).collect(),
        };
        match self
            .mvcc
            .prewrite(to, prewrite)
            .await?
            .as_ref()
            .map_err(|it| it.first())
        {
            Ok(Answer::Committed(_)) => return Ok(()),
            Err(Some(Refusal::Locked { lock, .. })) => {
                // The status of a pessimistic transaction is checked when its lock is resolved.
                let commit = match lock.for_update {
                    Timestamp::ZERO => self.commit_timestamp(to, lock, Timestamp::ZERO).await?,
                    _ => None,
                };
                let request = ResolveLockRequest {
                    start_version: lock.start.0,
                    commit_version: commit.unwrap_or_default().0,
                    ..ResolveLockRequest::default()
                };
                self.shared
                    .platform
                    .call_leader(
                        pairs[0].key.clone(),
                        RegionCall::ResolveLock(request),
                        to.deadline,
                    )
                    .await;
            }
            _ => {}
        }
        Err(LOCKED.into())
    }
}
