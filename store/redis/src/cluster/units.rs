//! Sends units to the leaders that run them.
//!
//! A call that writes leaves a receipt, so a call whose outcome is unknown is sent again and still runs
//! only once (U2). A change of leader is therefore a pause.

mod error;
mod retry;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use tinykv_client::RawClient;
use tinykv_client::routing::{Point, Route};
use tinykv_command::value::PlacementTime;
use tinykv_env::{Env, OsEnv};
use tinykv_types::call::{Attempts, Waiter};
use tinykv_types::script::ScriptId;
use tinykv_types::unit::{Grants, Unit, UnitResult};

use crate::cluster::clock::Clock;
use crate::pubsub::Hub;

pub use error::SendError;

/// Maximum number of units in a call.
pub(crate) const CALL_UNITS_MAX: usize = 256;

/// Maximum size of the words in a call of several units.
pub(crate) const CALL_BYTES_MAX: usize = 1 << 20;

/// Maximum size of an encoded call. Stores with little memory accept less.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// Number of changes of region above which one transaction under locks is faster than a call for each.
const REGION_CHANGES_MAX: usize = 8;

/// Runs units on a cluster whose version is at least 6.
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
        Sender::for_store(client, OsEnv::shared(), Clock::default(), MESSAGE_BYTES_MAX)
    }

    pub(crate) fn for_store(
        client: RawClient,
        env: Arc<dyn Env>,
        clock: Clock,
        message_bytes_max: usize,
    ) -> Sender {
        Sender {
            next_nonce: AtomicU64::new(env.random_u64()),
            client,
            env,
            clock,
            offset_ms: AtomicU64::new(0),
            message_bytes_max: message_bytes_max.min(MESSAGE_BYTES_MAX),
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

    /// Like [`Sender::run_some`], with grants and scripts.
    pub(crate) async fn run_leading(
        &self,
        mut units: Vec<Unit>,
        attachments: &Attachments,
    ) -> Vec<SendResult> {
        let neighbours = match self.same_region_count(&units).await {
            Ok(neighbours) => neighbours,
            Err(error) => return vec![Err(error.into()); units.len()],
        };
        units.truncate(neighbours.unwrap_or(units.len()));
        let start = |units| {
            let grants = attachments.grants.clone();
            let nonce = self.next_nonce.fetch_add(1, Ordering::Relaxed);
            let mut attempts = Attempts::new(units, grants, self.now(), nonce);
            attempts.call.recipients.may_ask = attachments.hub.is_some();
            attempts.call.waiter = attachments.waiter;
            attempts
        };
        let mut attempts = start(units);
        attempts.call.spans_regions = neighbours.is_none();
        let mut outcome = self.complete(&mut attempts, attachments).await;
        if matches!(outcome, Err(SendError::Refused(_))) && attempts.call.units.len() > 1 {
            // A later unit may have caused the refusal.
            attempts.call.units.truncate(1);
            attempts = start(attempts.call.units);
            outcome = self.complete(&mut attempts, attachments).await;
        }
        match outcome {
            Ok(results) => results.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error); attempts.call.units.len()],
        }
    }

    /// Returns the number of leading units whose first keys share a region, or `None` if the units
    /// change region so often that they should run together under locks.
    async fn same_region_count(
        &self,
        units: &[Unit],
    ) -> Result<Option<usize>, tinykv_client::Error> {
        if units.len() == 1 {
            return Ok(Some(1));
        }
        let homes: Vec<_> = units.iter().map(|it| it.declared_keys().next()).collect();
        let runs = self.split_by_region(&homes, Option::as_ref).await?;
        Ok((runs.len() <= 1 + REGION_CHANGES_MAX).then(|| runs[0].len()))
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
