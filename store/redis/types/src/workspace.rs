//! Runs units one after the other, and collects their writes.

use bytes::Bytes;
use tinykv_command::effects::{Check, KeyChange};
use tinykv_command::limits::Allowance;
use tinykv_command::stamp::Stamp;
use tinykv_command::value::PlacementTime;
use tinykv_mutants::{Mutant, planted};

use crate::collections::stream::is_empty_stream;
use crate::commands;
use crate::context::Context;
use crate::context::session::Session;
use crate::failure::{Failure, Outcome, error};
use crate::script::Interpreter;
use crate::source::Source;
use crate::state::{State, Value};
use crate::unit::{Budget, Ending, Grants, Recipients, Stop, Unit, UnitResult};

/// The size in bytes at which a page is split. Readers accept pages of any size.
pub const PAGE_BYTES: usize = 1024;

/// The form in which a large string is written after a change to a part of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StringForm {
    /// In [pages](tinykv_command::paged), of which only the changed ones are written.
    Paged,
    /// As one record, even if it was paged before.
    Whole,
}

/// The uncommitted state of a sequence of units, over one source.
#[derive(Debug)]
pub struct Workspace {
    state: State,
    knows_time: bool,
    has_space: bool,
}

/// Everything that a unit uses besides the workspace.
pub struct Environment<'a> {
    /// The stored records. All units of a workspace must read the same state.
    pub source: &'a mut dyn Source,
    /// The interpreter of scripts.
    pub interpreter: &'a dyn Interpreter,
    /// The caller's grants, or `None` if it is unrestricted.
    pub grants: Option<&'a Grants>,
    /// The unit's limits.
    pub budget: Budget,
}

/// The parts of a running store that a unit consults.
#[derive(Clone, Copy, Default)]
pub struct StoreState<'a> {
    /// Stops the unit if it refuses the memory that the unit holds.
    pub allowance: Option<&'a dyn Allowance>,
    /// The results of `PUBLISH` in scripts.
    pub recipients: Option<&'a Recipients>,
    /// Returns whether emptying a raw key stops the unit with [`Stop::Awaited`].
    pub is_awaited: Option<&'a dyn Fn(&Bytes) -> bool>,
    /// Returns whether the caller has left. The unit then stops as if it had spent its budget of work.
    pub is_abandoned: Option<&'a dyn Fn() -> bool>,
}

/// The result of a unit, with what it has used.
#[derive(Debug)]
pub struct Run {
    /// The unit's result. After a stop, the workspace is as it was before the unit.
    pub result: Result<UnitResult, Stop>,
    /// The distinct raw keys that the unit accessed or tried to, in the order of their first access.
    /// After the first 32,768, those that stayed missing are left out.
    pub touched: Vec<Bytes>,
    /// Whether the unit changed a key.
    pub has_written: bool,
    /// Whether those changes need disk space, unlike removals.
    pub adds_data: bool,
    /// The work that was spent.
    pub work: u64,
    /// The first grant that the caller lacked, as in ``read on key `a` ``.
    pub missing_grant: Option<String>,
}

/// The writes of all units of a workspace.
#[derive(Debug, Default)]
pub struct Changes {
    /// The changed raw keys in ascending order. Each was read from the source first, unless it is damaged.
    pub keys: Vec<(Bytes, KeyChange)>,
    /// The earliest expiry of a stored hash field that was treated as alive.
    pub valid_until: Option<PlacementTime>,
    /// The latest expiry of a stored hash field that was treated as expired.
    pub valid_from: Option<PlacementTime>,
}

impl Workspace {
    /// Creates a workspace whose units run at time `now`. Generations, revisions and random choices are
    /// derived from `seed`, so the changes of at most one workspace with that seed may be committed.
    pub fn new(now: PlacementTime, seed: u64, page_bytes: usize) -> Workspace {
        Workspace {
            state: State::new(now, seed, page_bytes),
            knows_time: true,
            has_space: true,
        }
    }

    /// Declares that `now` is only a lower bound for the present. Keys then expire late, and a unit that
    /// sets an expiry or reads the clock stops with [`Stop::NeedsTime`].
    pub fn mark_time_unknown(&mut self) {
        self.knows_time = false;
    }

    /// Declares that the disk is full. A unit that adds data then stops with [`Stop::NeedsSpace`].
    pub fn mark_disk_full(&mut self) {
        self.has_space = false;
    }

    /// Sets the form of large strings, before the first unit. The default is [`StringForm::Paged`].
    pub fn set_string_form(&mut self, form: StringForm) {
        self.state.string_form = form;
    }

    /// Runs a unit, which sees the writes of the earlier ones.
    pub fn run(&mut self, unit: &Unit, environment: Environment<'_>) -> Run {
        self.run_within(unit, environment, StoreState::default())
    }

    /// Like [`Workspace::run`], in a store.
    pub fn run_within(
        &mut self,
        unit: &Unit,
        environment: Environment<'_>,
        store: StoreState<'_>,
    ) -> Run {
        let savepoint = self.state.begin_unit();
        let mut cx = Context::new(&mut self.state, environment.source, environment.budget);
        cx.meter.allowance = store.allowance;
        cx.meter.is_abandoned = store.is_abandoned;
        cx.session = Session {
            database: unit.database,
            protocol: unit.protocol,
            times: unit.times,
            grants: environment.grants,
            interpreter: Some(environment.interpreter),
            listings: &unit.listings,
            recipients: store.recipients,
            may_block: !unit.is_transaction && unit.commands.len() == 1,
            ..Session::default()
        };
        let mut outcome = evaluate(&mut cx, unit);
        let (work, missing_grant) = (cx.meter.work, cx.session.missing_grant.take());
        // The run may have exceeded its budget only because of a guessed count.
        if !cx.session.uncounted.is_empty()
            && outcome
                .as_ref()
                .err()
                .is_none_or(|it| matches!(**it, Failure::Stop(Stop::Exceeded(_))))
        {
            let channels = Vec::from_iter(std::mem::take(&mut cx.session.uncounted));
            outcome = Err(Stop::NeedsRecipients(channels).into());
        }
        let adds_data = cx.session.adds_data && outcome.is_ok();
        if adds_data && !self.has_space {
            outcome = Err(Stop::NeedsSpace.into());
        }
        if self.state.has_read_clock.take() && !self.knows_time {
            outcome = Err(Stop::NeedsTime.into());
        }
        if let (Ok(_), Some(is_awaited)) = (&outcome, store.is_awaited)
            && let Some(key) = emptied_keys(&self.state).find(|key| is_awaited(key))
        {
            outcome = Err(Stop::Awaited(key.clone()).into());
        }
        let touched = self.state.take_touched();
        if outcome.is_err() {
            self.state.roll_back_unit(savepoint);
        }
        let result = outcome.or_else(|failure| match *failure {
            Failure::Stop(stop) => Err(stop),
            Failure::Error(text) => Ok(UnitResult {
                ending: Ending::Failed(String::from_utf8_lossy(&text).into_owned()),
                ..UnitResult::default()
            }),
        });
        Run {
            adds_data: adds_data && result.is_ok(),
            result,
            touched,
            has_written: self.state.commit_unit(),
            work,
            missing_grant,
        }
    }

    /// Returns an upper bound for the encoded size of the changes, with their keys.
    pub fn written_bytes(&self) -> usize {
        self.state.written_bytes
    }

    /// Returns the changes, with each record once.
    pub fn finish(self) -> Changes {
        self.state.finish()
    }
}

fn evaluate(cx: &mut Context<'_>, unit: &Unit) -> Outcome<UnitResult> {
    let mut result = UnitResult::default();
    for (at, check) in unit.watched.iter().enumerate() {
        let stamp = unit.stamps.get(at).copied().flatten();
        if observe(cx, &check.key)? != *check || was_written(cx, &check.key, stamp)? {
            result.ending = Ending::WatchFailed;
            return Ok(result);
        }
    }
    for words in &unit.commands {
        let reply = commands::execute(cx, words)?;
        let len = reply.encoded_len_max();
        cx.meter.charge_output(len)?;
        result.push_reply(len, |out| reply.encode(unit.protocol, out));
    }
    for key in &unit.observed {
        result.observed.push(observe(cx, key)?);
    }
    result.ending = cx
        .session
        .blocked
        .take()
        .map_or(Ending::Done, Ending::Blocked);
    result.messages = std::mem::take(&mut cx.session.messages);
    Ok(result)
}

/// Returns the raw keys from which the current unit has removed the last element.
fn emptied_keys(state: &State) -> impl Iterator<Item = &Bytes> {
    let has_elements =
        |value: &Value| matches!(value, Value::Collection(it) if !is_empty_stream(it));
    state
        .unit_changes()
        .filter_map(move |(key, before, after)| {
            (has_elements(before) && !has_elements(after)).then_some(key)
        })
}

fn observe(cx: &mut Context<'_>, raw_key: &Bytes) -> Outcome<Check> {
    tinykv_keys::check_key(raw_key).map_err(|limit| error(&limit.to_string()))?;
    let key = cx.raw_key(raw_key)?;
    cx.observe(key)
}

/// Returns whether a watched key may have been written since its stamp, even with the value that it had.
fn was_written(cx: &mut Context<'_>, raw_key: &Bytes, stamp: Option<Stamp>) -> Outcome<bool> {
    let Some(stamp) = stamp.filter(|_| !planted(Mutant::WatchComparesValues)) else {
        return Ok(false);
    };
    let key = cx.raw_key(raw_key)?;
    // The source lacks the writes of the workspace's earlier units.
    if cx.state.is_changed(key) && !planted(Mutant::WatchIgnoresEarlierUnit) {
        return Ok(true);
    }
    cx.has_changed(raw_key, stamp)
}

#[cfg(test)]
mod tests;
