//! A turn: calls that are evaluated against one snapshot of their region, and committed by one entry.

use std::sync::{Arc, Weak};

use bytes::Bytes;
use tinykv_command::effects::{Check, Effects, PageId, Verdict};
use tinykv_command::journal::Family;
use tinykv_command::stamp::{Stamp, Tree};
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_command::{Operation, Reply};
use tinykv_lsm::LsmError;
use tinykv_machine::probe;
use tinykv_machine::raw::read::{ReadTier, View, ViewError};
use tinykv_machine::space::Space;
use tinykv_mutants::{Mutant, planted};
use tinykv_node::regions::traffic::Traffic;
use tinykv_node::regions::traffic::reservoir::Span;
use tinykv_types::call::Call;
use tinykv_types::source::{Source, Unavailable, ValuePart};
use tinykv_types::unit::Unit;
use tinykv_types::workspace::StringForm;

use super::batch::{Batch, Evaluation, Outcome, Records, Step};
use super::budget::BudgetClass;
use super::{State, UnitService};
use crate::serve::ServeError;
use crate::serve::admission::lanes::Lane;
use crate::serve::call::Destination;
use crate::serve::read::FirstAttempt;

/// Maximum size of a turn's checks. Every replica looks their keys up on its shard.
const CHECK_BYTES_MAX: usize = 1 << 20;

/// The replicas also load all checked values at once. This weight leaves room for the largest one.
const VALUE_BYTES_PER_CHECK_BYTE: usize = 10;

/// An evaluated turn.
struct Turn {
    batch: Batch,
    /// The time at which the units ran.
    now: PlacementTime,
    /// The entry that must be applied before the calls are answered, if any.
    effects: Option<Box<Effects>>,
    /// Whether a watched key was found unchanged.
    has_validated: bool,
}

/// The conditions under which a turn is evaluated.
#[derive(Clone)]
struct Conditions {
    seed: u64,
    tree: Tree,
    pace: BudgetClass,
    /// Whether this store's disk has space for more data.
    has_space: bool,
    /// The form of large strings, unless the region is watched.
    form: StringForm,
    /// For a heavy read, lives as long as its caller waits.
    caller: Option<Weak<()>>,
}

/// The records of one region in a snapshot.
struct RegionRecords<'a> {
    view: &'a View<'a>,
    tree: Tree,
    now: PlacementTime,
    /// The keys that were read; a key may appear twice.
    checks: Vec<Check>,
    check_bytes: usize,
    may_write: bool,
    /// The latest expiry of a key that was treated as expired.
    valid_from: Option<PlacementTime>,
    /// Whether a record was not in memory, so that the turn has to run on the pool.
    needs_disk: bool,
    read_failure: Option<Step>,
    has_space: bool,
    has_validated: bool,
}

impl UnitService {
    /// Executes a call that only reads as a turn of its own.
    pub(super) async fn run_alone(
        &self,
        to: &Destination,
        call: &Arc<Call>,
        pace: BudgetClass,
    ) -> Result<Outcome, ServeError> {
        let lane = match pace {
            BudgetClass::Inline => None,
            BudgetClass::Quick => Some(Lane::UnitReads),
            BudgetClass::Long => Some(Lane::LongUnits),
        };
        let calls = Arc::from([Arc::clone(call)]);
        Ok(self.run_turn(to, calls, pace, lane).await?.remove(0))
    }

    /// Executes calls of one region, and returns the outcome of each. With a lane, waits for a slot first.
    pub(super) async fn run_turn(
        &self,
        to: &Destination,
        calls: Arc<[Arc<Call>]>,
        pace: BudgetClass,
        lane: Option<Lane>,
    ) -> Result<Vec<Outcome>, ServeError> {
        // The snapshot has at least the entries up to this index.
        let applied = if calls.iter().any(|call| has_stamps(call)) {
            let entry = self.check_local_leader(&to.target)?;
            Some(entry.reads().with(|it| it.progress().applied))
        } else {
            None
        };
        let Turn {
            batch,
            now,
            effects,
            has_validated,
        } = self
            .evaluate_turn(to, Arc::clone(&calls), pace, lane)
            .await?;
        if let Some(span) = batch.spans.first() {
            let spans = &self.state.splitter.unit_spans;
            spans.record(to.target.region, span, self.shared.platform.now());
        }
        let mut outcomes = batch.outcomes;
        let Some(effects) = effects else {
            return Ok(outcomes);
        };
        let changed: Vec<Bytes> = effects.changes.iter().map(|(key, _)| key.clone()).collect();
        let (target, operation) = (&to.target, Operation::Effects(effects));
        // Replicas compare only values. An entry after the snapshot could therefore write a watched key unseen.
        let reply = match applied
            .filter(|_| has_validated && !planted(Mutant::WatchIgnoresEntryInFlight))
        {
            Some(last) => {
                Box::pin(self.write_after(target, operation, now, to.deadline, last)).await
            }
            None => self
                .write(target, operation, now, to.deadline)
                .await
                .map(Some),
        };
        if planted(Mutant::UnitAnsweredEarly) {
            return Ok(outcomes);
        }
        let Some(reply) = reply? else {
            probe::hit("watch_met_an_entry_in_flight");
            for (Outcome { step, .. }, call) in outcomes.iter_mut().zip(calls.iter()) {
                if matches!(step, Step::Answer(_)) {
                    *step = if has_stamps(call) {
                        Step::NeedsLocks
                    } else {
                        Step::Later
                    };
                }
            }
            return Ok(outcomes);
        };
        let culprit = match reply {
            Reply::Effects(Verdict::Applied) => {
                self.shared.blocked.key_waits.wake(&changed);
                return Ok(outcomes);
            }
            Reply::Effects(Verdict::Changed(key)) => Some(key),
            Reply::Effects(Verdict::Outdated) => None,
            Reply::Blocked(blocked) => Some(blocked.0.engine_key.slice(1..)),
            Reply::Unreadable(error) => return Err(ServeError::Storage(error.to_string())),
            _ => unreachable!("effects are answered by a verdict"),
        };
        probe::hit("effects_refused");
        for Outcome { step, touched, .. } in &mut outcomes {
            if matches!(step, Step::Answer(_)) {
                let is_involved = culprit.as_ref().is_none_or(|key| touched.contains(key));
                *step = if is_involved {
                    Step::Conflict
                } else {
                    Step::Later
                };
            }
        }
        Ok(outcomes)
    }

    async fn evaluate_turn(
        &self,
        to: &Destination,
        calls: Arc<[Arc<Call>]>,
        pace: BudgetClass,
        lane: Option<Lane>,
    ) -> Result<Turn, ServeError> {
        let has_script = calls
            .iter()
            .any(|call| call.units.iter().any(Unit::has_script));
        let may_write = calls.iter().any(|call| call.may_write());
        let first = match lane {
            Some(lane) => FirstAttempt::Queued(lane),
            None if has_script => FirstAttempt::Disk,
            None => FirstAttempt::Memory,
        };
        // This is dropped with the call's future. The deadline does not end a read that has begun.
        let caller = lane.map(|_| Arc::new(()));
        let state = Arc::clone(&self.state);
        let conditions = Conditions {
            seed: self.shared.platform.env().random_u64(),
            tree: self.tree(),
            pace,
            has_space: !self.lacks_space(to.target.region),
            form: self.shared.cluster.string_form(),
            caller: caller.as_ref().map(Arc::downgrade),
        };
        // gRPC copies a response, and the next long read must not take its memory before that. This store's
        // Redis port counts its replies itself.
        let pool = (lane.is_some() && self.session().is_some())
            .then(|| self.shared.admission.pool().clone());
        let work = move |view: &View<'_>| {
            let mut turn = evaluate(&state, view, &calls, &conditions)?;
            if let (Some(pool), Step::Answer(response)) = (&pool, &mut turn.batch.outcomes[0].step)
            {
                *response = pool.hold(std::mem::take(response));
            }
            Ok(turn)
        };
        let (target, deadline) = (&to.target, to.deadline);
        if !may_write {
            return self
                .read(target, deadline, first, |_| Ok(()), work, record_traffic)
                .await;
        }
        // An entry checks the reads of its turn, so only replies without one need a confirmation.
        let (turn, read) = self
            .read_unconfirmed(target, deadline, first, |_| Ok(()), work, record_traffic)
            .await?;
        let is_answer = |outcome: &Outcome| matches!(outcome.step, Step::Answer(_));
        if turn.effects.is_none() && turn.batch.outcomes.iter().any(is_answer) {
            Box::pin(self.confirm_read(target, read, deadline)).await?;
        }
        Ok(turn)
    }
}

fn has_stamps(call: &Call) -> bool {
    call.units.iter().any(|unit| !unit.stamps.is_empty())
}

fn evaluate(
    units: &State,
    view: &View<'_>,
    calls: &[Arc<Call>],
    conditions: &Conditions,
) -> Result<Turn, ViewError> {
    let Conditions {
        seed,
        tree,
        pace,
        has_space,
        form,
        ref caller,
    } = *conditions;
    let class = if view.depth == ReadTier::Memory {
        BudgetClass::Inline
    } else {
        pace
    };
    let state = view.machine_state()?;
    let form = if state.is_watched(Family::Raw) {
        StringForm::Whole
    } else {
        form
    };
    let reached = state.time;
    // Never 0, because unused pages are collected only in regions that have a time.
    let now = reached.max(view.now).max(PlacementTime(1));
    let mut records = RegionRecords {
        view,
        tree,
        now,
        checks: Vec::new(),
        check_bytes: 0,
        may_write: calls.iter().any(|call| call.may_write()),
        valid_from: None,
        needs_disk: false,
        read_failure: None,
        has_space,
        has_validated: false,
    };
    let mut batch = Evaluation::new(&units.options, &mut records, view.memory, now, seed, class)
        .with_string_form(form)
        .with_waiters(&units.waiters)
        .with_caller(caller.as_ref())
        .run(calls);
    let is_too_long = |outcome: &Outcome| matches!(outcome.step, Step::TooLong);
    if records.needs_disk || (class < pace && batch.outcomes.iter().any(is_too_long)) {
        return Err(ViewError::NotCached);
    }
    if matches!(batch.outcomes[0].step, Step::NeedsMemory) {
        return Err(ViewError::NoMemory);
    }
    // No later reader may see alive what this turn saw expired, so the region's time has to follow.
    let moves_time = records.valid_from.max(batch.changes.valid_from) > Some(reached);
    let effects = (moves_time || !batch.receipts.is_empty()).then(|| {
        records.checks.sort_unstable();
        records.checks.dedup();
        let mut effects = Effects {
            checks: records.checks,
            changes: std::mem::take(&mut batch.changes.keys),
            receipts: Vec::new(),
            valid_until: batch.changes.valid_until,
        };
        effects.receipts = batch.take_receipts(effects.encoded_len());
        Box::new(effects)
    });
    Ok(Turn {
        batch,
        now,
        effects,
        has_validated: records.has_validated,
    })
}

/// Records a turn in its region's traffic. A unit is sampled as one span, so that a split by load does
/// not separate its keys.
fn record_traffic(turn: &Turn, traffic: &Traffic) {
    let Batch {
        outcomes, spans, ..
    } = &turn.batch;
    if turn.effects.is_none() {
        let bytes = outcomes.iter().map(|outcome| match &outcome.step {
            Step::Answer(response) => response.len() as u64,
            _ => 0,
        });
        traffic.on_read(spans.len() as u64, spans.len() as u64, bytes.sum());
    }
    if traffic.is_watched() {
        let at = |key| Space::Plain.engine_key(key);
        traffic.sample(
            spans
                .iter()
                .map(|[low, high]| Span::range(&at(low), &at(high))),
        );
    }
}

impl RegionRecords<'_> {
    fn stop(&mut self, step: Step) -> Unavailable {
        self.read_failure = Some(step);
        Unavailable
    }

    fn fail(&mut self, error: ViewError) -> Unavailable {
        self.needs_disk |= matches!(error, ViewError::NotCached);
        self.stop(match error {
            ViewError::Blocked(blocker) => Step::Blocked(blocker),
            error => Step::Unreadable(error),
        })
    }
}

impl Source for RegionRecords<'_> {
    fn value(&mut self, key: &Bytes, need: ValuePart) -> Result<Option<StoredValue>, Unavailable> {
        if !Space::Plain.contains(self.view.region, key) {
            return Err(self.stop(Step::NeedsLocks));
        }
        // Only the call that crosses the limit counts as too long. The following ones wait for a turn.
        if self.check_bytes > CHECK_BYTES_MAX {
            return Err(self.stop(Step::Later));
        }

        // A check needs the whole value. A turn that only reads needs none for a string that is alive.
        let omits_payload = need == ValuePart::Metadata && !self.may_write;
        let stored = if omits_payload {
            self.view.get_stored_metadata(Space::Plain, key)
        } else {
            self.view.get_stored(Space::Plain, key)
        };
        let stored = stored.map_err(|it| self.fail(it))?;
        let value_bytes = stored
            .as_ref()
            .filter(|_| self.may_write)
            .map_or(0, Bytes::len);
        self.check_bytes +=
            key.len() + size_of::<Check>() + value_bytes / VALUE_BYTES_PER_CHECK_BYTE;
        if self.check_bytes > CHECK_BYTES_MAX {
            return Err(self.stop(Step::TooLong));
        }
        let value = stored.as_ref().map(StoredValue::decode).transpose();
        let mut value = value.map_err(|it| self.fail(it.into()))?;
        if let Some(expired) = value.take_if(|value| value.expired_at(self.now)) {
            self.valid_from = self.valid_from.max(expired.ends_at());
        }
        if !omits_payload || value.as_ref().is_none_or(|it| it.collection.is_some()) {
            self.checks.push(Check {
                key: key.clone(),
                digest: value.as_ref().map(StoredValue::digest),
            });
        }
        Ok(value)
    }

    fn page(&mut self, key: &Bytes, id: PageId) -> Result<Option<Bytes>, Unavailable> {
        self.view
            .lookup(&id.engine_key(key))
            .map_err(|it| self.fail(it))
    }

    fn has_changed(&mut self, key: &Bytes, stamp: Stamp) -> Result<bool, Unavailable> {
        // The leader has changed since `WATCH`. A transaction can ask the store that made the stamp.
        if stamp != Stamp::default() && stamp.tree.store != self.tree.store {
            return Err(self.stop(Step::NeedsLocks));
        }
        let has_changed = self.view.has_changed(self.tree, key, stamp);
        let has_changed = has_changed.map_err(|it| self.fail(it))?;
        self.has_validated |= !has_changed;
        Ok(has_changed)
    }

    fn recover_for_removal(&mut self, key: &Bytes) -> Result<bool, Unavailable> {
        let Some(Step::Unreadable(ViewError::Engine(LsmError::Corruption { .. }))) =
            self.read_failure
        else {
            return Err(Unavailable);
        };
        // A large value's header is stored with its key, apart from the payload.
        let header = self.view.get_stored_metadata(Space::Plain, key);
        let header = header.map_err(|it| self.fail(it))?.ok_or(Unavailable)?;
        let value = StoredValue::decode(&header).map_err(|it| self.fail(it.into()))?;
        self.read_failure = None;
        let has_expired = value.expired_at(self.now);
        if has_expired {
            self.valid_from = self.valid_from.max(value.ends_at());
        }
        Ok(!has_expired)
    }
}

impl Records for RegionRecords<'_> {
    fn receipt(&mut self, call: &Call) -> Result<Option<Bytes>, ViewError> {
        let found = self.view.lookup(&call.id.engine_key(&call.home));
        self.needs_disk |= matches!(found, Err(ViewError::NotCached));
        found
    }

    fn take_read_failure(&mut self) -> Option<Step> {
        Some(
            self.read_failure
                .take()
                .expect("every failed read leaves its reason"),
        )
    }

    fn stamp(&self, _: &Bytes) -> Stamp {
        // The digest shows whether a watched key has expired.
        self.view.stamp(self.tree, None)
    }

    fn knows_time(&self) -> bool {
        self.view.now > PlacementTime(0)
    }

    fn has_space(&self) -> bool {
        self.has_space
    }

    fn spans_regions(&self) -> bool {
        false
    }
}
