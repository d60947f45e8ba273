//! Sends units to the leaders that run them.
//!
//! A call that writes leaves a receipt, so a call whose outcome is unknown is sent again and still runs
//! only once (U2). A change of leader is therefore a pause.

mod error;
mod retry;
mod runs;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures::future::join_all;
use tinykv_client::RawClient;
use tinykv_client::routing::{Point, Route, StoreId};
use tinykv_command::value::PlacementTime;
use tinykv_env::{Env, OsEnv};
use tinykv_mutants::{Mutant, planted};
use tinykv_types::call::{Attempts, Waiter};
use tinykv_types::script::ScriptId;
use tinykv_types::unit::{Grants, Unit, UnitResult};

use crate::cluster::clock::Clock;
use crate::pubsub::Hub;
use runs::{Footprint, Run};

pub use error::SendError;

/// Maximum number of units in a call.
pub(crate) const CALL_UNITS_MAX: usize = 1_024;

/// Maximum size of the words in a call of several units.
pub(crate) const CALL_BYTES_MAX: usize = 1 << 20;

/// Maximum size of an encoded call. Stores with little memory accept less.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Runs units on a cluster.
#[derive(Debug)]
pub struct Sender {
    client: RawClient,
    env: Arc<dyn Env>,
    clock: Clock,
    /// Placement's time minus the wall clock in milliseconds, wrapping, as a leader last reported it. It
    /// is used while `clock` does not know placement's time.
    offset_ms: AtomicU64,
    /// The nonce of the next call. It starts at a random number.
    next_nonce: AtomicU64,
    message_bytes_max: usize,
    /// The store in which the sender runs, if any.
    store: Option<StoreId>,
}

/// The data that accompanies the units of a call.
#[derive(Debug, Default)]
pub(crate) struct Attachments {
    pub(crate) grants: Option<Grants>,
    /// The scripts that the units run. A text is sent only if the leader asks for it.
    pub(crate) scripts: BTreeMap<ScriptId, Bytes>,
    /// Counts the recipients of the scripts' messages, if a unit has a script.
    pub(crate) hub: Option<Hub>,
    /// The client of a blocking command.
    pub(crate) waiter: Option<Waiter>,
}

/// The result of one unit.
pub(crate) type SendResult = Result<UnitResult, SendError>;

impl Sender {
    /// Creates a sender that learns placement's time from the leaders. Units run with the grants of the
    /// client's credentials.
    pub fn new(client: RawClient) -> Sender {
        Sender::for_store(
            client,
            OsEnv::shared(),
            Clock::default(),
            MESSAGE_BYTES_MAX,
            None,
        )
    }

    pub(crate) fn for_store(
        client: RawClient,
        env: Arc<dyn Env>,
        clock: Clock,
        message_bytes_max: usize,
        store: Option<StoreId>,
    ) -> Sender {
        Sender {
            next_nonce: AtomicU64::new(env.random_u64()),
            client,
            env,
            clock,
            offset_ms: AtomicU64::new(0),
            message_bytes_max: message_bytes_max.min(MESSAGE_BYTES_MAX),
            store,
        }
    }

    /// Runs units in order, in as few calls as their regions allow, and returns the result of each. It
    /// neither waits for a blocked unit nor publishes messages.
    ///
    /// # Errors
    /// A call failed. The units of earlier calls have run.
    pub async fn run(&self, units: Vec<Unit>) -> Result<Vec<UnitResult>, SendError> {
        let mut results = Vec::with_capacity(units.len());
        while results.len() < units.len() {
            let rest = &units[results.len()..];
            let mut bytes = 0;
            let fitting = rest.iter().take(CALL_UNITS_MAX).take_while(|unit| {
                bytes += unit
                    .commands
                    .iter()
                    .flatten()
                    .map(Bytes::len)
                    .sum::<usize>();
                bytes <= CALL_BYTES_MAX
            });
            let next = rest[..fitting.count().max(1)].to_vec();
            for sent in self.run_some(next).await {
                results.push(sent?);
            }
        }
        Ok(results)
    }

    /// Makes one call, and returns the results of the leading units; at least one. The others have not run.
    pub async fn run_some(&self, units: Vec<Unit>) -> Vec<Result<UnitResult, SendError>> {
        self.run_leading(units, &Attachments::default()).await
    }

    /// Runs one unit.
    pub(crate) async fn run_one(&self, unit: Unit, attachments: &Attachments) -> SendResult {
        let mut sent = self.run_leading(vec![unit], attachments).await;
        sent.pop().expect("the first unit always has a result")
    }

    /// Like [`Sender::run_some`], with grants and scripts. A failure that has changed nothing is the result of
    /// the first unit only, because the others may need other regions.
    pub(crate) async fn run_leading(
        &self,
        mut units: Vec<Unit>,
        attachments: &Attachments,
    ) -> Vec<SendResult> {
        if units.len() == 1 {
            return self.run_at_home(units, attachments).await;
        }
        let (footprints, homes) = match self.locate(&units).await {
            Ok(located) => located,
            Err(error) => return vec![Err(error.into()); units.len()],
        };
        if planted(Mutant::PipelineUnordered) {
            let calls = units
                .into_iter()
                .map(|it| self.run_at_home(vec![it], attachments));
            return join_all(calls).await.concat();
        }
        if let Run::AcrossRegions(count) = runs::first(&footprints) {
            units.truncate(count);
            let mut attempts = self.begin_call(units, attachments);
            let call = &mut attempts.call;
            call.spans_regions = true;
            if let Some((_, home)) = homes.into_iter().rfind(|(at, _)| *at < count) {
                (call.home, call.may_move) = (home, false);
            }
            match self.complete(&mut attempts, attachments).await {
                Ok(results) => return results.into_iter().map(Ok).collect(),
                Err(error @ SendError::Undetermined(_)) => return vec![Err(error); count],
                // The cause may be a region that the first units do not need.
                Err(_) => units = attempts.call.units,
            }
        }
        units.truncate(runs::count_in_region(&footprints));
        self.run_at_home(units, attachments).await
    }

    /// Sends units to the leader of their first key.
    async fn run_at_home(&self, units: Vec<Unit>, attachments: &Attachments) -> Vec<SendResult> {
        let mut attempts = self.begin_call(units, attachments);
        let mut outcome = self.complete(&mut attempts, attachments).await;
        if matches!(outcome, Err(SendError::Refused(_))) && attempts.call.units.len() > 1 {
            // A later unit may have caused the refusal.
            attempts.call.units.truncate(1);
            attempts = self.begin_call(attempts.call.units, attachments);
            outcome = self.complete(&mut attempts, attachments).await;
        }
        match outcome {
            Ok(results) => results.into_iter().map(Ok).collect(),
            Err(error @ SendError::Undetermined(_)) => vec![Err(error); attempts.call.units.len()],
            Err(error) => vec![Err(error)],
        }
    }

    fn begin_call(&self, units: Vec<Unit>, attachments: &Attachments) -> Attempts {
        let grants = attachments.grants.clone();
        let nonce = self.next_nonce.fetch_add(1, Ordering::Relaxed);
        let mut attempts = Attempts::new(units, grants, self.now(), nonce);
        attempts.call.recipients.may_ask = attachments.hub.is_some();
        attempts.call.waiter = attachments.waiter;
        attempts
    }

    /// Returns the footprints of the leading units whose regions are known; at least one.
    ///
    /// Also returns the candidates for the home of a call across regions, each with the position of its unit: every
    /// first key that this store leads and that is lower than the earlier ones. With the lowest, this store
    /// coordinates the call, and most batches of its connections wait in the same region and can share a transaction.
    async fn locate(
        &self,
        units: &[Unit],
    ) -> Result<(Vec<Footprint>, Vec<(usize, Bytes)>), tinykv_client::Error> {
        let (mut footprints, mut homes) = (Vec::new(), Vec::<(usize, Bytes)>::new());
        let mut route = None::<Arc<Route>>;
        for (at, unit) in units.iter().enumerate() {
            let key = unit.declared_keys().next();
            if let Some(key) = &key
                && !route.as_ref().is_some_and(|it| it.bounds().contains(key))
            {
                let found = match self.client.route_of(key.clone()).await {
                    Ok(found) => route.insert(found),
                    Err(error) if at == 0 => return Err(error),
                    Err(_) => break,
                };
                let leader = found.leader.and_then(|it| found.peer(it));
                if leader.is_some_and(|it| Some(it.store) == self.store)
                    && homes.last().is_none_or(|(_, lowest)| key < lowest)
                {
                    homes.push((at, key.clone()));
                }
            }
            footprints.push(Footprint {
                region: key.and(route.as_ref().map(|it| it.region)),
                only_reads: !unit.needs_locks(),
            });
        }
        Ok((footprints, homes))
    }

    /// Returns the routes of sorted raw keys, each once.
    pub(crate) async fn routes_of(
        &self,
        keys: &[Bytes],
    ) -> Result<Vec<Arc<Route>>, tinykv_client::Error> {
        let mut routes = Vec::<Arc<Route>>::new();
        for key in keys {
            if !routes.last().is_some_and(|it| it.bounds().contains(key)) {
                routes.push(self.client.route_of(key.clone()).await?);
            }
        }
        Ok(routes)
    }

    /// Splits `items` wherever the region of their raw keys changes. An item without a key stays with
    /// its neighbours.
    pub(crate) async fn split_by_region<'a, T>(
        &self,
        items: &'a [T],
        key_of: fn(&T) -> Option<&Bytes>,
    ) -> Result<Vec<&'a [T]>, tinykv_client::Error> {
        let (mut runs, mut start, mut route) = (Vec::new(), 0, None::<Arc<Route>>);
        for (at, item) in items.iter().enumerate() {
            let Some(key) = key_of(item) else { continue };
            match &route {
                Some(route) if route.contains(&Point::At(key.clone())) => continue,
                Some(_) => runs.push(&items[std::mem::replace(&mut start, at)..at]),
                None => {}
            }
            if at + 1 < items.len() {
                route = Some(self.client.route_of(key.clone()).await?);
            }
        }
        runs.push(&items[start..]);
        Ok(runs)
    }

    /// Returns the maximum size of an encoded call.
    pub(crate) fn message_bytes_max(&self) -> usize {
        self.message_bytes_max
    }

    /// Returns an estimate of placement's time.
    pub(crate) fn now(&self) -> PlacementTime {
        self.clock.placement_time().unwrap_or_else(|| {
            let offset_ms = self.offset_ms.load(Ordering::Relaxed);
            PlacementTime(self.wall_ms().wrapping_add(offset_ms))
        })
    }

    fn observe_time(&self, now: PlacementTime) {
        let offset_ms = now.0.wrapping_sub(self.wall_ms());
        self.offset_ms.store(offset_ms, Ordering::Relaxed);
    }

    fn wall_ms(&self) -> u64 {
        u64::try_from(self.env.wall_clock().as_millis()).unwrap_or(u64::MAX)
    }
}
