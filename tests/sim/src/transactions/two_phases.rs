//! Two-phase commit, driven by the steps of `tinykv-client`.

use std::ops::Range;
use std::time::Duration;

use tinykv_client::commit::{self, Commit, Refusal, Step};
use tinykv_client::{Error, Timestamp, TransactionError};

use super::commit::commit_request;
use super::net::CallFailed;
use super::teller::{Plan, Teller};
use tinykv_isolation::history::{TransactionStatus, Write};

/// The duration of a teller's stall after a lost response. It exceeds the history retention of most
/// seeds.
const STALL_MS: Range<u64> = 3_000..6_000;

impl Teller {
    pub(super) async fn commit_in_two_phases(&self, plan: &Plan) -> Result<(), CallFailed> {
        let mut steps = Commit::default();
        loop {
            match steps.step() {
                Step::Lock => {
                    self.lock_each(plan).await?;
                    steps.on_locked(Vec::new());
                }
                Step::Settle(_) => unreachable!("a teller resolves locks where it meets them"),
                Step::Draw => steps.on_drawn(Timestamp(self.net.timestamp().await)),
                Step::Commit(at) => steps.on_answer(self.commit_primary(plan, at.0).await?),
                Step::Ask => steps.on_fate(
                    match self.query_outcome(&plan.writes[0].key, plan.start).await? {
                        TransactionStatus::Committed(at) => commit::Fate::Committed(Timestamp(at)),
                        TransactionStatus::RolledBack => commit::Fate::RolledBack,
                        TransactionStatus::Forgotten => {
                            self.history.probe("commit_in_doubt_forgotten");
                            commit::Fate::Forgotten
                        }
                        TransactionStatus::Open => commit::Fate::Open { is_later: false },
                    },
                ),
                Step::Committed(at) => return self.commit_secondaries(plan, at.0).await,
                Step::Failed(TransactionError::Call(Error::Undetermined { .. })) => {
                    return Err(CallFailed);
                }
                Step::Failed(_) => {
                    self.history
                        .record_outcome(plan.number, TransactionStatus::RolledBack, None);
                    return Err(CallFailed);
                }
            }
        }
    }

    /// Prewrites each key, sometimes in reverse order. Real clients lock all keys concurrently, so
    /// the primary key may be locked last and late.
    async fn lock_each(&self, plan: &Plan) -> Result<(), CallFailed> {
        let mut order: Vec<&Write> = plan.writes.iter().collect();
        if self.net.chance(2) {
            order.reverse();
        }
        for write in order {
            let prewrite = self.prewrite(plan, std::slice::from_ref(write));
            self.lock(&write.key, prewrite).await?;
            self.maybe_crash()?;
            self.maybe_stall(3, 0..50).await;
        }
        Ok(())
    }

    async fn commit_primary(
        &self,
        plan: &Plan,
        at: u64,
    ) -> Result<Result<Timestamp, Refusal>, CallFailed> {
        // A stall lets readers push the lock's minimum commit timestamp beyond this one.
        self.maybe_stall(4, 0..200).await;
        self.maybe_crash()?;
        let primary = &plan.writes[0].key;
        let request = commit_request(plan.start, at, primary);
        let mut answer = self.net.call(primary, request.clone()).await?;
        // Simulate a lost response by resending the request.
        if self.maybe_stall(12, STALL_MS).await {
            answer = self.net.call(primary, request).await?;
        }
        Ok(match answer.error {
            None => Ok(Timestamp(answer.commit_version)),
            Some(error) if error.commit_ts_expired.is_some() => {
                self.history.probe("commit_timestamp_pushed");
                Err(Refusal::TooEarly)
            }
            Some(_) => Err(Refusal::RolledBack),
        })
    }

    async fn commit_secondaries(&self, plan: &Plan, at: u64) -> Result<(), CallFailed> {
        self.history.probe("transaction_in_two_phases");
        let known = Some(self.net.now());
        self.history
            .record_outcome(plan.number, TransactionStatus::Committed(at), known);
        for Write { key, .. } in &plan.writes[1..] {
            self.maybe_crash()?;
            self.net
                .call(key, commit_request(plan.start, at, key))
                .await?;
        }
        Ok(())
    }

    /// Stalls with a probability of one in `one_in`, and returns whether it did.
    async fn maybe_stall(&self, one_in: u64, ms: Range<u64>) -> bool {
        let stalls = self.net.chance(one_in);
        if stalls {
            let pause = Duration::from_millis(ms.start + self.net.random_below(ms.end - ms.start));
            self.net.sleep(pause).await;
        }
        stalls
    }
}
