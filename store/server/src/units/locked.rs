//! Runs calls under locks, with this store as the coordinator.
//!
//! A transaction takes at least five Raft rounds, and a hot key admits one transaction at a time. The calls
//! that wait for the same keys therefore share the next one (`schedule`). The coordinator locks the keys
//! that are known, evaluates the calls, and repeats that while they find further keys or pages
//! (`records`). `transaction` sends the commands of [`tinykv_command::locking`].

mod long_calls;
mod missing;
mod records;
mod schedule;
mod transaction;

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::limits::Allowance;
use tinykv_keys::KEY_BYTES_MAX;
use tinykv_machine::limits::RequestError;
use tinykv_machine::probe;
use tinykv_types::call::Call;
use tinykv_types::source::ValuePart;
use tinykv_types::unit::Unit;

use super::UnitService;
use super::batch::{Batch, Evaluation, Outcome, Step};
use super::budget::BudgetClass;
use super::queue::{Job, collect_calls, fail};
use crate::raw::locks::KEYS_MAX;
use crate::serve::ServeError;
use crate::serve::admission::Overload;
use crate::serve::admission::lanes::Lane;
use crate::serve::blocked::RESPONSE_MARGIN;
use crate::serve::call::Destination;
use records::{LockedRecords, Misses};
use schedule::{Cost, Group};
use transaction::{Abort, Transaction};

pub(super) use long_calls::LongCalls;
pub(super) use schedule::{Arrival, Schedule};

/// Time limit of a long transaction. It outlasts its request, whose repetition finds the receipt.
const LONG_TIME_MAX: Duration = Duration::from_secs(50);

/// Maximum time for which a promoted call waits for a slot. If it gave up with its request, the next call
/// would repeat its first attempt, and such attempts would leave little time for finishing any.
const PROMOTED_WAIT_MAX: Duration = Duration::from_secs(10);

impl UnitService {
    /// Executes a call under locks. `touched` has the keys that earlier attempts accessed. `arrival` is
    /// updated for the next attempt.
    pub(super) async fn run_locked(
        &self,
        to: Destination,
        call: &Arc<Call>,
        touched: &[Bytes],
        pace: BudgetClass,
        arrival: &mut Arrival,
    ) -> Result<Outcome, ServeError> {
        let declared = call.units.iter().flat_map(Unit::declared_keys);
        let mut keys: BTreeSet<Bytes> = declared.chain(touched.iter().cloned()).collect();
        if let Some(grants) = &call.grants {
            keys.retain(|key| grants.readable.iter().any(|prefix| key.starts_with(prefix)));
        }
        let (platform, schedule) = (&self.shared.platform, &self.state.transactions);
        let cost = if pace == BudgetClass::Long || keys.len() > KEYS_MAX {
            Cost::Long
        } else if self.state.costs.may_be_long(call, platform.now()) {
            Cost::MaybeLong
        } else {
            Cost::Quick
        };
        let wait = self
            .shared
            .admission
            .backlog
            .begin(platform.now(), to.deadline);
        let (job, outcome) = Job::new(to, call, wait);
        let (home, mut outcome) = (job.home(), pin!(outcome));
        let (wait, groups) = schedule.push(job, keys, cost, *arrival)?;
        self.start(groups);
        let mut on_outcome = |outcome: &Outcome| {
            *arrival = match outcome.step {
                Step::Later if outcome.touched.is_empty() => Arrival::Postponed(wait),
                Step::TooLong => Arrival::Promoted,
                _ => Arrival::New,
            };
        };
        for at in [wait.start_by, to.deadline.saturating_sub(RESPONSE_MARGIN)] {
            tokio::select! {
                biased;
                outcome = &mut outcome => return outcome.inspect(&mut on_outcome),
                () = platform.sleep(at.saturating_sub(platform.now())) => {}
            }
            if let Some(refusal) = schedule.withdraw(home, call, at) {
                return Err(refusal.into());
            }
        }
        outcome.await.inspect(on_outcome)
    }

    fn start(&self, groups: Vec<Group>) {
        for group in groups {
            let task = self.clone().coordinate(group);
            self.shared
                .platform
                .spawn("unit coordinator", Box::pin(task));
        }
    }

    async fn coordinate(self, mut group: Group) {
        let mut transaction = Transaction::new(self.raw.clone());
        let decided = match group.budget_class() {
            BudgetClass::Long => Box::pin(self.decide_long(&mut transaction, &mut group)).await,
            _ => self.decide_shared(&mut transaction, &mut group).await,
        };
        let (jobs, has_failed) = (std::mem::take(&mut group.jobs), decided.is_err());
        match decided {
            Ok(outcomes) => jobs
                .into_iter()
                .zip(outcomes)
                .for_each(|(job, it)| job.end(Ok(it))),
            Err(Abort::Failed(failed)) => fail(jobs, &failed),
            Err(Abort::TooLarge) if group.budget_class() == BudgetClass::Long => {
                fail(jobs, &RequestError::UnitTooLarge.into());
            }
            Err(Abort::TooLarge | Abort::NoMemory(_)) => jobs
                .into_iter()
                .for_each(|job| job.end(Ok(Step::TooLong.into()))),
        }
        transaction.release().await;
        self.start(self.state.transactions.finish(&group, has_failed));
        transaction.remove_record().await;
    }

    /// Runs the calls of a group, together with those that wait for the same keys.
    async fn decide_shared(
        &self,
        transaction: &mut Transaction,
        group: &mut Group,
    ) -> Result<Vec<Outcome>, Abort> {
        let platform = &self.shared.platform;
        let (calls, to) = collect_calls(&mut group.jobs, platform.now()).ok_or(Overload::NoTurn)?;
        transaction.set_deadline(to.deadline.saturating_sub(RESPONSE_MARGIN));
        transaction
            .open(self.choose_primary_key(&to, &calls[0].home)?)
            .await?;
        self.state
            .transactions
            .absorb_waiting(group, platform.now());
        let (calls, to) = collect_calls(&mut group.jobs, platform.now()).ok_or(Overload::NoTurn)?;
        transaction.set_deadline(to.deadline.saturating_sub(RESPONSE_MARGIN));
        self.decide(transaction, group, &calls).await
    }

    /// Runs one long call. Once it is promoted or has a slot, it continues even if its request ends.
    async fn decide_long(
        &self,
        transaction: &mut Transaction,
        group: &mut Group,
    ) -> Result<Vec<Outcome>, Abort> {
        let platform = &self.shared.platform;
        let (calls, to) = collect_calls(&mut group.jobs, platform.now()).ok_or(Overload::NoTurn)?;
        let (running, now) = (self.state.long_calls.begin(calls[0].id), platform.now());
        let start_by = if group.is_promoted {
            now + PROMOTED_WAIT_MAX
        } else {
            group.jobs[0].wait.start_by
        };
        let _slot = self.acquire_slot(Lane::LongUnits, start_by).await?;
        let deadline = now + LONG_TIME_MAX;
        loop {
            transaction.set_deadline(deadline);
            transaction
                .open(self.choose_primary_key(&to, &calls[0].home)?)
                .await?;
            let decided = self.decide(transaction, group, &calls).await;
            let Err(Abort::NoMemory(refused_bytes)) = decided else {
                if let Ok(
                    [
                        Outcome {
                            step: Step::Answer(response),
                            ..
                        },
                    ],
                ) = decided.as_deref()
                    && transaction.is_committed()
                {
                    running.answer(response.clone());
                }
                return decided;
            };
            let mut aborted = std::mem::replace(transaction, Transaction::new(self.raw.clone()));
            aborted.release().await;
            aborted.remove_record().await;
            let memory = self.call_memory(refused_bytes, deadline).await;
            transaction.set_memory(memory.map_err(Abort::Failed)?);
        }
    }

    /// Locks, evaluates and commits the calls of a group, and returns the outcome of each.
    async fn decide(
        &self,
        transaction: &mut Transaction,
        group: &Group,
        calls: &Arc<[Arc<Call>]>,
    ) -> Result<Vec<Outcome>, Abort> {
        let (platform, pace) = (&self.shared.platform, group.budget_class());
        transaction.lock(&group.keys).await?;
        // The seed stays the same, so that every evaluation makes the same random choices.
        let seed = platform.env().random_u64();
        loop {
            let (mut batch, mut misses) =
                self.evaluate_locked(transaction, calls, seed, pace).await?;
            if matches!(batch.outcomes[0].step, Step::NeedsMemory) {
                return Err(Abort::NoMemory(transaction.allowance().refused_bytes()));
            }
            // A script that names new keys until its budget ends fails at once. Locking them all
            // would take far longer than the budget.
            let is_hopeless =
                batch.is_runaway && misses.keys.len() + misses.unlocked.len() > KEYS_MAX;
            let unlocked = std::mem::take(&mut misses.unlocked);
            if misses.is_empty() && unlocked.len() > 0 && !is_hopeless {
                let present = Box::pin(unlocked.find_present(transaction.participants())).await?;
                misses
                    .keys
                    .extend(present.into_iter().map(|key| (key, ValuePart::Payload)));
            }
            drop(unlocked);
            if misses.is_empty() || is_hopeless {
                transaction.commit(&mut batch, &self.state.options).await?;
                return Ok(batch.outcomes);
            }
            drop(batch.changes);
            if !transaction.lock_late(misses.keys).await? {
                // The next transaction knows these keys from the start, and waits for them in order.
                probe::hit("late_key_taken");
                batch
                    .outcomes
                    .iter_mut()
                    .for_each(|it| it.step = Step::Later);
                return Ok(batch.outcomes);
            }
            transaction.fetch(misses.pages).await?;
        }
    }

    /// Returns a key for the transaction's record: if possible an unused one beside the home key, so that
    /// the record of the previous transaction is not in the way.
    fn choose_primary_key(&self, to: &Destination, home: &Bytes) -> Result<Bytes, Abort> {
        let random = self.shared.platform.env().random_u64().to_be_bytes();
        let beside = [&home[..], &[0], &random].concat();
        let fits = self.contains_all(to, [&beside].into_iter())? && beside.len() <= KEY_BYTES_MAX;
        Ok(if fits { beside.into() } else { home.clone() })
    }

    async fn evaluate_locked(
        &self,
        transaction: &Transaction,
        calls: &Arc<[Arc<Call>]>,
        seed: u64,
        pace: BudgetClass,
    ) -> Result<(Batch, Misses), Abort> {
        let platform = &self.shared.platform;
        let (state, calls) = (Arc::clone(&self.state), Arc::clone(calls));
        let (held, snapshot) = (transaction.held(), platform.lsm().snapshot());
        let locks_max = state.options.large_transaction_keys;
        let allowance = transaction.allowance();
        let form = self.shared.cluster.string_form();
        let evaluated = platform.on_pool(move || {
            let mut records = LockedRecords::new(held, snapshot, locks_max, &allowance);
            let now = records.time();
            let batch = Evaluation::new(
                &state.options,
                &mut records,
                Some(&allowance),
                now,
                seed,
                pace,
            )
            .with_string_form(form)
            .run(&calls);
            let misses = records.into_misses(&batch);
            (batch, misses)
        });
        evaluated.await.map_err(|_| Overload::NoTurn.into())
    }
}
