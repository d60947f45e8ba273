//! Runs a short command that only reads on the calling thread, at any replica.
//!
//! Unlike a [turn](super::turn), it needs no checks, receipt or response, and looks up the region's time
//! only if it meets an expiry. It gives up at any obstacle, and the caller then makes the ordinary call.

use std::cell::RefCell;

use bytes::Bytes;
use tinykv_command::effects::PageId;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_machine::raw::read::{View, ViewError};
use tinykv_machine::space::Space;
use tinykv_node::regions::traffic::Traffic;
use tinykv_node::regions::traffic::reservoir::Span;
use tinykv_process::memory::UNRESERVED_BYTES_MAX;
use tinykv_proto::store::RawUnitsRequest;
use tinykv_types::reader::{ReadCommand, ReadResult, Reader};
use tinykv_types::reply::Reply;
use tinykv_types::source::{Source, Unavailable, ValuePart};
use tinykv_types::unit::Budget;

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

thread_local! {
    static READER: RefCell<Reader> = RefCell::default();
}

struct Records<'a> {
    view: &'a View<'a>,
    now: PlacementTime,
    /// Like [`ReadResult::valid_from`], for the expiries of whole keys.
    valid_from: Option<PlacementTime>,
}

impl UnitService {
    /// Returns the reply to a command that reads the region of `home`.
    pub(crate) fn run_at_once(
        &self,
        home: &Bytes,
        command: &ReadCommand<'_>,
        freshness: Freshness,
    ) -> Result<Reply, NotAtOnce> {
        // Nothing is written, so the seed only decides which random members are returned.
        let seed = self.shared.platform.now().as_nanos() as u64;
        self.read_at_once::<RawUnitsRequest, _>(
            home,
            freshness,
            |region| check_in_region(Space::Plain, region, [home]),
            |view| evaluate(view, command, seed),
            |result, traffic| record_traffic(home, result, traffic),
        )
        .map(|it| it.reply)
    }
}

fn evaluate(
    view: &View<'_>,
    command: &ReadCommand<'_>,
    seed: u64,
) -> Result<ReadResult, ViewError> {
    let run_at = |now| {
        let mut records = Records {
            view,
            now,
            valid_from: None,
        };
        let mut result =
            READER.with_borrow_mut(|it| it.run(command, &mut records, BUDGET, now, seed))?;
        result.valid_from = result.valid_from.max(records.valid_from);
        Some(result)
    };
    let mut result = run_at(view.now).ok_or(ViewError::NotCached)?;
    if result.valid_from.is_some() {
        let reached = view.machine_state()?.time;
        if reached > view.now {
            result = run_at(reached).ok_or(ViewError::NotCached)?;
        }
        // No later reader may see alive what this one saw expired. A time of 0 is unknown.
        if result.valid_from > Some(reached) || view.now == PlacementTime(0) {
            return Err(ViewError::TimeBehind(view.now));
        }
    }
    Ok(result)
}

fn record_traffic(home: &Bytes, result: &ReadResult, traffic: &Traffic) {
    traffic.on_read(1, 1, result.reply.size() as u64);
    if traffic.is_watched() {
        let span = result.span.as_ref().map_or([home; 2], |it| it.each_ref());
        let [low, high] = span.map(|key| Space::Plain.engine_key(key));
        traffic.sample([Span::range(&low, &high)]);
    }
}

impl Source for Records<'_> {
    fn value(&mut self, key: &Bytes, need: ValuePart) -> Result<Option<StoredValue>, Unavailable> {
        if !Space::Plain.contains(self.view.region, key) {
            return Err(Unavailable);
        }
        let stored = match need {
            ValuePart::Metadata => self.view.get_stored_metadata(Space::Plain, key),
            ValuePart::Payload => self.view.get_stored(Space::Plain, key),
        };
        let Some(stored) = stored.map_err(|_| Unavailable)? else {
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
