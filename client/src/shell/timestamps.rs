//! Allocates timestamps for all tasks of a client.
//!
//! Callers only queue and wait, each until its own deadline. A task makes the requests, and runs while the
//! queue has callers (K14).
//!
//! At most one request is in flight. It serves only the callers that arrived before it was sent,
//! because a later caller may have seen data that is newer than the request's timestamps.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::pdpb;
use tokio::sync::oneshot;
use tokio::time::timeout_at;

use super::drive::{FALLBACK_DELAY, PLACEMENT_RETRY_INTERVAL};
use super::timestamp_stream::TimestampStream;
use crate::Timestamp;
use crate::error::{Error, Reason};
use crate::placement::CallError;
use crate::shell::Driver;

/// Maximum number of callers served by one request.
const BATCH_CALLERS_MAX: usize = 4_096;

/// Maximum number of times a request yields while more callers keep arriving.
const YIELDS_MAX: usize = 4;
/// Time to wait for a response on the open stream before searching for the leader, in
/// addition to two round trips.
const STREAM_TIMEOUT: Duration = Duration::from_millis(200);

/// The timestamps that the tasks of a client wait for.
#[derive(Debug, Default)]
pub(crate) struct Timestamps(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The callers that no request in flight serves, oldest first.
    waiting: VecDeque<Caller>,
    /// Whether a [`Requester`] exists.
    has_requester: bool,
    /// The open stream, between requests.
    stream: Option<TimestampStream>,
    /// The failure that keeps the callers waiting.
    failure: Option<CallError>,
    /// The latest timestamp that this client has received.
    latest: Timestamp,
}

#[derive(Debug)]
struct Caller {
    deadline: Duration,
    reply: oneshot::Sender<Result<Timestamp, Error>>,
}

/// The task that makes the requests.
struct Requester {
    driver: Arc<Driver>,
    /// Whether it has found the queue empty. Otherwise it is dropped only if its runtime stops.
    is_finished: bool,
}

impl Driver {
    /// Returns a timestamp later than all those allocated before this call.
    pub(crate) async fn timestamp(
        self: &Arc<Driver>,
        deadline: Duration,
    ) -> Result<Timestamp, Error> {
        let timestamp = match &self.host {
            Some(host) => host.timestamp(deadline).await.map(Ok),
            None => self.wait_for_timestamp(deadline).await,
        };
        timestamp.unwrap_or_else(|| {
            let failure = self.timestamps.0.lock().failure.clone();
            let cause = "no timestamp in time".to_owned();
            Err(failure.map_or_else(
                || Error::unsent(Reason::PlacementUnreachable { cause }),
                Error::from_placement,
            ))
        })
    }

    /// Returns `None` at the deadline.
    async fn wait_for_timestamp(
        self: &Arc<Driver>,
        deadline: Duration,
    ) -> Option<Result<Timestamp, Error>> {
        while self.now() < deadline {
            let (reply, result) = oneshot::channel();
            if self.timestamps.enqueue(Caller { deadline, reply }) {
                let requester = Requester {
                    driver: Arc::clone(self),
                    is_finished: false,
                };
                if planted(Mutant::TimestampsServedByCaller) {
                    Box::pin(requester.run()).await;
                } else {
                    self.spawn_detached(Box::pin(requester.run()));
                }
            }
            // Without a reply, the requester's runtime may have stopped. This caller then starts another.
            if let Ok(Ok(result)) = timeout_at(self.clock.instant(deadline), result).await {
                return Some(result);
            }
        }
        None
    }
}

impl Timestamps {
    /// Returns the latest timestamp that this client has received.
    pub(crate) fn latest(&self) -> Timestamp {
        self.0.lock().latest
    }

    /// Adds a caller to the queue, and returns whether it has to start the requester.
    fn enqueue(&self, caller: Caller) -> bool {
        let mut state = self.0.lock();
        state.waiting.push_back(caller);
        !std::mem::replace(&mut state.has_requester, true)
    }
}

impl Requester {
    async fn run(mut self) {
        while !self.is_finished {
            self.wait_for_more_callers().await;
            let callers = self.take_callers();
            if !callers.is_empty() {
                self.serve(callers).await;
            }
            let mut state = self.driver.timestamps.0.lock();
            self.is_finished = state.waiting.is_empty();
            state.has_requester = !self.is_finished;
        }
    }

    /// One response from a store wakes many callers. This yields, so that the first is not served alone.
    async fn wait_for_more_callers(&self) {
        let count = || self.driver.timestamps.0.lock().waiting.len();
        for _ in 0..YIELDS_MAX {
            let before = count();
            tokio::task::yield_now().await;
            if count() == before {
                break;
            }
        }
    }

    /// Removes the oldest callers from the queue, and all that no longer wait.
    fn take_callers(&self) -> Vec<Caller> {
        let (mut state, now) = (self.driver.timestamps.0.lock(), self.driver.now());
        let is_waiting = |it: &Caller| now < it.deadline && !it.reply.is_closed();
        state.waiting.retain(is_waiting);
        let count = state.waiting.len().min(BATCH_CALLERS_MAX);
        state.waiting.drain(..count).collect()
    }

    /// Makes one attempt. After a temporary failure, the callers return to the front of the queue.
    async fn serve(&self, callers: Vec<Caller>) {
        let (driver, state) = (&self.driver, &self.driver.timestamps.0);
        let last = match self.request(callers.len()).await {
            Ok(answer) => last_timestamp(answer.timestamp),
            Err(failure) if driver.may_retry_placement(&failure) => {
                state.lock().on_failure(failure, callers);
                let until = driver.now() + PLACEMENT_RETRY_INTERVAL;
                return driver.sleep_until(until).await;
            }
            Err(failure) => Err(Error::from_placement(failure)),
        };
        if let Ok(last) = last {
            let mut state = state.lock();
            state.latest = state.latest.max(last);
            state.failure = None;
        }
        for (before_last, caller) in callers.into_iter().rev().enumerate() {
            let timestamp = last
                .clone()
                .map(|last| Timestamp(last.0 - before_last as u64));
            // A cancelled caller needs no timestamp.
            let _ = caller.reply.send(timestamp);
        }
    }

    /// Requests timestamps on the stream, and otherwise from the leader that the members name.
    async fn request(&self, count: usize) -> Result<pdpb::TsoResponse, CallError> {
        let (driver, state) = (&self.driver, &self.driver.timestamps.0);
        let request = pdpb::TsoRequest {
            count: u32::try_from(count).expect("it is bounded"),
            ..pdpb::TsoRequest::default()
        };
        let silent_at = driver.now() + STREAM_TIMEOUT + 2 * driver.placement.round_trip();
        let kept = state.lock().stream.take();
        let streamed = TimestampStream::request(kept, &driver.placement, request.clone());
        if let Ok(Some((stream, answer))) =
            timeout_at(driver.clock.instant(silent_at), streamed).await
        {
            state.lock().stream = Some(stream);
            return Ok(answer);
        }
        let deadline = driver.now() + FALLBACK_DELAY;
        driver.placement.call_with_deadline(request, deadline).await
    }
}

impl Drop for Requester {
    fn drop(&mut self) {
        if !self.is_finished {
            let mut state = self.driver.timestamps.0.lock();
            state.has_requester = false;
            state.waiting.clear();
        }
    }
}

impl State {
    fn on_failure(&mut self, failure: CallError, callers: Vec<Caller>) {
        self.failure = Some(failure.or_lasting(self.failure.take()));
        for caller in callers.into_iter().rev() {
            self.waiting.push_front(caller);
        }
    }
}

/// Converts the last timestamp of a response.
fn last_timestamp(timestamp: Option<pdpb::Timestamp>) -> Result<Timestamp, Error> {
    let parts = timestamp.and_then(|drawn| {
        let unix_ms = u64::try_from(drawn.physical).ok()?;
        Some((unix_ms, u64::try_from(drawn.logical).ok()?))
    });
    let (unix_ms, counter) = parts.ok_or_else(|| {
        let message = "its answer has no timestamp".to_owned();
        Error::unsent(Reason::Unknown { message })
    })?;
    Ok(Timestamp::from_parts(unix_ms, counter))
}
