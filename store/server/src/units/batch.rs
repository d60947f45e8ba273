//! Evaluates several calls in one workspace, for one log entry or one transaction.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use tinykv_command::effects::Receipt;
use tinykv_command::limits::{Allowance, COMMAND_BYTES_MAX};
use tinykv_command::locking::Blocker;
use tinykv_command::stamp::Stamp;
use tinykv_command::value::PlacementTime;
use tinykv_machine::probe;
use tinykv_machine::raw::read::ViewError;
use tinykv_mutants::{Mutant, planted};
use tinykv_types::call::{CALL_LIFETIME_MS, Call, Response};
use tinykv_types::source::Source;
use tinykv_types::unit::{Ending, Limit, Stop, UnitResult};
use tinykv_types::workspace::{Changes, Environment, StoreState, StringForm, Workspace};

use super::UnitOptions;
use super::budget::{BudgetClass, WORK_PER_MS};
use super::waiters::Waiters;

/// Size of the writes, replies and keys after which a batch starts no further unit.
const BYTES_MAX: usize = 512 << 10;

/// The room in a log entry that is kept for headers, the primary key and the receipts' home keys.
const ENTRY_RESERVE_BYTES: usize = BYTES_MAX + (192 << 10);

/// The work above which a call that may write always leaves a receipt.
const SLOW_WORK: u64 = 500 * WORK_PER_MS;

/// The result of one attempt at a call.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) step: Step,
    /// The keys that the call's units accessed.
    pub(super) touched: Vec<Bytes>,
    /// Whether the call's units used more work than an inline budget has.
    pub(super) is_heavy: bool,
    /// For each unit that lacked a grant, its position in the call and the first such grant.
    pub(super) missing_grants: Vec<(usize, String)>,
    /// The encoded stamps that accompany an answer.
    pub(super) stamps: Bytes,
}

/// The next step of a call. After any but `Answer`, the attempt has changed nothing.
#[derive(Debug)]
pub(super) enum Step {
    /// The call ends with this encoded response, once its batch is committed.
    Answer(Bytes),
    /// The call is tried again in the next batch.
    Later,
    /// The call's reads were outdated when its entry was applied, or when they were validated.
    Conflict,
    /// The first unit exceeds the batch's pace.
    TooLong,
    /// The first unit is within its limits, but other calls hold the memory that it needs.
    NeedsMemory,
    /// The call needs keys of another region, or a watched key can be validated only under a lock.
    NeedsLocks,
    /// Only this many leading units are worth trying again. The next needs a silent region or a changing key.
    Cut(usize),
    /// The first unit needs placement's time, which this store does not know.
    NeedsTime,
    /// The first unit adds data, and this store's disk is full.
    NeedsSpace,
    /// The first unit would empty this key before its blocked clients have seen it.
    Awaited(Bytes),
    /// A transaction has locked a key.
    Blocked(Blocker),
    /// The engine failed to read.
    Unreadable(ViewError),
}

/// The source of a batch.
pub(super) trait Records: Source {
    /// Returns the response in a call's receipt.
    fn receipt(&mut self, call: &Call) -> Result<Option<Bytes>, ViewError>;

    /// Returns the reason for the last failed read. `None` means that the whole batch will be evaluated
    /// again, so further units run only to find the records that they need.
    fn take_read_failure(&mut self) -> Option<Step>;

    /// Returns the stamp with which a key that was read can be watched.
    fn stamp(&self, key: &Bytes) -> Stamp;

    /// Returns whether keys of other regions can be read.
    fn spans_regions(&self) -> bool;

    /// Returns whether the batch runs at placement's time, and not just at the last one in the log.
    fn knows_time(&self) -> bool;

    /// Returns whether this store's disk has space for more data.
    fn has_space(&self) -> bool;
}

/// The result of a batch.
#[derive(Debug, Default)]
pub(super) struct Batch {
    /// The outcome of each call.
    pub(super) outcomes: Vec<Outcome>,
    pub(super) changes: Changes,
    /// Whether the changes need disk space.
    pub(super) adds_data: bool,
    pub(super) receipts: Vec<Receipt>,
    /// Whether the first unit has exceeded the largest budget. The batch then has no changes.
    pub(super) is_runaway: bool,
    /// The lowest and the highest key of each unit that ran.
    pub(super) spans: Vec<[Bytes; 2]>,
}

/// A batch that is being evaluated.
pub(super) struct Evaluation<'a> {
    options: &'a UnitOptions,
    records: &'a mut dyn Records,
    workspace: Workspace,
    waiters: Option<&'a Waiters>,
    /// Lives as long as the caller waits. Without it, the units run to their end.
    caller: Option<&'a Weak<()>>,
    memory: Option<&'a dyn Allowance>,
    now: PlacementTime,
    budget_class: BudgetClass,
    /// The work spent so far.
    work: u64,
    /// The size of the replies and home keys so far.
    bytes: usize,
    /// The [`Outcome::missing_grants`] of the current call.
    missing_grants: Vec<(usize, String)>,
    /// Its [`Outcome::stamps`].
    stamps: Bytes,
    batch: Batch,
}

impl From<Step> for Outcome {
    fn from(step: Step) -> Outcome {
        Outcome {
            step,
            touched: Vec::new(),
            is_heavy: false,
            missing_grants: Vec::new(),
            stamps: Bytes::new(),
        }
    }
}

impl Batch {
    /// Takes the receipts for a log entry that has `used` other bytes. Responses that do not fit are
    /// left out.
    pub(super) fn take_receipts(&mut self, used: usize) -> Vec<Receipt> {
        let mut room = (COMMAND_BYTES_MAX - ENTRY_RESERVE_BYTES).saturating_sub(used);
        for receipt in &mut self.receipts {
            match room.checked_sub(receipt.response.len()) {
                Some(left) => room = left,
                None => receipt.response = Bytes::new(),
            }
        }
        std::mem::take(&mut self.receipts)
    }
}

impl<'a> Evaluation<'a> {
    pub(super) fn new(
        options: &'a UnitOptions,
        records: &'a mut dyn Records,
        memory: Option<&'a dyn Allowance>,
        now: PlacementTime,
        seed: u64,
        pace: BudgetClass,
    ) -> Evaluation<'a> {
        let mut workspace = Workspace::new(now, seed, options.page_bytes);
        if !records.knows_time() {
            probe::hit("units_without_time");
            workspace.mark_time_unknown();
        }
        if !records.has_space() {
            workspace.mark_disk_full();
        }
        Evaluation {
            options,
            records,
            workspace,
            waiters: None,
            caller: None,
            memory,
            now,
            budget_class: pace,
            work: 0,
            bytes: 0,
            missing_grants: Vec::new(),
            stamps: Bytes::new(),
            batch: Batch::default(),
        }
    }

    /// Sets the form in which large strings are written.
    pub(super) fn with_string_form(mut self, form: StringForm) -> Evaluation<'a> {
        self.workspace.set_string_form(form);
        self
    }

    /// Makes units yield to these blocked clients.
    pub(super) fn with_waiters(mut self, waiters: &'a Waiters) -> Evaluation<'a> {
        self.waiters = Some(waiters);
        self
    }

    /// Makes units stop once `caller` is dropped.
    pub(super) fn with_caller(mut self, caller: Option<&'a Weak<()>>) -> Evaluation<'a> {
        self.caller = caller;
        self
    }

    /// Evaluates as many of the calls as fit; at least the first.
    pub(super) fn run(mut self, calls: &[Arc<Call>]) -> Batch {
        // A second copy of a call waits for the receipt of the first.
        let mut ids = BTreeSet::new();
        // The work on a call that is too long is lost, so a batch does that only once.
        let mut has_long_call = false;
        for call in calls {
            let (mut touched, work_before) = (Vec::new(), self.work);
            let step = if has_long_call || self.is_full() || !ids.insert(call.id) {
                Step::Later
            } else {
                self.run_call(call, &mut touched)
            };
            has_long_call |= matches!(step, Step::TooLong);
            let is_heavy =
                self.work - work_before > self.options.limits.budget(BudgetClass::Inline).work;
            self.batch.outcomes.push(Outcome {
                step,
                touched,
                is_heavy,
                missing_grants: std::mem::take(&mut self.missing_grants),
                stamps: std::mem::take(&mut self.stamps),
            });
        }
        self.batch.changes = self.workspace.finish();
        self.batch
    }

    fn is_full(&self) -> bool {
        self.work
            >= self
                .options
                .limits
                .budget(self.budget_class.min(BudgetClass::Quick))
                .work
            || self.bytes + self.workspace.written_bytes() >= BYTES_MAX
    }

    /// Returns whether memory was refused only because other calls hold it.
    fn lacks_memory(&self) -> bool {
        self.memory
            .is_some_and(|it| (1..=self.options.limits.memory_bytes).contains(&it.refused_bytes()))
    }

    fn run_call(&mut self, call: &Call, touched: &mut Vec<Bytes>) -> Step {
        if let Some(step) = self.check_receipt(call) {
            return step;
        }
        if call.spans_regions && !self.records.spans_regions() {
            return Step::NeedsLocks;
        }
        let (results, has_written) = match self.run_units(call, touched) {
            Ok(ran) => ran,
            Err(step) => return step,
        };
        self.stamps = UnitResult::encode_stamps(&results);
        let response = Response::Ran(results).into_encoded();
        // Without a receipt, a delayed first copy could still write after this one has found nothing.
        let is_repeated = call.is_repeated && !planted(Mutant::RepeatWithoutReceipt);
        // A slow script may outlast its request, and the next copy should not run it again.
        let is_slow = self.batch.is_runaway || self.work > SLOW_WORK;
        if has_written || is_repeated || (is_slow && call.may_write()) {
            self.bytes += call.home.len() + size_of::<Receipt>();
            self.batch.receipts.push(Receipt {
                home: call.home.clone(),
                call: call.id,
                response: response.clone(),
            });
        }
        Step::Answer(response)
    }

    /// Returns the step of a call that has expired or was executed before.
    fn check_receipt(&mut self, call: &Call) -> Option<Step> {
        let deadline = call.id.deadline;
        // Receipts expire by the region's time, so they are safe however far that is behind.
        let is_too_far =
            self.records.knows_time() && deadline > self.now.plus_ms(2 * CALL_LIFETIME_MS);
        if deadline <= self.now || is_too_far {
            return Some(Step::Answer(Response::WrongDeadline(self.now).encode()));
        }
        let may_have_receipt = call.may_write() && !planted(Mutant::ReceiptUnchecked);
        let receipt = may_have_receipt.then(|| self.records.receipt(call))?;
        Some(match receipt.transpose()? {
            Err(error) => Step::Unreadable(error),
            Ok(response) if response.is_empty() => Step::Answer(Response::ResultsLost.encode()),
            Ok(response) => {
                probe::hit("call_answered_from_receipt");
                self.bytes += response.len();
                Step::Answer(response)
            }
        })
    }

    /// Runs a call's leading units. Returns their results, and whether any of them wrote.
    fn run_units(
        &mut self,
        call: &Call,
        touched: &mut Vec<Bytes>,
    ) -> Result<(Vec<UnitResult>, bool), Step> {
        let user = call.grants.as_ref().map_or("", |grants| &grants.user);
        let interpreter = self.options.scripts.runner(user, &call.scripts);
        let (mut results, mut has_written) = (Vec::with_capacity(call.units.len()), false);
        for unit in call.runnable_units() {
            let environment = Environment {
                source: self.records,
                interpreter: &interpreter,
                grants: call.grants.as_ref(),
                budget: self.options.limits.budget(self.budget_class),
            };
            let is_exempt = call.waiter.is_some() || (call.has_yielded && results.is_empty());
            let waiters = self.waiters.filter(|_| !is_exempt);
            let caller = self.caller;
            let store = StoreState {
                is_abandoned: Some(&|| caller.is_some_and(|it| it.strong_count() == 0)),
                is_awaited: Some(&|key| waiters.is_some_and(|it| it.contains(key))),
                allowance: self.memory,
                recipients: Some(&call.recipients),
            };
            let run = self.workspace.run_within(unit, environment, store);
            self.work = self.work.saturating_add(run.work);
            if run.result.is_ok() {
                has_written |= run.has_written;
                self.batch.adds_data |= run.adds_data;
                let span = run.touched.iter().min().zip(run.touched.iter().max());
                self.batch
                    .spans
                    .extend(span.map(|(low, high)| [low.clone(), high.clone()]));
            }
            touched.extend(run.touched);
            self.batch.is_runaway = self.budget_class == BudgetClass::Long
                && results.is_empty()
                && matches!(run.result, Err(Stop::Exceeded(_)))
                && !self.lacks_memory();
            let mut result = match run.result.or_else(|stop| self.on_stop(stop)) {
                Ok(result) => result,
                Err(step) if results.is_empty() => return Err(step),
                Err(_) => break,
            };
            let observed = result.observed.iter();
            result.stamps = observed.map(|it| self.records.stamp(&it.key)).collect();
            if let Some(grant) = run.missing_grant {
                self.missing_grants.push((results.len(), grant));
            }
            let messages = result
                .messages
                .iter()
                .flat_map(|it| [&it.channel, &it.payload]);
            self.bytes += messages
                .chain(&result.replies)
                .map(Bytes::len)
                .sum::<usize>();
            let is_blocked = matches!(result.ending, Ending::Blocked(_));
            results.push(result);
            if is_blocked || self.batch.is_runaway || self.is_full() {
                break;
            }
        }
        Ok((results, has_written))
    }

    /// Returns the result of a stopped unit if it is final, and otherwise the step that it needs.
    fn on_stop(&mut self, stop: Stop) -> Result<UnitResult, Step> {
        let answer = |response: Response| Err(Step::Answer(response.encode()));
        let problem = match stop {
            Stop::Unavailable => {
                return self
                    .records
                    .take_read_failure()
                    .map_or(Ok(UnitResult::default()), Err);
            }
            Stop::NeedsScript(id) => return answer(Response::NeedsScript(id)),
            Stop::NeedsListing(search) => return answer(Response::NeedsListing(search)),
            Stop::NeedsRecipients(channels) => return answer(Response::NeedsRecipients(channels)),
            Stop::Awaited(key) => return Err(Step::Awaited(key)),
            Stop::NeedsSpace => return Err(Step::NeedsSpace),
            Stop::NeedsTime => return Err(Step::NeedsTime),
            Stop::Exceeded(_) if self.budget_class != BudgetClass::Long => {
                return Err(Step::TooLong);
            }
            Stop::Exceeded(Limit::Memory) if self.lacks_memory() => return Err(Step::NeedsMemory),
            Stop::Exceeded(limit) => &self.options.limits.describe(limit),
            Stop::Damaged(_) => "a collection is damaged (see `tinykv-ctl check`)",
        };
        Ok(UnitResult {
            ending: Ending::Failed(format!("ERR {problem}; nothing was changed")),
            ..UnitResult::default()
        })
    }
}
