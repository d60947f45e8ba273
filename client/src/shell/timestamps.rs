//! Allocates timestamps for all tasks of a client.
//!
//! At most one request is in flight. It serves only the callers that arrived before it was sent,
//! because a later caller may have seen data that is newer than the request's timestamps.

use std::time::Duration;

use parking_lot::Mutex;
use tinykv_proto::pdpb;
use tokio::sync::Mutex as Turn;
use tokio::sync::oneshot::{self, error::TryRecvError};
use tokio::time::timeout_at;

use super::timestamp_stream::TimestampStream;
use crate::Timestamp;
use crate::error::{Error, Reason};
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
pub(crate) struct Timestamps {
    waiting: Mutex<Vec<oneshot::Sender<Result<Timestamp, Error>>>>,
    /// Held while a request is in flight.
    request_lock: Turn<Option<TimestampStream>>,
    /// The latest timestamp that this client has received.
    latest: Mutex<Timestamp>,
}

impl Driver {
    /// Returns a timestamp later than all those allocated before this call.
    pub(crate) async fn timestamp(&self, deadline: Duration) -> Result<Timestamp, Error> {
        let Some(host) = &self.host else {
            return self.timestamps.allocate(self, deadline).await;
        };
        host.timestamp(deadline).await.ok_or_else(|| {
            let cause = "no timestamp in time".to_owned();
            Error::unsent(Reason::PlacementUnreachable { cause })
        })
    }
}

impl Timestamps {
    async fn allocate(&self, driver: &Driver, deadline: Duration) -> Result<Timestamp, Error> {
        loop {
            let (tell, mut told) = oneshot::channel();
            self.waiting.lock().push(tell);
            tokio::select! {
                biased;
                // No timestamp means that another caller's request failed or was cancelled.
                answer = &mut told => if let Ok(Ok(timestamp)) = answer {
                    return Ok(timestamp);
                },
                mut stream = self.request_lock.lock() => {
                    match told.try_recv() {
                        Ok(Ok(timestamp)) => return Ok(timestamp),
                        Ok(Err(_)) | Err(TryRecvError::Closed) => continue,
                        Err(TryRecvError::Empty) => Box::pin(self.serve(driver, &mut stream, deadline)).await,
                    }
                    if let Ok(answer) = told.try_recv() {
                        return answer;
                    }
                }
            }
        }
    }

    /// Returns the latest timestamp that this client has received.
    pub(crate) fn latest(&self) -> Timestamp {
        *self.latest.lock()
    }

    /// Makes one request for the callers that are currently waiting.
    async fn serve(&self, driver: &Driver, kept: &mut Option<TimestampStream>, deadline: Duration) {
        // One response from a store wakes many callers. Yield, so that the first does not send a
        // request alone.
        for _ in 0..YIELDS_MAX {
            let before = self.waiting.lock().len();
            tokio::task::yield_now().await;
            if self.waiting.lock().len() == before {
                break;
            }
        }
        let served: Vec<_> = {
            let mut waiting = self.waiting.lock();
            let count = waiting.len().min(BATCH_CALLERS_MAX);
            waiting.drain(..count).collect()
        };
        let request = pdpb::TsoRequest {
            count: u32::try_from(served.len()).expect("it is bounded"),
            ..pdpb::TsoRequest::default()
        };
        let silence = STREAM_TIMEOUT + 2 * driver.placement.round_trip();
        let patience = driver.clock.instant(deadline.min(driver.now() + silence));
        let streamed = TimestampStream::request(kept.take(), &driver.placement, request.clone());
        let drawn = match timeout_at(patience, streamed).await {
            Ok(Some((stream, answer))) => {
                *kept = Some(stream);
                Ok(answer)
            }
            _ => Box::pin(driver.call_placement(request, deadline)).await,
        };
        let last = drawn.and_then(|answer| last_timestamp(answer.timestamp));
        if let Ok(last) = last {
            let mut latest = self.latest.lock();
            *latest = last.max(*latest);
        }
        for (before_last, caller) in served.into_iter().rev().enumerate() {
            let timestamp = last
                .clone()
                .map(|last| Timestamp(last.0 - before_last as u64));
            // A cancelled caller needs no timestamp.
            let _ = caller.send(timestamp);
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
