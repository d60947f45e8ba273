//! Runs calls under locks, with this store as the coordinator.
//!
//! A transaction takes at least five Raft rounds, and a hot key admits one transaction at a time. The calls
//! that wait for the same keys therefore share the next one (`schedule`). The coordinator locks the keys
//! that are known, evaluates the calls, and repeats that while they find further keys or pages
//! (`records`, `holdings`). `transaction` sends the commands of [`tinykv_command::locking`].
//!
//! The keys of a unit that only reads are not locked. They are read and later [validated](tinykv_command::stamp),
//! while the transaction holds all its locks. A call of such units alone needs no record either (`validated`).

mod holdings;
mod long_calls;
mod missing;
mod records;
mod schedule;
mod transaction;
mod validated;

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
use tinykv_types::unit::{Grants, Unit};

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
use transaction::{Abort, Needs, Transaction};

pub(super) use long_calls::LongCalls;
pub(super) use schedule::{Arrival, Schedule};

/// Time limit of a long transaction. It outlasts its request, whose repetition finds the receipt.
const LONG_TIME_MAX: Duration = Duration::from_secs(50);

/// Maximum time for which a promoted call waits for a slot. If it gave up with its request, the next call
/// would repeat its first attempt, and such attempts would leave little time for finishing any.
const PROMOTED_WAIT_MAX: Duration = Duration::from_secs(10);

/// Time after which a region that has not answered is left out, if some commands can do without it. The next
/// transaction waits as long for the release of the locks.
const SILENCE_MIN: Duration = Duration::from_millis(500);

/// Where Raft rounds are slow, a region has this many of them to answer.
const SILENT_ROUNDS: u32 = 4;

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
        // A call that only reads has come here because its reads have met conflicts.
        let (only_reads, mut read_count) = (!call.may_write(), 0);
        let mut keys = BTreeSet::from_iter(touched.iter().cloned());
        for unit in call.runnable_units() {
            if only_reads || unit.needs_locks() {
                keys.extend(unit.declared_keys());
            } else {
                read_count += unit.declared_keys().count();
            }
        }
        keys.retain(|key| is_readable(call, key));
        let (platform, schedule) = (&self.shared.platform, &self.state.transactions);
        let cost = if pace == BudgetClass::Long || keys.len().max(read_count) > KEYS_MAX {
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
            Err(Abort::Silent(keys)) => cut_at_silent_keys(jobs, &keys),
            Err(Abort::Refused(_)) => unreachable!("a refused transaction starts again"),
            Err(Abort::TooLarge) if group.budget_class() == BudgetClass::Long => {
                fail(jobs, &RequestError::UnitTooLarge.into());
            }
            Err(Abort::TooLarge | Abort::NoMemory(_)) => jobs
                .into_iter()
                .for_each(|job| job.end(Ok(Step::TooLong.into()))),
        }
        {
            // The release in a silent region continues, but does not delay the next group.
            let mut release = pin!(transaction.release());
            let is_released = tokio::select! {
                biased;
                () = &mut release => true,
                () = self.shared.platform.sleep(SILENCE_MIN) => false,
            };
            self.start(self.state.transactions.finish(&group, has_failed));
            if !is_released {
                release.await;
            }
        }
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
        let round = self.open(transaction, &to, &calls[0]).await?;
        self.state
            .transactions
            .absorb_waiting(group, platform.now());
        let (calls, to) = collect_calls(&mut group.jobs, platform.now()).ok_or(Overload::NoTurn)?;
        transaction.set_deadline(to.deadline.saturating_sub(RESPONSE_MARGIN));
        transaction.set_patience(patience(&calls, round));
        self.decide(transaction, &to, group, &calls).await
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
            let round = self.open(transaction, &to, &calls[0]).await?;
            transaction.set_patience(patience(&calls, round));
            let decided = self.decide(transaction, &to, group, &calls).await;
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

    /// Writes the record of an attempt beside a call's home key, and returns the time that this Raft round took.
    async fn open(
        &self,
        transaction: &mut Transaction,
        to: &Destination,
        call: &Call,
    ) -> Result<Duration, Abort> {
        let (platform, primary) = (
            &self.shared.platform,
            self.choose_primary_key(to, &call.home)?,
        );
        let began = platform.now();
        transaction.open(primary).await?;
        Ok(platform.now().saturating_sub(began))
    }

    /// Commits the calls of a group, in as many attempts as older transactions make necessary. Returns the
    /// outcome of each.
    async fn decide(
        &self,
        transaction: &mut Transaction,
        to: &Destination,
        group: &Group,
        calls: &Arc<[Arc<Call>]>,
    ) -> Result<Vec<Outcome>, Abort> {
        let mut keys = metadata_of(group.keys.iter().cloned());
        loop {
            match self
                .attempt(transaction, keys, calls, group.budget_class())
                .await
            {
                Err(Abort::Refused(wanted)) => keys = metadata_of(wanted),
                decided => return decided,
            }
            self.open(transaction, to, &calls[0]).await?;
        }
    }

    /// Locks `keys`, and then reads, evaluates and commits the calls under an open record.
    async fn attempt(
        &self,
        transaction: &mut Transaction,
        keys: Needs,
        calls: &Arc<[Arc<Call>]>,
        pace: BudgetClass,
    ) -> Result<Vec<Outcome>, Abort> {
        // 1. Lock what may be written or is watched, and read the other declared keys. A read must not wait for
        // another transaction while this one holds locks, so a key that is locked is claimed by age instead.
        let mut only_read = declared_keys(calls);
        only_read.retain(|key, _| !keys.contains_key(key));
        transaction.lock(keys).await?;
        transaction.validate_watches(calls).await;
        let unread = transaction.read(only_read).await?;
        if !unread.is_empty() {
            transaction.lock(unread).await?;
        }

        // The seed stays the same, so that every evaluation makes the same random choices.
        let (seed, mut has_conflicted) = (self.shared.platform.env().random_u64(), false);
        loop {
            // 2. Evaluate, until no record is missing.
            let (mut batch, mut misses) =
                self.evaluate_held(transaction, calls, seed, pace).await?;

            // 3. Validate the reads. All locks are held now, and the commit proves that they still are.
            if misses.is_empty() && !batch.is_runaway {
                let mut stale = transaction.validate_reads(&batch.changes).await;
                // After a second conflict all keys are locked, which ends the validations.
                if !stale.is_empty() && std::mem::replace(&mut has_conflicted, true) {
                    stale = Vec::from_iter(transaction.held().keys.keys().cloned());
                }
                misses.keys = metadata_of(stale);
            }
            if misses.is_empty() {
                transaction.commit(&mut batch, &self.state.options).await?;
                return Ok(batch.outcomes);
            }
            drop(batch);
            if !misses.keys.is_empty() {
                transaction.lock(misses.keys).await?;
            }
            transaction.fetch(misses.pages).await?;
        }
    }

    /// Evaluates calls against the records that a transaction holds. The batch is void unless nothing is missed.
    async fn evaluate_held(
        &self,
        transaction: &mut Transaction,
        calls: &Arc<[Arc<Call>]>,
        seed: u64,
        pace: BudgetClass,
    ) -> Result<(Batch, Misses), Abort> {
        let (batch, mut misses) = self
            .evaluate_on_pool(transaction, calls, seed, pace)
            .await?;
        if matches!(batch.outcomes[0].step, Step::NeedsMemory) {
            return Err(Abort::NoMemory(transaction.allowance().refused_bytes()));
        }
        // A script that names new keys until its budget ends fails at once. Locking them all
        // would take far longer than the budget.
        if batch.is_runaway && misses.keys.len() + misses.unlocked.len() > KEYS_MAX {
            return Ok((batch, Misses::default()));
        }
        let unlocked = std::mem::take(&mut misses.unlocked);
        if misses.is_empty() && unlocked.len() > 0 {
            let present = Box::pin(transaction.find_present(&unlocked)).await?;
            misses
                .keys
                .extend(present.into_iter().map(|key| (key, ValuePart::Payload)));
        }
        Ok((batch, misses))
    }

    /// Returns a key for the transaction's record: if possible an unused one beside the home key, so that
    /// the record of the previous transaction is not in the way.
    fn choose_primary_key(&self, to: &Destination, home: &Bytes) -> Result<Bytes, Abort> {
        let random = self.shared.platform.env().random_u64().to_be_bytes();
        let beside = [&home[..], &[0], &random].concat();
        let fits = self.contains_all(to, [&beside].into_iter())? && beside.len() <= KEY_BYTES_MAX;
        Ok(if fits { beside.into() } else { home.clone() })
    }

    async fn evaluate_on_pool(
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

/// Returns the time after which a region counts as silent, unless the calls have only one unit, which must wait
/// for it anyway. `round` is the duration of a Raft round.
fn patience(calls: &[Arc<Call>], round: Duration) -> Option<Duration> {
    let has_several = calls.len() > 1 || calls[0].runnable_units().len() > 1;
    has_several.then_some(SILENCE_MIN.max(SILENT_ROUNDS * round))
}

/// Lets each call try again with its units before the first that needs one of these ascending keys.
fn cut_at_silent_keys(jobs: Vec<Job>, keys: &[Bytes]) {
    probe::hit("calls_cut_at_a_silent_region");
    let cut_of = |Job { call, .. }: &Job| {
        let count = call.count_before(|key| keys.binary_search(key).is_ok());
        (count < call.runnable_units().len()).then_some(count)
    };
    let cuts = Vec::from_iter(jobs.iter().map(cut_of));
    // If no unit declares such a key, any of them may have found it while it ran.
    let is_declared = cuts.iter().any(Option::is_some);
    for (job, cut) in jobs.into_iter().zip(cuts) {
        let step = cut
            .or((!is_declared).then_some(0))
            .map_or(Step::Later, Step::Cut);
        job.end(Ok(step.into()));
    }
}

/// Returns the keys that the runnable units of some calls declare and may read.
fn declared_keys(calls: &[Arc<Call>]) -> Needs {
    metadata_of(calls.iter().flat_map(|call| {
        let declared = call.runnable_units().iter().flat_map(Unit::declared_keys);
        declared.filter(|key| is_readable(call, key))
    }))
}

fn is_readable(call: &Call, key: &Bytes) -> bool {
    let is_granted = |grants: &Grants| grants.readable.iter().any(|it| key.starts_with(it));
    call.grants.as_ref().is_none_or(is_granted)
}

fn metadata_of(keys: impl IntoIterator<Item = Bytes>) -> Needs {
    keys.into_iter()
        .map(|key| (key, ValuePart::Metadata))
        .collect()
}
