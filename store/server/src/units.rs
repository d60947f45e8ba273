//! Runs Redis's commands, transactions and scripts (*units*) at the leader of their home key.
//!
//! Calls that may write wait in their region's `queue`. A `turn` evaluates all waiting calls against one
//! snapshot (`batch`) and proposes their effects as one log entry. A call that only reads is a turn of
//! its own. A call that needs another region, keeps meeting conflicts or is too long for a turn runs
//! under locks instead (`locked`), and reads other stores' records through `fetch` and `recordings`. Keys
//! that it only reads are validated and not locked, until they meet a conflict.
//!
//! `at_once` is the shortcut for short reads. `budget` limits each unit, and `costs` remembers the heavy ones.
//! `wait` and `waiters` serve blocked clients, and `garbage` removes the pages of deleted collections.
//! `drafts` builds the long collections of imports and restores. `escalation` chooses how each attempt runs.

mod at_once;
mod batch;
mod budget;
mod costs;
mod drafts;
mod escalation;
mod fetch;
pub(crate) mod garbage;
mod locked;
mod queue;
mod recordings;
mod turn;
mod wait;
mod waiters;

use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_lua::Scripts;
use tinykv_machine::limits::RequestError;
use tinykv_machine::space::Space;
use tinykv_process::security::{Denial, Guard, Session};
use tinykv_proto::store::{RawUnitsRequest, RawUnitsResponse};
use tinykv_types::call::{Call, Request, Response};
use tinykv_types::portable::draft;
use tinykv_types::unit::{Grants, Unit};
use tinykv_types::workspace::PAGE_BYTES;
use xxhash_rust::xxh3::xxh3_64;

use crate::raw::RawService;
use crate::raw::keys::check_in_region;
use crate::raw::keys::time_unknown;
use crate::regions::splitting::Splitter;
use crate::serve::admission::Overload;
use crate::serve::admission::lanes::Lane;
use crate::serve::call::{self, Destination, Service};
use crate::serve::routing::{RegionError, Target};
use crate::serve::{Calls, ServeError};
use batch::{Outcome, Step};
use budget::BudgetClass;
use escalation::{Attempt, Escalation};

pub use budget::UnitLimits;
pub use recordings::Recordings;

/// The refusal of a call across regions whose first unit has met an obstacle.
const FIRST_ALONE: RegionError = RegionError::Refused {
    reason: "the first command needs a silent region or a changing key, and must be sent alone",
};

/// The settings of a store's units.
#[derive(Debug)]
pub struct UnitOptions {
    /// Whether Lua scripts may run on this store.
    pub allows_scripts: bool,
    /// The cache of scripts and interpreters.
    pub scripts: Scripts,
    /// The limits of one unit.
    pub limits: UnitLimits,
    /// The size at which a collection's page is split.
    pub page_bytes: usize,
    /// The size above which a key's pages are staged, and the size of a staged part.
    pub stage_bytes: usize,
    /// The number of keys from which a transaction neither locks missing ones nor lists all in its record.
    pub large_transaction_keys: usize,
    /// The receiver of the node's writes.
    pub recordings: Arc<Recordings>,
    /// The guard whose audit log records the grants that units lack.
    pub guard: Arc<Guard>,
}

/// Executes units. Clones share their state.
#[derive(Clone)]
pub struct UnitService {
    raw: RawService,
    state: Arc<State>,
    /// Whether the calls share a stream, on which a large response would delay all others.
    pub(crate) shares_stream: bool,
}

struct State {
    options: UnitOptions,
    queues: queue::Queues,
    transactions: locked::Schedule,
    long_calls: locked::LongCalls,
    costs: costs::RecentCosts,
    waiters: waiters::Waiters,
    splitter: Arc<Splitter>,
}

impl Default for UnitOptions {
    fn default() -> UnitOptions {
        UnitOptions {
            allows_scripts: true,
            scripts: Scripts::default(),
            limits: UnitLimits {
                time_ms: 1_000,
                memory_bytes: 64 << 20,
            },
            page_bytes: PAGE_BYTES,
            stage_bytes: 4 << 20,
            large_transaction_keys: 4 << 10,
            recordings: Arc::default(),
            guard: Arc::default(),
        }
    }
}

impl call::Call for RawUnitsRequest {
    type Service = UnitService;

    fn is_long_poll(&self) -> bool {
        Request::is_wait(&self.request)
    }

    async fn execute(
        self,
        units: &UnitService,
        deadline: Duration,
    ) -> Result<RawUnitsResponse, ServeError> {
        let to = Destination::new(self.context.as_ref(), "", deadline)?;
        if to.space != Space::Plain {
            return Err(RequestError::Unsupported("Redis commands on a keyspace").into());
        }
        let user = units.session().filter(|it| it.check_process().is_err());
        let bytes_max = units.shared.admission.pool().capacity();
        let request = Request::decode(&self.request, bytes_max);
        let request = request.map_err(|_| RequestError::MalformedUnits)?;
        let response = match request {
            Request::Call(mut call) => {
                call.add_stamps(&self.stamps, bytes_max)
                    .map_err(|_| RequestError::MalformedUnits)?;
                if let Some(user) = user {
                    call.grants = grants_of(user);
                    call.waiter = None;
                    call.id.nonce = caller_scoped_nonce(user, call.id.nonce);
                }
                // A turn validates a watched key only if its own store has stamped it.
                let needs_leader = |unit: &Unit| unit.needs_locks() || !unit.observed.is_empty();
                let to = if call.units.iter().any(needs_leader)
                    || call.is_repeated
                    || call.waiter.is_some()
                {
                    to
                } else {
                    to.at_any_replica(self.context.as_ref())
                };
                match units.execute(to, Arc::new(call)).await {
                    // The deadline is only that of one copy, so missing it must not end the call.
                    Err(ServeError::Region(RegionError::Refused { .. }))
                        if units.shared.platform.now() >= deadline =>
                    {
                        return Err(Overload::NoTurn.into());
                    }
                    Err(ServeError::Region(error))
                        if let Some(response) = response_for_refusal(&error) =>
                    {
                        response.encode()
                    }
                    response => return response,
                }
            }
            _ if user.is_some() => {
                return Err(RequestError::Unsupported("a store's request from a client").into());
            }
            Request::Wait(wait) => Box::pin(units.wait(&to, wait)).await?.encode(),
            Request::CheckMissing(nonce, keys) => Box::pin(units.check_missing(&to, nonce, keys))
                .await?
                .encode(),
            Request::ReadRecording(token) => {
                Box::pin(units.read_recording(&to, token)).await?.encode()
            }
            Request::FindLocks(owner, from) => Box::pin(units.raw.find_locks(&to, owner, from))
                .await?
                .encode(),
            Request::Fetch(fetch) => Box::pin(units.fetch(&to, fetch)).await?.encode(),
        };
        Ok(respond(response))
    }
}

impl UnitService {
    pub(crate) fn new(
        raw: RawService,
        splitter: Arc<Splitter>,
        options: UnitOptions,
    ) -> UnitService {
        let state = Arc::new(State {
            options,
            queues: queue::Queues::default(),
            transactions: locked::Schedule::new(
                raw.shared.admission.lanes.slots(Lane::LongUnits),
                raw.shared.admission.backlog,
            ),
            long_calls: locked::LongCalls::default(),
            costs: costs::RecentCosts::default(),
            waiters: waiters::Waiters::default(),
            splitter,
        });
        UnitService {
            raw,
            state,
            shares_stream: false,
        }
    }

    /// Executes one of the store's own calls.
    pub(crate) async fn run(
        &self,
        target: Target,
        call: Call,
        deadline: Duration,
    ) -> Result<Response, ServeError> {
        let to = Destination {
            target,
            space: Space::Plain,
            deadline,
        };
        let response = Box::pin(self.execute(to, Arc::new(call))).await?.response;
        Ok(Response::decode(&response).map_err(|_| RequestError::MalformedUnits)?)
    }

    /// Executes a call.
    async fn execute(
        &self,
        mut to: Destination,
        mut call: Arc<Call>,
    ) -> Result<RawUnitsResponse, ServeError> {
        self.check(&to, &call)?;
        if draft::is_step(&call.units[0]) {
            return Box::pin(self.run_draft(&to, &call)).await.map(respond);
        }
        if call.is_repeated
            && let Some(response) = Box::pin(self.join_long_call(&to, &call)).await?
        {
            return Ok(respond(response));
        }
        let (platform, costs, only_reads) =
            (&self.shared.platform, &self.state.costs, !call.may_write());
        let mut needs = self.first_needs(&call);
        let (mut keys, mut arrival) = (Vec::new(), locked::Arrival::New);
        while platform.now() < to.deadline {
            if self.shares_stream && needs.is_long(|| costs.may_be_long(&call, platform.now())) {
                return Ok(respond(Response::TooLongForStream.encode()));
            }
            let Outcome {
                step,
                touched,
                is_heavy,
                missing_grants,
                stamps,
            } = match needs.next_attempt() {
                Attempt::Locked => {
                    self.require_leader(&mut to)?;
                    Box::pin(self.run_locked(to, &call, &keys, needs.class, &mut arrival)).await?
                }
                Attempt::Validated => Box::pin(self.run_validated(&to, &call, needs.class)).await?,
                Attempt::Alone => Box::pin(self.run_alone(&to, &call, needs.class)).await?,
                Attempt::Queued => self.enqueue(to, &call).await?,
            };
            keys.extend(touched);
            self.maybe_require_leader(&mut to, &step)?;
            if is_heavy && !only_reads {
                costs.record(&call, BudgetClass::Quick, platform.now());
            }
            needs.on_step(&step);
            match step {
                Step::Answer(response) => {
                    self.record_attempt(&call, &response);
                    // Earlier attempts are discarded, so only the final run is recorded.
                    for (unit, lacks) in missing_grants {
                        self.record_denial(&call, &call.units[unit], lacks);
                    }
                    return Ok(RawUnitsResponse {
                        stamps,
                        ..respond(response)
                    });
                }
                // The sender then sends the first units to their own leader, where they need no transaction.
                Step::Cut(0) if call.spans_regions && !call.is_repeated => {
                    return Err(FIRST_ALONE.into());
                }
                Step::Cut(count) => {
                    Arc::make_mut(&mut call).units_max = Some(count.max(1));
                    keys.clear();
                }
                Step::Awaited(key) => {
                    Box::pin(self.yield_to_waiters(&to, &key)).await?;
                    Arc::make_mut(&mut call).has_yielded = true;
                }
                Step::Unreadable(error) => return Err(error.into()),
                Step::NeedsTime => return Err(time_unknown()),
                Step::NeedsSpace => return Err(self.no_space(&to.target).into()),
                Step::TooLong => costs.record(&call, needs.class, platform.now()),
                Step::NeedsLocks
                    if call.may_move
                        && let Some(first) = keys.first() =>
                {
                    return Ok(respond(Response::Moved(first.clone()).encode()));
                }
                Step::NeedsLocks | Step::Conflict | Step::Later | Step::NeedsMemory => {}
                Step::Blocked(_) if self.declares_other_region(&to, &call.units[0])? => {
                    needs.require_transaction()
                }
                Step::Blocked(blocker) => {
                    Box::pin(self.wait_for_release(&to, &blocker)).await?;
                }
            }
        }
        Err(Overload::NoTurn.into())
    }

    /// Returns the needs of a call before its first attempt.
    fn first_needs(&self, call: &Call) -> Escalation {
        // A turn finds the receipt of a repeated call at once.
        let class = if call.is_repeated {
            BudgetClass::Inline
        } else {
            self.state.costs.class_of(call, self.shared.platform.now())
        };
        let mut needs = if call.may_write() {
            Escalation::for_write(class)
        } else if call.is_repeated || call.units.iter().any(Unit::needs_locks) {
            Escalation::for_watching_read(class)
        } else {
            Escalation::for_read(class)
        };
        needs.needs_locks &= !call.may_move;
        if call.spans_regions && !call.is_repeated && !call.may_move {
            needs.require_transaction();
        }
        needs
    }

    /// Records that a unit lacked a grant (P4). Of its arguments, only a script's digest is shown.
    #[cold]
    fn record_denial(&self, call: &Call, unit: &Unit, lacks: String) {
        let user = call.grants.as_ref().map_or("", |it| &it.user);
        let denial = Denial::NoGrant {
            user: user.to_owned(),
            lacks,
        };
        let (action, guard) = (unit.name(), &self.state.options.guard);
        match self.session().filter(|it| !it.is_process()) {
            Some(session) => drop(session.record_denial(&action, denial)),
            None => guard.record_forwarded_denial(user, &action, &denial),
        }
    }

    fn check(&self, to: &Destination, call: &Call) -> Result<(), ServeError> {
        to.space.check_key(&call.home)?;
        if call.units.is_empty() {
            return Err(RequestError::MalformedUnits.into());
        }
        if !self.state.options.allows_scripts && call.units.iter().any(Unit::has_script) {
            return Err(RequestError::ScriptsOff.into());
        }
        match &self.check_local_replica(&to.target)?.0.view().state {
            Some(state) if !to.space.contains(&state.region, &call.home) => Ok(check_in_region(
                to.space,
                &Arc::new(state.region.clone()),
                [&call.home],
            )?),
            _ => Ok(()),
        }
    }

    /// Leaves a read at any replica to the leader, unless its next attempt may do without a queue and locks.
    fn maybe_require_leader(&self, to: &mut Destination, step: &Step) -> Result<(), RegionError> {
        match step {
            Step::Answer(_)
            | Step::Later
            | Step::NeedsMemory
            | Step::NeedsLocks
            | Step::Cut(_)
            | Step::TooLong => Ok(()),
            _ => self.require_leader(to),
        }
    }

    fn require_leader(&self, to: &mut Destination) -> Result<(), RegionError> {
        if to.target.staleness_max.take().is_some() {
            self.check_local_leader(&to.target)?;
        }
        Ok(())
    }

    fn declares_other_region(&self, to: &Destination, unit: &Unit) -> Result<bool, RegionError> {
        Ok(!self.contains_all(to, unit.declared_keys())?)
    }

    /// Returns whether the region contains all these keys. Fails unless this store leads it.
    fn contains_all(
        &self,
        to: &Destination,
        mut keys: impl Iterator<Item: AsRef<[u8]>>,
    ) -> Result<bool, RegionError> {
        let view = self.check_local_leader(&to.target)?.view();
        let region = view.state.as_ref().map(|state| &state.region);
        Ok(region.is_some_and(|it| keys.all(|key| to.space.contains(it, key.as_ref()))))
    }
}

impl Service for UnitService {
    fn calls(&self) -> &Calls {
        &self.raw
    }

    fn on_behalf_of(&self, session: Option<Session>) -> UnitService {
        UnitService {
            raw: self.raw.on_behalf_of(session),
            state: Arc::clone(&self.state),
            shares_stream: self.shares_stream,
        }
    }
}

impl Deref for UnitService {
    type Target = Calls;

    fn deref(&self) -> &Calls {
        &self.raw
    }
}

fn respond(response: Bytes) -> RawUnitsResponse {
    RawUnitsResponse {
        response,
        ..RawUnitsResponse::default()
    }
}

/// Returns the response for a refusal from which the sender learns whether to keep trying.
fn response_for_refusal(error: &RegionError) -> Option<Response> {
    match error {
        RegionError::Overloaded(Overload::Backlog) => Some(Response::Overloaded),
        RegionError::StillRunning => Some(Response::Running),
        _ => None,
    }
}

/// Returns a caller's grants. A caller that has just lost its login has none.
fn grants_of(session: &Session) -> Option<Grants> {
    let [readable, writable] = session.raw_prefixes().unwrap_or(Some(Default::default()))?;
    let user = session.name().unwrap_or_default().to_owned();
    Some(Grants {
        user,
        readable,
        writable,
    })
}

/// Replaces half of a nonce by a hash of the caller's name, so that a client cannot name the receipt of
/// another's call and read its replies.
fn caller_scoped_nonce(session: &Session, nonce: u64) -> u64 {
    xxh3_64(session.name().unwrap_or_default().as_bytes()) << 32 | nonce & u64::from(u32::MAX)
}
