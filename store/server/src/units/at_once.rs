//! Runs a short command that only reads on the calling thread, at any replica.
//!
//! Unlike a [turn](super::turn), it needs no checks, receipt or response, and looks up the region's time
//! only if it meets an expiry. It gives up at any obstacle, and the caller then makes the ordinary call.

use bytes::Bytes;
use tinykv_command::effects::PageId;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_machine::raw::read::{View, ViewError};
use tinykv_machine::space::Space;
use tinykv_node::regions::traffic::Traffic;
use tinykv_node::regions::traffic::reservoir::Span;
use tinykv_process::memory::UNRESERVED_BYTES_MAX;
use tinykv_proto::store::RawUnitsRequest;
use tinykv_types::source::{Source, Unavailable, ValuePart};
use tinykv_types::unit::{Budget, Ending, Grants, Unit};
use tinykv_types::workspace::{Environment, Workspace};

use super::UnitService;
use super::budget::WORK_PER_MS;
use crate::raw::keys::check_in_region;
use crate::serve::read::{Freshness, NotAtOnce};

/// A connection runs a whole pipeline of such commands without yielding.
const BUDGET: Budget = Budget {
    work: WORK_PER_MS / 4,
    memory_bytes: UNRESERVED_BYTES_MAX,
    written_bytes: 0,
};

/// The result of a command at one time.
struct Evaluated {
    reply: Bytes,
    touched: Vec<Bytes>,
    /// The time that the region must have reached, if the command met any expiry.
    valid_from: Option<PlacementTime>,
}

struct Records<'a> {
    view: &'a View<'a>,
    now: PlacementTime,
    /// See [`Evaluated::valid_from`].
    valid_from: Option<PlacementTime>,
}

impl UnitService {
    /// Returns the encoded reply to a unit of one command, whose first key is `home`.
    pub(crate) fn run_at_once(
        &self,
        home: &Bytes,
        unit: &Unit,
        grants: Option<&Grants>,
        freshness: Freshness,
    ) -> Result<Bytes, NotAtOnce> {
        let work = |view: &View<'_>| {
            let evaluate = |now| {
                self.evaluate_at(view, now, unit, grants)
                    .ok_or(ViewError::NotCached)
            };
            let mut evaluated = evaluate(view.now)?;
            if evaluated.valid_from.is_some() {
                let reached = view.machine_state()?.time;
                if reached > view.now {
                    evaluated = evaluate(reached)?;
                }
                // No later reader may see alive what this one saw expired.
                if evaluated.valid_from > Some(reached) {
                    return Err(ViewError::TimeBehind(view.now));
                }
            }
            Ok(evaluated)
        };
        self.read_at_once::<RawUnitsRequest, _>(
            home,
            freshness,
            |region| check_in_region(Space::Plain, region, [home]),
            work,
            record_traffic,
        )
        .map(|it| it.reply)
    }

    fn evaluate_at(
        &self,
        view: &View<'_>,
        now: PlacementTime,
        unit: &Unit,
        grants: Option<&Grants>,
    ) -> Option<Evaluated> {
        // Nothing is written, so the seed only decides which random members are returned.
        let (options, seed) = (
            &self.state.options,
            self.shared.platform.now().as_nanos() as u64,
        );
        let mut workspace = Workspace::new(now, seed, options.page_bytes);
        if view.now == PlacementTime(0) {
            workspace.mark_time_unknown();
        }
        let mut records = Records {
            view,
            now,
            valid_from: None,
        };
        let environment = Environment {
            source: &mut records,
            interpreter: &options.scripts.runner("", &[]),
            grants,
            budget: BUDGET,
        };
        let run = workspace.run(unit, environment);
        let mut result = run
            .result
            .ok()
            .filter(|it| it.ending == Ending::Done && !run.has_written)?;
        let fields = workspace.finish();
        let alive = fields.valid_until.map(|_| PlacementTime(0));
        Some(Evaluated {
            reply: result.replies.pop()?,
            touched: run.touched,
            valid_from: records.valid_from.max(fields.valid_from).max(alive),
        })
    }
}

fn record_traffic(evaluated: &Evaluated, traffic: &Traffic) {
    traffic.on_read(1, 1, evaluated.reply.len() as u64);
    if traffic.is_watched() {
        let (keys, at) = (evaluated.touched.iter(), |key| Space::Plain.engine_key(key));
        let span = keys.clone().min().zip(keys.max());
        traffic.sample(span.map(|(low, high)| Span::range(&at(low), &at(high))));
    }
}

impl Source for Records<'_> {
    fn value(&mut self, key: &Bytes, _: ValuePart) -> Result<Option<StoredValue>, Unavailable> {
        if !Space::Plain.contains(self.view.region, key) {
            return Err(Unavailable);
        }
        let Some(stored) = self
            .view
            .get_stored(Space::Plain, key)
            .map_err(|_| Unavailable)?
        else {
            return Ok(None);
        };
        let value = StoredValue::decode(&stored).map_err(|_| Unavailable)?;
        let is_alive = !value.expired_at(self.now);
        let needed = value
            .ends_at()
            .map(|end| if is_alive { PlacementTime(0) } else { end });
        self.valid_from = self.valid_from.max(needed);
        Ok(is_alive.then_some(value))
    }

    fn page(&mut self, key: &Bytes, id: PageId) -> Result<Option<Bytes>, Unavailable> {
        self.view
            .lookup(&id.engine_key(key))
            .map_err(|_| Unavailable)
    }
}
