//! Reads and writes of raw keys in one region, shared by all raw calls.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::stamp::Stamp;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_command::{Operation, Reply, Swap};
use tinykv_machine::batch::Progress;
use tinykv_machine::limits::{self, RequestError};
use tinykv_machine::raw::ranges::{BatchScanOptions, Checksum, Range};
use tinykv_machine::raw::read::{
    BatchResult, CountResult, Order, Scan, ScanResult, Values, View, ViewError,
};
use tinykv_machine::space::Space;
use tinykv_node::regions::traffic::Traffic;
use tinykv_proto::kvrpcpb as pb;
use tinykv_replica::Region;

use super::RawService;
use super::stamps::Confirmation;
use crate::serve::admission::lanes::Lane;
use crate::serve::blocked::Waiter;
use crate::serve::call::{Call, Destination};
use crate::serve::read::{FirstAttempt, Freshness, NotAtOnce};
use crate::serve::routing::RegionError;
use crate::serve::{ServeError, load};

/// A key's value and the time at which it was read, or `None` if the key does not exist.
pub(crate) type TimedValue = Option<(StoredValue, PlacementTime)>;

/// The parameters of a client's scan request.
#[derive(Clone, Debug)]
pub(crate) struct ScanParams {
    /// The start of the scan. In a reverse scan, this is the exclusive upper bound.
    pub(crate) start: Bytes,
    /// The end of the scan. In a reverse scan, this is the inclusive lower bound.
    pub(crate) end: Bytes,
    pub(crate) order: Order,
    pub(crate) keys_max: usize,
    pub(crate) values: Values,
    pub(crate) bytes_max: Option<usize>,
    /// Whether to return each key's time to live.
    pub(crate) with_ttls: bool,
}

impl RawService {
    pub(crate) async fn get(
        &self,
        to: &Destination,
        key: Bytes,
        values: Values,
    ) -> Result<TimedValue, ServeError> {
        let space = to.space;
        space.check_key(&key)?;
        let (inside, asked) = (key.clone(), key.clone());
        self.read(
            &to.target,
            to.deadline,
            self.shared.cache_misses.take(&key),
            move |region| check_in_region(space, region, [&inside]),
            move |view| timed_value(view, space, &key, values),
            |found, traffic| count_get(traffic, space, &asked, found),
        )
        .await
    }

    /// Like [`RawService::get`] for a plain key, but never waits.
    /// The read is recorded as a call of type `C`.
    pub(crate) fn get_at_once<C: Call>(
        &self,
        key: &Bytes,
        values: Values,
        freshness: Freshness,
    ) -> Result<TimedValue, NotAtOnce> {
        let space = Space::Plain;
        space.check_key(key).map_err(|_| NotAtOnce::Other)?;
        self.read_at_once::<C, _>(
            key,
            freshness,
            |region| check_in_region(space, region, [key]),
            |view| timed_value(view, space, key, values),
            |found, traffic| count_get(traffic, space, key, found),
        )
    }

    /// Returns the values of the leading keys, and the stamp of all those keys.
    pub(crate) async fn batch_get(
        &self,
        to: &Destination,
        keys: Vec<Bytes>,
        bytes_max: usize,
        confirmation: Confirmation,
    ) -> Result<(BatchResult, Stamp), ServeError> {
        let (space, tree) = (to.space, self.tree());
        for key in &keys {
            space.check_key(key)?;
        }
        let (inside, asked) = (keys.clone(), keys.clone());
        let progress = Progress::up_to(bytes_max);
        let first_key = keys.first().map_or(&[][..], |it| it);
        self.read_stamped(
            to,
            confirmation,
            self.shared.cache_misses.take(first_key),
            move |region| check_in_region(space, region, &inside),
            move |view| {
                let found = view.resume_batch_get(space, &keys, &progress)?;
                let stamp = view.stamp(tree, found.valid_until);
                Ok((found, stamp))
            },
            |(found, _), traffic| {
                let read = &asked[..asked.len() - found.keys_left];
                load::on_batch_get(traffic, space, read, &found.pairs);
            },
        )
        .await
    }

    /// Like [`RawService::batch_get`] for plain keys, but never waits. The keys must be in one region.
    pub(crate) fn batch_get_at_once(
        &self,
        keys: &[Bytes],
        freshness: Freshness,
    ) -> Result<Vec<(Bytes, Bytes)>, NotAtOnce> {
        let space = Space::Plain;
        keys.iter()
            .try_for_each(|key| space.check_key(key))
            .map_err(|_| NotAtOnce::Other)?;
        self.read_at_once::<pb::RawBatchGetRequest, _>(
            keys.first().ok_or(NotAtOnce::Other)?,
            freshness,
            |region| check_in_region(space, region, keys),
            |view| view.batch_get(space, keys),
            |found, traffic| load::on_batch_get(traffic, space, keys, found),
        )
    }

    pub(crate) async fn scan(
        &self,
        to: &Destination,
        scanning: ScanParams,
    ) -> Result<ScanResult, ServeError> {
        let space = to.space;
        space.check_bound(&scanning.start)?;
        space.check_bound(&scanning.end)?;
        if scanning.with_ttls && self.time() == PlacementTime(0) {
            return Err(time_unknown());
        }
        let Range { lower, upper } = range(&scanning.start, &scanning.end, scanning.order);
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::for_scan(scanning.keys_max),
            |_| Ok(()),
            move |view| {
                let scan = Scan {
                    lower: &lower,
                    upper: &upper,
                    order: scanning.order,
                    keys_max: scanning.keys_max,
                    values: scanning.values,
                    bytes_max: scanning.bytes_max,
                };
                view.scan(space, &scan)
            },
            |found, traffic| load::on_scan(traffic, space, &found.pairs),
        )
        .await
    }

    pub(crate) async fn batch_scan(
        &self,
        to: &Destination,
        asked: &[pb::KeyRange],
        each: BatchScanOptions,
    ) -> Result<Vec<(Bytes, Bytes)>, ServeError> {
        let space = to.space;
        let ranges = ranges(space, asked, each.order)?;
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Queued(Lane::Scans),
            |_| Ok(()),
            move |view| view.batch_scan(space, &ranges, each),
            |found, traffic| load::on_scan(traffic, space, found),
        )
        .await
    }

    pub(crate) async fn checksum(
        &self,
        to: &Destination,
        asked: &[pb::KeyRange],
    ) -> Result<Checksum, ServeError> {
        let space = to.space;
        let ranges = ranges(space, asked, Order::Forward)?;
        let asked = ranges.clone();
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Queued(Lane::Scans),
            |_| Ok(()),
            move |view| view.checksum(space, &ranges),
            |sum, traffic| load::on_aggregate(traffic, space, &asked, sum.pairs, sum.bytes),
        )
        .await
    }

    pub(crate) async fn count_keys(
        &self,
        to: &Destination,
        range: Range,
    ) -> Result<CountResult, ServeError> {
        let space = to.space;
        space.check_bound(&range.lower)?;
        space.check_bound(&range.upper)?;
        let asked = [range.clone()];
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Queued(Lane::Scans),
            |_| Ok(()),
            move |view| view.count(space, &range.lower, &range.upper),
            |counted, traffic| load::on_aggregate(traffic, space, &asked, counted.count, 0),
        )
        .await
    }

    /// Executes a write, attaching the placement time if needed and waiting for locked keys.
    pub(crate) async fn execute_write(
        &self,
        to: &Destination,
        mut operation: Operation,
    ) -> Result<Reply, ServeError> {
        if operation.is_nothing() {
            return Ok(Reply::Done);
        }
        let acquires = matches!(&operation, Operation::Locking(command) if command.acquires());
        let (target, mut waiter) = (&to.target, Waiter::default());
        loop {
            if acquires {
                self.yield_to_waiters(target.region).await;
            }
            let now = self.time_for(&operation)?;
            let blocker;
            (blocker, operation) = match self.write(target, operation, now, to.deadline).await? {
                Reply::Blocked(blocked) => *blocked,
                Reply::Unreadable(error) => return Err(ServeError::Storage(error.to_string())),
                Reply::WrongType(kind) => return Err(RequestError::WrongType(kind).into()),
                reply => return Ok(reply),
            };
            if acquires {
                waiter
                    .wait_in_queue(self, target, &blocker, to.deadline)
                    .await?
            } else {
                waiter.wait(self, target, &blocker, to.deadline).await?
            }
        }
    }

    /// Returns the time to attach to an operation's command.
    pub(crate) fn time_for(&self, operation: &Operation) -> Result<PlacementTime, ServeError> {
        match needs_time(operation) {
            NeedsTime::Never => Ok(PlacementTime(0)),
            NeedsTime::IfKnown => Ok(self.time()),
            NeedsTime::Always => match self.time() {
                PlacementTime(0) => Err(time_unknown()),
                now => Ok(now),
            },
        }
    }
}

fn timed_value(
    view: &View<'_>,
    space: Space,
    key: &[u8],
    values: Values,
) -> Result<TimedValue, ViewError> {
    let value = view.get_part(space, key, values)?;
    view.reserve(value.as_ref().map_or(0, |it| it.payload.len()))?;
    let reads_expiry =
        values == Values::Omitted && value.as_ref().is_some_and(|it| it.expires_at.is_some());
    let now = if reads_expiry {
        view.latest_time()?
    } else {
        view.now
    };
    Ok(value.map(|value| (value, now)))
}

fn count_get(traffic: &Traffic, space: Space, key: &Bytes, found: &TimedValue) {
    let value = found.as_ref().map(|(value, _)| &value.payload);
    load::on_get(traffic, space, key, value);
}

/// Returns a value's remaining time to live when it was read, in milliseconds (at least 1), or
/// `None` if it never expires.
pub(crate) fn time_left(
    value: &StoredValue,
    now: PlacementTime,
) -> Result<Option<u64>, ServeError> {
    match (value.expires_at, now) {
        (None, _) => Ok(None),
        (Some(_), PlacementTime(0)) => Err(time_unknown()),
        (Some(at), now) => Ok(Some(at.0.saturating_sub(now.0).max(1))),
    }
}

/// Converts scan bounds to a range. In a reverse scan, `start` is the exclusive upper bound and
/// `end` the inclusive lower bound.
fn range(start: &Bytes, end: &Bytes, order: Order) -> Range {
    let (lower, upper) = match order {
        Order::Forward => (start, end),
        Order::Reverse => (end, start),
    };
    Range {
        lower: lower.clone(),
        upper: upper.clone(),
    }
}

fn ranges(space: Space, asked: &[pb::KeyRange], order: Order) -> Result<Vec<Range>, RequestError> {
    if asked.len() > limits::RANGES_MAX {
        return Err(RequestError::TooManyRanges(asked.len()));
    }
    let checked = asked.iter().map(|asked| {
        space.check_bound(&asked.start_key)?;
        space.check_bound(&asked.end_key)?;
        Ok(range(&asked.start_key, &asked.end_key, order))
    });
    checked.collect()
}

pub(crate) fn time_unknown() -> ServeError {
    ServeError::Region(RegionError::Busy {
        reason: "placement's time, by which values expire, is not known yet",
        wait: Duration::from_millis(500),
    })
}

/// Whether a command needs the placement time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NeedsTime {
    /// The command does not depend on time.
    Never,
    /// The command reads a value that may have expired.
    IfKnown,
    /// The command stores a value with an expiry.
    Always,
}

fn needs_time(operation: &Operation) -> NeedsTime {
    let expires = match operation {
        Operation::Put(write) => write.ttl_ms > 0,
        Operation::BatchPut(writes) => writes.iter().any(|write| write.ttl_ms > 0),
        Operation::CompareAndSwap {
            swap: Swap::Put { ttl_ms, .. },
            ..
        } => *ttl_ms > 0,
        Operation::Shorthand(update) => update.sets_expiry(),
        Operation::Steps(list) => list.steps.iter().any(|step| step.change.sets_expiry()),
        _ => false,
    };
    let reads = match operation {
        Operation::CompareAndSwap { .. }
        | Operation::Shorthand(_)
        | Operation::Locking(_)
        | Operation::Effects(_)
        | Operation::Steps(_) => true,
        Operation::AdvanceTime
        | Operation::Percolator(_)
        | Operation::RaiseSafePoint(_)
        | Operation::DropBodies(_)
        | Operation::Archive(_)
        | Operation::DropPages(_)
        | Operation::Draft(_)
        | Operation::Journal(_)
        | Operation::Ingest(_)
        | Operation::IngestNew(_)
        | Operation::Destroy { .. }
        | Operation::Put(_)
        | Operation::Delete { .. }
        | Operation::BatchPut(_)
        | Operation::BatchDelete { .. }
        | Operation::DeleteRange { .. } => false,
    };
    match (expires, reads) {
        (true, _) => NeedsTime::Always,
        (false, true) => NeedsTime::IfKnown,
        (false, false) => NeedsTime::Never,
    }
}

pub(crate) fn check_in_region<'a>(
    space: Space,
    region: &Arc<Region>,
    keys: impl IntoIterator<Item = &'a Bytes>,
) -> Result<(), RegionError> {
    match keys.into_iter().find(|key| !space.contains(region, key)) {
        None => Ok(()),
        Some(key) => Err(RegionError::KeyNotInRegion {
            key: key.clone(),
            region: Arc::clone(region),
        }),
    }
}
