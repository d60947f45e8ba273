//! Runs the steps of [drafts](tinykv_types::portable::draft).
//!
//! A step is bounded, may be repeated, and conflicts only with steps of the same draft. It therefore needs no
//! turn, lock or receipt.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::draft::DraftChange;
use tinykv_command::effects::{PageId, Verdict};
use tinykv_command::limits::ANSWER_BYTES_MAX;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_command::{Operation, Reply};
use tinykv_machine::limits::RequestError;
use tinykv_machine::raw::read::{View, ViewError};
use tinykv_machine::space::Space;
use tinykv_types::call::{Call, Response};
use tinykv_types::portable::draft::Step;
use tinykv_types::source::{Source, Unavailable, ValuePart};
use tinykv_types::unit::UnitResult;

use super::UnitService;
use crate::raw::keys::{check_in_region, time_unknown};
use crate::serve::ServeError;
use crate::serve::blocked::Waiter;
use crate::serve::call::Destination;
use crate::serve::read::FirstAttempt;
use crate::serve::routing::RegionError;

/// The memory of a step whose elements are short.
const STEP_BYTES: usize = 2 << 20;

/// The number of copies that a step holds of its request, or of the longest page that it reads.
const COPIES: usize = 4;

/// The records of a region in a snapshot.
struct Records<'a> {
    view: &'a View<'a>,
    now: PlacementTime,
    /// The most memory to reserve. A small store thus accepts the longest elements too, one at a time.
    reserved_bytes_max: usize,
    /// The reason for the last failed read.
    failure: Option<ViewError>,
}

impl UnitService {
    /// Executes a call's first unit as a step, and returns the encoded response.
    pub(super) async fn run_draft(
        &self,
        to: &Destination,
        call: &Arc<Call>,
    ) -> Result<Bytes, ServeError> {
        if call.units[0].declared_keys().any(|key| key != call.home) {
            return Err(RequestError::MalformedUnits.into());
        }
        // The step checks this itself, and answers with the error.
        if let Some(lacks) = (call.grants.as_ref()).and_then(|it| it.missing_to_write(&call.home)) {
            self.record_denial(call, &call.units[0], lacks);
        }
        if self.time() == PlacementTime(0) {
            return Err(time_unknown());
        }
        'step: while self.shared.platform.now() < to.deadline {
            let (changes, result) = self.evaluate_draft(to, call).await?;
            for change in changes {
                if self.change_draft(to, change).await? != Verdict::Applied {
                    continue 'step;
                }
            }
            return Ok(Response::Ran(vec![result]).encode());
        }
        Err(RegionError::StaleCommand.into())
    }

    async fn evaluate_draft(
        &self,
        to: &Destination,
        call: &Arc<Call>,
    ) -> Result<(Vec<DraftChange>, UnitResult), ServeError> {
        let seed = self.shared.platform.env().random_u64();
        let (same, page_bytes) = (Arc::clone(call), self.state.options.page_bytes);
        let reserved_bytes_max =
            ANSWER_BYTES_MAX.min(self.shared.admission.pool().capacity() / 4 * 3);
        let work = move |view: &View<'_>| {
            let now = view.region_time()?.max(view.now);
            let step = Step {
                unit: &same.units[0],
                grants: same.grants.as_ref(),
                now,
                seed,
                page_bytes,
            };
            let mut records = Records {
                view,
                now,
                reserved_bytes_max,
                failure: None,
            };
            records.reserve(step.unit.commands[0].iter().map(Bytes::len).sum())?;
            step.run(&mut records)
                .map_err(|_| records.failure.expect("a failed read leaves its reason"))
        };
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Disk,
            |region| check_in_region(to.space, region, [&call.home]),
            work,
            |_, _| {},
        )
        .await
    }

    /// Proposes a change. One that publishes the draft waits for a lock on the key.
    async fn change_draft(
        &self,
        to: &Destination,
        change: DraftChange,
    ) -> Result<Verdict, ServeError> {
        let published = Vec::from_iter(change.publication.as_ref().map(|_| change.user_key()));
        let (mut operation, mut waiter) = (Operation::Draft(Box::new(change)), Waiter::default());
        loop {
            match self
                .write(&to.target, operation, self.time(), to.deadline)
                .await?
            {
                Reply::Effects(verdict) => {
                    self.shared.blocked.key_waits.wake(&published);
                    return Ok(verdict);
                }
                Reply::Blocked(blocked) => {
                    waiter
                        .wait(self, &to.target, &blocked.0, to.deadline)
                        .await?;
                    operation = blocked.1;
                }
                Reply::Unreadable(error) => return Err(ServeError::Storage(error.to_string())),
                _ => unreachable!("a draft's change is answered by a verdict"),
            }
        }
    }
}

impl Records<'_> {
    fn reserve(&self, len: usize) -> Result<(), ViewError> {
        self.view
            .reserve(self.reserved_bytes_max.min(STEP_BYTES + COPIES * len))
    }

    fn fail(&mut self, error: ViewError) -> Unavailable {
        self.failure = Some(error);
        Unavailable
    }
}

impl Source for Records<'_> {
    fn value(&mut self, key: &Bytes, _: ValuePart) -> Result<Option<StoredValue>, Unavailable> {
        let stored = self.view.get_stored(Space::Plain, key);
        let stored = stored.map_err(|it| self.fail(it))?;
        let value = stored.as_ref().map(StoredValue::decode).transpose();
        let value = value.map_err(|it| self.fail(it.into()))?;
        Ok(value.filter(|it| !it.expired_at(self.now)))
    }

    fn page(&mut self, key: &Bytes, id: PageId) -> Result<Option<Bytes>, Unavailable> {
        let page = self.view.lookup(&id.engine_key(key));
        let page = page.map_err(|it| self.fail(it))?;
        let reserved = self.reserve(page.as_ref().map_or(0, Bytes::len));
        reserved.map(|()| page).map_err(|it| self.fail(it))
    }
}
